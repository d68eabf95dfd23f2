//! Options that select a cluster and a group.

use bequest::config::Address;
use clap::Args;

use super::values;

#[derive(Args)]
pub(crate) struct Cluster {
    /// ZooKeeper address, such as zk://zk1:2181,zk2:2181/prod. For authentication, see --secret-file.
    // Passed on as typed: the library needs the exact text to find a cluster that was created under a misread path.
    #[arg(long, value_name = "URL", env = "BEQUEST_ZK")]
    pub(crate) zk: String,
}

#[derive(Args)]
pub(crate) struct Place {
    #[command(flatten)]
    pub(crate) cluster: Cluster,
    /// Group name, case-sensitive.
    #[arg(long, value_name = "NAME", default_value = "kv", value_parser = values::text, env = "BEQUEST_GROUP")]
    pub(crate) group: String,
}

impl Cluster {
    pub(crate) fn without_credentials(&self) -> String {
        self.zk.parse::<Address>().map_or_else(|_| String::new(), |address| address.to_string())
    }
}
