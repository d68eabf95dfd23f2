//! Starts the nodes of one service, and waits for their roles.

use std::time::Duration;

use anyhow::Result;
use bequest_harness::{HttpClient, Method, Process};
use serde_json::Value;

use super::service::{Service, execute};
use crate::deployment::nodes::Nodes;
use crate::load::writers::Writers;
use crate::wait::poll;

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Group<S> {
    pub(super) service: S,
    pub(super) nodes: Nodes,
}

impl<S: Service> Group<S> {
    /// Starts the first node, and waits for an acknowledged write.
    pub(super) async fn start_alone(&mut self) -> Result<()> {
        self.start(0)?;
        // A writer that is refused a thousand times a second would slow a long restore down.
        self.wait_for(0, "a leader", |status| status["role"] == "leader").await?;
        self.writers(1, 1).wait_for(|_| true).await.map(drop)
    }

    /// Starts the second node, and waits until it could take over.
    pub(super) async fn add_standby(&mut self) -> Result<()> {
        self.start(1)?;
        self.wait_for_standby().await
    }

    /// Has the leader take a snapshot, and the second node restore it.
    pub(super) async fn rebuild_standby(&self) -> Result<()> {
        let standby = &self.nodes.cluster.nodes[1];
        let command =
            Process::builder(&standby.program).args(["rebuild", &standby.id.to_string(), "--zk", &standby.zk]);
        execute(command, self.nodes.timeout).await?;
        self.wait_for_standby().await
    }

    pub(super) fn start(&mut self, at: usize) -> Result<()> {
        let node = &mut self.nodes.cluster.nodes[at];
        node.process = Some(self.service.serve(node).log(node.log_path()).spawn()?);
        Ok(())
    }

    /// Starts writers that use the first `nodes` nodes.
    pub(super) fn writers(&self, nodes: usize, count: usize) -> Writers {
        let target = self.service.writer(&self.nodes.cluster.addresses(), &self.nodes.values);
        Writers::start(&target, nodes, count, self.nodes.timeout)
    }

    async fn wait_for_standby(&self) -> Result<()> {
        let is_ready = |status: &Value| status["role"] == "follower" && status["reason_code"] == "ok";
        self.wait_for(1, "a ready standby", is_ready).await.map(drop)
    }

    pub(super) async fn wait_for(&self, at: usize, what: &str, matches: impl Fn(&Value) -> bool) -> Result<Value> {
        let probe = async || {
            self.nodes.cluster.check_running()?;
            Ok(Some(self.status(at).await).filter(&matches))
        };
        poll(what, self.nodes.timeout, probe).await
    }

    /// Returns `null` if the node does not answer.
    pub(super) async fn status(&self, at: usize) -> Value {
        let node = &self.nodes.cluster.nodes[at];
        let path = format!("/status?group={}", node.group);
        match HttpClient::new(STATUS_TIMEOUT).exchange(Method::GET, node.http, &path, String::new()).await {
            Ok(answer) => serde_json::from_slice(&answer.body).unwrap_or_default(),
            Err(_) => Value::Null,
        }
    }
}
