//! Options of the commands that back up, restore and move a group, and list the entries of a backup.

use std::path::PathBuf;

use bequest::backup::EPOCH_MAX;
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Arg, ArgAction, Args};

use super::admin::{Format, LimitOptions};
use super::cap::RateCap;
use super::place::{Cluster, Place};
use super::security::Insecure;
use super::{ClientSecurity, values};

#[derive(Args)]
#[command(mut_args(by_source))]
pub(crate) struct Backup {
    #[command(flatten)]
    pub(crate) cluster: Option<Cluster>,
    /// Group name, case-sensitive.
    #[arg(long, value_name = "NAME", default_value = "kv", value_parser = values::text, env = "BEQUEST_GROUP")]
    pub(crate) group: String,
    /// Take every group of the cluster, one after another. --output or --verify then names a directory. A group that
    /// fails keeps its earlier file.
    #[arg(long, conflicts_with_all = ["data_dir", "from_etcd", "LimitOptions"])]
    pub(crate) all_groups: bool,
    /// File or pipe to write, or - for standard output. Once the new backup is complete, it replaces an earlier backup
    /// of the group, also one from before a restore.
    #[arg(long, value_name = "FILE", value_parser = file("/dev/stdout"), required_unless_present = "verify")]
    pub(crate) output: Option<PathBuf>,
    /// Replace the output even if it is a later backup, that of another group or history, or no backup at all.
    #[arg(long, conflicts_with = "verify")]
    pub(crate) overwrite: bool,
    /// Only check this backup file, or - for standard input, and describe it.
    #[arg(long, value_name = "FILE", value_parser = file("/dev/stdin"), conflicts_with_all = ["output", "data_dir"])]
    pub(crate) verify: Option<PathBuf>,
    /// If ZooKeeper has lost the last segments of the WAL, back up what remains. Their writes are then missing, even if
    /// they were acknowledged.
    #[arg(long, conflicts_with_all = ["verify", "data_dir", "from_etcd", "all_groups"])]
    pub(crate) accept_lost_end: bool,
    #[command(flatten)]
    pub(crate) format: Format,
    /// Rescue the group from this stopped node's directory instead of ZooKeeper. Acknowledged writes may be missing.
    /// If release 0.1.8 or earlier last ran on it, also pass the limits that were given to `init`.
    // No environment variable: the one that a node uses must not turn a backup into a rescue.
    #[arg(long, value_name = "DIR", value_parser = super::directory(), help_heading = RESCUE)]
    pub(crate) data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) limits: LimitOptions,
    #[command(flatten)]
    pub(crate) import: Import,
}

#[derive(Args)]
pub(crate) struct Import {
    /// Copy the keys and leases of the running etcd at these endpoints, such as https://etcd1:2379,https://etcd2:2379.
    #[arg(long, value_name = "ENDPOINTS", value_delimiter = ',', conflicts_with_all = ["verify", "data_dir"])]
    pub(crate) from_etcd: Vec<String>,
    /// Succeed although clients write to etcd meanwhile, as for a periodic backup. Do not use it for a move.
    #[arg(long, requires = "from_etcd")]
    pub(crate) live: bool,
    /// Name of a user of etcd with the role root.
    #[arg(long, value_name = "NAME", requires = "password_file", conflicts_with = "token_file")]
    pub(crate) user: Option<String>,
    /// File that contains the password of --user, or - for standard input.
    #[arg(long, value_name = "FILE", requires = "user")]
    pub(crate) password_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) security: ClientSecurity,
}

#[derive(Args)]
pub(crate) struct Restore {
    #[command(flatten)]
    pub(crate) cluster: Cluster,
    /// Backup, or file of `etcdctl snapshot save`, to read. It may be a pipe, or - for standard input.
    #[arg(long, value_name = "FILE", value_parser = file("/dev/stdin"))]
    pub(crate) input: PathBuf,
    /// A number above that of every earlier restore of this group, from any backup; 1 for the first. It keeps fencing
    /// tokens and revisions from going back.
    #[arg(long, value_name = "N", value_parser = epoch)]
    pub(crate) epoch: u64,
    /// ZooKeeper address of the old cluster. The backup's group there is retired, even while it serves.
    #[arg(long, value_name = "URL")]
    pub(crate) replaces: Option<String>,
    /// Like --replaces, without contacting the old group. Use it if you have retired or deleted that group yourself.
    #[arg(long, conflicts_with_all = ["replaces", "rehearsal"])]
    pub(crate) already_retired: bool,
    /// Make a copy for a test, and retire nothing. Nodes that have served the backup's group refuse a copy of its name.
    #[arg(long, conflicts_with = "replaces")]
    pub(crate) rehearsal: bool,
    /// Keep the entries up to this index, and drop all later ones, even if they were acknowledged. `bequest entries`
    /// lists them [default: keep all]
    #[arg(long, value_name = "INDEX", value_parser = values::count)]
    pub(crate) to_index: Option<u64>,
    /// Name of the new group [default: the name in the backup]
    #[arg(long, value_name = "NAME", value_parser = values::text, env = "BEQUEST_GROUP")]
    pub(crate) group: Option<String>,
    /// Restore every group of `bequest backup --all-groups`, with the same options. --input then names its directory.
    #[arg(long, conflicts_with = "to_index")]
    pub(crate) all_groups: bool,
    /// IDs of the new group's nodes, such as 1,2 [default: the members in the backup]
    // No environment variable: the one for `init` may predate changes of the members.
    #[arg(long, value_name = "IDS", value_parser = values::node_ids)]
    pub(crate) voters: Vec<values::NodeIds>,
    /// Object store of the new group: s3://bucket/prefix or file:///shared/dir. A backup of more than 1GiB of state needs
    /// one [default: ZooKeeper holds everything, even if the source had a store]
    // No environment variable: the one for `init` names the source's store, which may be what was lost.
    #[arg(long, value_name = "URL", value_parser = values::store_url)]
    pub(crate) snapshot_store: Option<String>,
    /// Compress the new group's data in ZooKeeper.
    #[arg(long, value_name = "BOOL", value_parser = values::boolean, env = "BEQUEST_COMPRESSION")]
    #[arg(action = ArgAction::Set, num_args = 0..=1, default_value = "true", default_missing_value = "true")]
    pub(crate) compression: bool,
    #[command(flatten)]
    pub(crate) access: Insecure,
    #[command(flatten)]
    pub(crate) cap: RateCap,
    #[command(flatten)]
    pub(crate) format: Format,
}

#[derive(Args)]
pub(crate) struct Move {
    #[command(flatten)]
    pub(crate) place: Place,
    /// ZooKeeper address of the new cluster, which is created if it does not exist.
    #[arg(long, value_name = "URL")]
    pub(crate) to: String,
    /// Move every group of the cluster, one after another.
    #[arg(long)]
    pub(crate) all_groups: bool,
    /// Epoch of the new group [default: the lowest that is not known to have been used]
    #[arg(long, value_name = "N", value_parser = epoch)]
    pub(crate) epoch: Option<u64>,
    /// Object store of the new group: s3://bucket/prefix or file:///shared/dir [default: the group's present one, if any]
    #[arg(long, value_name = "URL", value_parser = values::store_url)]
    pub(crate) snapshot_store: Option<String>,
    #[command(flatten)]
    pub(crate) access: Insecure,
    #[command(flatten)]
    pub(crate) cap: RateCap,
    #[command(flatten)]
    pub(crate) format: Format,
}

#[derive(Args)]
pub(crate) struct Entries {
    /// Backup to read. It may be a pipe, or - for standard input.
    #[arg(long, value_name = "FILE", value_parser = file("/dev/stdin"))]
    pub(crate) input: PathBuf,
    /// First index to list [default: the first in the backup]
    #[arg(long, value_name = "INDEX", value_parser = values::count)]
    pub(crate) from: Option<u64>,
    /// Last index to list [default: the last in the backup]
    #[arg(long, value_name = "INDEX", value_parser = values::count)]
    pub(crate) to: Option<u64>,
    /// Show only this entry, with its whole command. Any part of a large command selects that command.
    #[arg(long, value_name = "INDEX", value_parser = values::count, conflicts_with_all = ["from", "to"])]
    pub(crate) index: Option<u64>,
    /// Write the bytes of the command at --index to standard output, which must be a file or a pipe.
    #[arg(long, requires = "index", conflicts_with_all = ["json", "from", "to"])]
    pub(crate) raw: bool,
    #[command(flatten)]
    pub(crate) format: Format,
}

const RESCUE: &str = "Rescue without ZooKeeper";
const IMPORT: &str = "Import from etcd";

/// Adjusts each flag of `backup` to the source that it belongs to: ZooKeeper, a data directory or etcd.
fn by_source(arg: Arg) -> Arg {
    match arg.get_id().as_str() {
        "zk" => arg.required(false).required_unless_present_any(["data_dir", "verify", "from_etcd"]),
        "zk_heap" | "wal_bytes" | "wal_segments" | "state_bytes" => arg.requires("data_dir").help_heading(RESCUE),
        "from_etcd" => arg.help_heading(IMPORT),
        // No environment variables: those hold the credentials for a group's nodes.
        "user" | "password_file" | "cacert" | "cert" | "key" | "token_file" => {
            arg.env(None).requires("from_etcd").help_heading(IMPORT)
        }
        _ => arg,
    }
}

/// Parses the path of a file. `-` stands for the path `standard`.
fn file(standard: &'static str) -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().try_map(move |text| match PathBuf::from(text) {
        path if path.as_os_str() == "-" => Ok(standard.into()),
        path if path.exists() => Ok(path),
        path => values::directory(path, std::env::home_dir()).map_err(|problem| problem.replace("directory", "file")),
    })
}

fn epoch(text: &str) -> Result<u64, String> {
    let epoch = values::count(text).ok().filter(|epoch| (1..=EPOCH_MAX).contains(epoch));
    epoch.ok_or(format!("expected 1 to {EPOCH_MAX}"))
}
