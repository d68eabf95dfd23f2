//! Options of `transfer` and `can-stop`.

use std::time::Duration;

use clap::{Args, ValueEnum};

use super::admin::Format;
use super::place::{Cluster, Place};
use super::time::duration;
use super::{ClientSecurity, values};

#[derive(Args)]
pub(crate) struct Transfer {
    #[command(flatten)]
    pub(crate) place: Place,
    /// Do so for every group of the cluster, one after another.
    #[arg(long)]
    pub(crate) all_groups: bool,
    /// The node that is to lead. Safe to repeat [default: a follower that is ready]
    #[arg(long, value_name = "ID", value_parser = values::node_id)]
    pub(crate) to: Option<u64>,
    /// Move the leadership only if a node on this host has it. Safe to repeat.
    #[arg(long, value_name = "HOST", value_parser = values::host, conflicts_with = "to")]
    pub(crate) from: Option<String>,
    #[command(flatten)]
    pub(crate) format: Format,
    #[command(flatten)]
    pub(crate) security: ClientSecurity,
}

#[derive(Args)]
pub(crate) struct CanStop {
    /// A name or an IP address of the host.
    #[arg(value_name = "HOST", value_parser = values::host)]
    pub(crate) host: String,
    #[command(flatten)]
    pub(crate) cluster: Cluster,
    /// Check only for a stop of the host's ZooKeeper server, or of its nodes [default: both]
    #[arg(long, value_name = "PART", ignore_case = true)]
    pub(crate) only: Option<Part>,
    /// Repeat the check until it passes, for at most this time, such as 2min.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) wait: Option<Duration>,
    #[command(flatten)]
    pub(crate) security: ClientSecurity,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    Zookeeper,
    Node,
}
