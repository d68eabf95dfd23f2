//! Options of the commands that create, inspect and change groups.

use std::collections::BTreeMap;
use std::time::Duration;

use bequest::admin::GroupKind;
use clap::{Arg, ArgAction, Args, Subcommand};

use super::place::{Cluster, Place};
use super::priority::{priorities, priority};
use super::security::Insecure;
use super::time::duration;
use super::values::{self, format_size};

#[derive(Args)]
#[command(mut_args(with_init_defaults))]
pub(crate) struct Init {
    #[command(flatten)]
    pub(crate) place: Place,
    /// IDs of the group's nodes, such as 1,2.
    #[arg(long, value_name = "IDS", required = true, value_parser = values::node_ids, env = "BEQUEST_VOTERS")]
    pub(crate) voters: Vec<values::NodeIds>,
    /// Priorities of nodes, such as 1=2,3=0. The ready node with the highest one leads, and a node with 0 is a copy that
    /// never leads [default: 1 for each]
    #[arg(long, value_name = "ID=PRIORITY", value_parser = priorities, env = "BEQUEST_PRIORITIES")]
    pub(crate) priorities: Option<BTreeMap<u64, u32>>,
    #[command(flatten)]
    pub(crate) limits: LimitOptions,
    /// Level of a new group. It must be 2.
    #[arg(long, value_name = "LEVEL", value_parser = level, env = "BEQUEST_LEVEL", hide = true)]
    level: Option<()>,
    /// API that the group's nodes serve: kv (keys over HTTP), etcd (etcd's v3 API), or the API label of a service that
    /// embeds the library. It cannot change.
    #[arg(long, value_name = "API", default_value = "kv", value_parser = values::text, env = "BEQUEST_API")]
    pub(crate) api: String,
    /// Object store for snapshots and older WAL: s3://bucket/prefix or file:///shared/dir. It allows a state of up to
    /// 1TiB, and cannot change. Credentials come from the AWS_* variables [default: ZooKeeper holds everything]
    #[arg(long, value_name = "URL", value_parser = values::store_url, env = "BEQUEST_SNAPSHOT_STORE")]
    pub(crate) snapshot_store: Option<String>,
    /// Compress a new group's data in ZooKeeper.
    #[arg(long, value_name = "BOOL", value_parser = values::boolean, env = "BEQUEST_COMPRESSION")]
    #[arg(action = ArgAction::Set, num_args = 0..=1, default_value = "true", default_missing_value = "true")]
    pub(crate) compression: bool,
    #[command(flatten)]
    pub(crate) access: Insecure,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Api {
    KeyValue,
    Etcd,
}

impl Api {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::KeyValue => "kv",
            Self::Etcd => bequest::etcd::API,
        }
    }
}

#[derive(Args)]
pub(crate) struct LimitOptions {
    /// Heap (-Xmx) of each ZooKeeper server. Derives the limits that are not given, and rejects limits that do not fit.
    #[arg(long, value_name = "SIZE", value_parser = values::size)]
    pub(crate) zk_heap: Option<u64>,
    /// Maximum size of the WAL in ZooKeeper.
    #[arg(long, value_name = "SIZE", value_parser = values::size)]
    pub(crate) wal_bytes: Option<u64>,
    /// Maximum number of WAL segments.
    #[arg(long, value_name = "COUNT", value_parser = values::count)]
    pub(crate) wal_segments: Option<u64>,
    /// Maximum size of all keys and values.
    #[arg(long, value_name = "SIZE", value_parser = values::size)]
    pub(crate) state_bytes: Option<u64>,
}

#[derive(Args)]
pub(crate) struct Leader {
    #[command(flatten)]
    pub(crate) place: Place,
    /// Print a line at every change, until interrupted.
    #[arg(long)]
    pub(crate) watch: bool,
    #[command(flatten)]
    pub(crate) format: Format,
    /// ZooKeeper session timeout to request. After this long without an answer, --watch prints "no leader".
    #[arg(long, value_name = "TIME", default_value = "6s", value_parser = duration)]
    #[arg(env = "BEQUEST_SESSION_TIMEOUT")]
    pub(crate) session_timeout: Duration,
}

#[derive(Subcommand)]
pub(crate) enum Member {
    /// Add a node. Once started, it catches up and can become the leader. Safe to repeat.
    Add {
        #[command(flatten)]
        change: MemberChange,
        /// Its priority. With 0, it is a copy that never leads [default: 1, or the one that it has]
        #[arg(long, value_name = "PRIORITY", value_parser = priority)]
        priority: Option<u32>,
        /// Add it to every group of the cluster, one after another.
        #[arg(long)]
        all_groups: bool,
    },
    /// Set a node's priority. The ready node with the highest one leads. No node has to run. Safe to repeat.
    Priority {
        #[command(flatten)]
        change: MemberChange,
        /// The default is 1. With 0, the node is a copy that never leads.
        #[arg(value_name = "PRIORITY", value_parser = priority)]
        priority: u32,
        /// Set it in every group of which the node is a member, one after another.
        #[arg(long)]
        all_groups: bool,
    },
    /// Remove a node, whether it runs or not. The last member cannot be removed. Safe to repeat.
    Remove {
        #[command(flatten)]
        change: MemberChange,
        /// Remove it from every group of the cluster, one after another.
        #[arg(long)]
        all_groups: bool,
    },
    /// List the nodes with their liveness, the highest level that they support, and their addresses.
    List {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        format: Format,
    },
}

#[derive(Args)]
pub(crate) struct MemberChange {
    /// The node's ID.
    #[arg(value_name = "ID", value_parser = values::node_id)]
    pub(crate) node: u64,
    #[command(flatten)]
    pub(crate) place: Place,
}

#[derive(Subcommand)]
pub(crate) enum Group {
    /// List the cluster's groups.
    List {
        #[command(flatten)]
        cluster: Cluster,
        #[command(flatten)]
        format: Format,
    },
    /// Declare that a node has the right state. That ends its doubt, and diverged members are rebuilt from it. Safe to repeat.
    Accept(MemberChange),
    /// Change the given limits, if any, then print all limits and the heap that ZooKeeper needs for them.
    #[command(after_help = "SIZE is a number of bytes, or has a unit, as in 64MiB. A change causes one failover.")]
    Limits {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        limits: LimitOptions,
    },
    /// Hold or release the version of the group's state machine, if asked, then print it. Safe to repeat.
    Version {
        #[command(flatten)]
        place: Place,
        /// Do not let it rise above this version, so that a release can be rolled back. A higher hold lets it rise.
        #[arg(long, value_name = "VERSION", value_parser = version)]
        hold: Option<u32>,
        /// Let it rise as soon as every member supports a higher one.
        #[arg(long, conflicts_with = "hold")]
        release: bool,
        /// Do so for every group of the cluster. A hold then also covers the groups that are created later.
        #[arg(long)]
        all_groups: bool,
        /// With --all-groups: only for the groups with this API label.
        #[arg(long, value_name = "LABEL", requires = "all_groups", value_parser = values::text)]
        api: Option<String>,
    },
    /// Set the kind of state machine of a group without an API label, if one is given, then print it. Safe to repeat.
    #[command(after_help = "The first join records the kind. Set it only if the wrong program has joined first.")]
    Kind {
        /// kv for `bequest serve`, or application for a service's own state machine.
        #[arg(value_name = "KIND", value_parser = kind)]
        kind: Option<GroupKind>,
        /// Set it although members are running, or the data seems to be of the other kind.
        #[arg(long, requires = "kind")]
        force: bool,
        #[command(flatten)]
        place: Place,
    },
    /// Move the group to a snapshot store, if one is given, then print where its snapshots are. Safe to repeat.
    #[command(
        after_help = "A move causes one failover and cannot be undone. Give every node access to the store first."
    )]
    Store(Store),
    /// Compress the group's WAL and snapshots in ZooKeeper from now on. Safe to repeat.
    #[command(after_help = "This causes one failover and cannot be undone.")]
    Compress {
        #[command(flatten)]
        place: Place,
        /// Do so for every group of the cluster, one after another.
        #[arg(long)]
        all_groups: bool,
    },
    /// Keep every node from serving the group. Its data stays. Safe to repeat.
    #[command(
        after_help = "`bequest restore` and `bequest move` retire the group that they replace, if they can reach it."
    )]
    Retire(Place),
    /// Let nodes serve a retired group again, and retire any group that has replaced it. Safe to repeat.
    Reinstate {
        #[command(flatten)]
        place: Place,
        /// Do so although that group has served, or ZooKeeper went backwards. Any later writes are lost, and fencing
        /// tokens can fall.
        #[arg(long)]
        force: bool,
    },
    /// Permanently erase a group, in ZooKeeper, in its snapshot store and on its nodes. Repeat the command if it was
    /// interrupted.
    Delete(Delete),
}

#[derive(Args)]
pub(crate) struct Store {
    /// Object store for snapshots and older WAL: s3://bucket/prefix or file:///shared/dir.
    // No variable: one that is set for `init` must not turn a query into an irreversible change.
    #[arg(value_name = "URL", value_parser = values::store_url)]
    pub(crate) url: Option<String>,
    /// Wait until the leader has put a snapshot in the store.
    #[arg(long)]
    pub(crate) wait: bool,
    /// Delete a clone's objects from the store, and let this group delete objects again. It destroys the other copy's
    /// snapshots, so stop that copy for good first.
    #[arg(long, conflicts_with_all = ["url", "wait"])]
    pub(crate) reclaim: bool,
    #[command(flatten)]
    pub(crate) place: Place,
}

#[derive(Args)]
pub(crate) struct Delete {
    /// Group name, case-sensitive.
    #[arg(value_parser = values::text)]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) cluster: Cluster,
    /// The group's UUID. Without it, the command only prints the UUID.
    #[arg(long, value_name = "UUID", value_parser = values::text)]
    pub(crate) confirm: Option<String>,
    /// Leave the group's objects in its snapshot store. Use it if the store no longer exists, or in a clone.
    #[arg(long)]
    pub(crate) keep_objects: bool,
}

#[derive(Args)]
pub(crate) struct Format {
    /// Print JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Gives a limit's flag its environment variable, and adds its default to the help.
///
/// Only `init` reads limits from the environment. In `group limits`, an old variable would undo earlier changes.
fn with_init_defaults(arg: Arg) -> Arg {
    let defaults = bequest::limits::default_limits();
    let (variable, default) = match arg.get_id().as_str() {
        "wal_bytes" => ("BEQUEST_WAL_BYTES", format_size(defaults.wal_bytes)),
        "wal_segments" => ("BEQUEST_WAL_SEGMENTS", defaults.wal_segments.to_string()),
        "state_bytes" => {
            let with_store = format_size(bequest::limits::default_limits_with_store().state_bytes);
            (
                "BEQUEST_STATE_BYTES",
                format!("{}, or {with_store} with --snapshot-store", format_size(defaults.state_bytes)),
            )
        }
        "zk_heap" => return arg.env("BEQUEST_ZK_HEAP"),
        _ => return arg,
    };
    let small_state = if arg.get_id() == "state_bytes" { "" } else { "a small --state-bytes or " };
    let help = format!(
        "{} [default: {default}; less with {small_state}a hard quota]",
        arg.get_help().cloned().unwrap_or_default()
    );
    arg.env(variable).help(help)
}

pub(super) fn api(text: &str) -> Result<Api, String> {
    let text = values::text(text)?;
    let named = [Api::KeyValue, Api::Etcd].into_iter().find(|api| text.eq_ignore_ascii_case(api.name()));
    named.ok_or_else(|| "expected kv or etcd".to_owned())
}

fn kind(text: &str) -> Result<GroupKind, String> {
    let text = values::text(text)?;
    let named =
        [GroupKind::KeyValue, GroupKind::Application].into_iter().find(|kind| text.eq_ignore_ascii_case(kind.name()));
    named.ok_or_else(|| "expected kv or application".to_owned())
}

fn version(text: &str) -> Result<u32, String> {
    let version = u16::try_from(values::count(text)?).ok().filter(|version| *version > 0);
    version.map(u32::from).ok_or_else(|| format!("expected 1 to {}", u16::MAX))
}

fn level(text: &str) -> Result<(), String> {
    match values::text(text)?.as_str() {
        "2" => Ok(()),
        _ => Err("every new group is at level 2; omit --level and BEQUEST_LEVEL".to_owned()),
    }
}
