//! Reads ZooKeeper's `mntr` and the nodes' Prometheus metrics. Both have a name and a number on each line.

use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use bequest_harness::{HttpClient, Method, Node, ZooKeeperServer};

const TIMEOUT: Duration = Duration::from_secs(30);

/// One reading of a process's counters.
#[derive(Debug)]
pub(crate) struct Counters(String);

impl From<String> for Counters {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl Counters {
    pub(crate) async fn of_zookeeper(server: &ZooKeeperServer) -> Result<Self> {
        Ok(Self(server.ask("mntr").await?))
    }

    pub(crate) async fn of_node(node: &Node) -> Result<Self> {
        let client = HttpClient::with_credentials(TIMEOUT, &node.credentials);
        let response = client.exchange(Method::GET, node.http, "/metrics", String::new()).await;
        let response = response.map_err(|failure| anyhow!("cannot read the metrics of {}: {failure:?}", node.http))?;
        Ok(Self(String::from_utf8_lossy(&response.body).into_owned()))
    }

    /// The sum of all series with this name. A missing counter is an error, so that it cannot pass for zero.
    pub(crate) fn get(&self, name: &str) -> Result<f64> {
        let series = self.0.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(['{', ' ', '\t']));
        let values = series.filter_map(|rest| rest.split_whitespace().next_back()?.parse::<f64>().ok());
        values.reduce(|sum, value| sum + value).with_context(|| format!("counter is missing: {name}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_of_one_name_are_added_and_longer_names_are_not() {
        let counters = Counters("# HELP a 9\na{url=\"x y\"} 2\na{url=\"z\"} 3\nab 100\nzk_b\t7\n".to_owned());
        assert_eq!([counters.get("a").ok(), counters.get("zk_b").ok()], [Some(5.0), Some(7.0)]);
        assert_eq!(counters.get("zk").expect_err("is absent").to_string(), "counter is missing: zk");
    }
}
