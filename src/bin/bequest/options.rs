//! The command line and its environment variables.

mod admin;
mod backup;
mod cap;
mod environment;
mod errors;
mod gateway;
mod maintenance;
mod monitor;
mod place;
mod priority;
pub(crate) mod recipes;
mod security;
mod time;
mod values;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{ArgAction, Args, CommandFactory, FromArgMatches, Parser, Subcommand};

pub(crate) use admin::{Api, Delete, Format, Group, Init, Leader, LimitOptions, Member, MemberChange, Store};
pub(crate) use backup::{Backup, Entries, Move, Restore};
pub(crate) use gateway::Gateway;
pub(crate) use maintenance::{CanStop, Part, Transfer};
pub(crate) use monitor::{Doctor, Drill, Inspect, Rebuild};
pub(crate) use place::{Cluster, Place};
pub(crate) use security::{Access, AskZookeeper, ClientSecurity, SecretCommand, Secure};
use time::{TimeOrOff, duration, fast_failover};
pub(crate) use values::{LogFormat, format_size};

const VALUES_HELP: &str = "\
A flag overrides its environment variable.
SIZE is a number of bytes, or has a unit: 64MiB and 64M are powers of 1024, 64MB is a power of 1000.
TIME needs a unit: 150ms, 1.5s, 2min.";

/// A two-node server with etcd's API or a key-value API, and the tools to operate any bequest group. It runs Raft with
/// its write-ahead log (WAL) in ZooKeeper.
// The options do not implement `Debug`, because `--zk` may contain a password.
#[derive(Parser)]
#[command(name = "bequest", version)]
pub(crate) struct Options {
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Format of the log on stderr: human or json.
    #[arg(long, global = true, value_name = "FORMAT", env = "BEQUEST_LOG_FORMAT", help_heading = "Logging")]
    #[arg(default_value = "human", value_parser = values::log_format)]
    pub(crate) log_format: LogFormat,
    /// Log level (off, error, warn, info, debug, trace), or a list such as warn,bequest=debug.
    #[arg(long, global = true, value_name = "FILTER", env = "BEQUEST_LOG", help_heading = "Logging")]
    #[arg(default_value = "info", value_parser = values::log_filter)]
    pub(crate) log: values::LogFilter,
    #[command(flatten)]
    pub(crate) security: security::GlobalSecurity,
    /// Settings that have no effect, to be logged once logging has started.
    #[arg(skip)]
    pub(crate) warnings: Vec<String>,
    /// The `--zk` of a command that has a `--group`.
    #[arg(skip)]
    pub(crate) zk_of_group: Option<String>,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Create the group in ZooKeeper, and print the heap that ZooKeeper needs for it. Safe to repeat.
    #[command(after_help = VALUES_HELP)]
    Init(Init),
    /// Run a node that serves the group's API: keys over HTTP, or etcd's. SIGTERM or SIGINT shuts it down gracefully.
    #[command(after_help = VALUES_HELP)]
    Serve(Serve),
    /// Give clients without failover logic one address: copy their connections to the leader, and close those of a node
    /// that has failed. Run one on each client's host. Needs no ZooKeeper.
    ///
    /// The clients' TLS and credentials pass through unchanged. --cacert and the other security options are for the
    /// gateway's own requests for /status, which need only read access.
    Gateway(Gateway),
    /// Run a temporary ZooKeeper and two nodes on this host, until Ctrl-C.
    Dev(Dev),
    /// Print the group's leader. Without --watch, exits with status 3 if there is none.
    Leader(Leader),
    /// Show each group's leader, members, WAL and snapshots. Works while all nodes are down.
    Status(Inspect),
    /// Check ZooKeeper, and that each group can be recovered through each server. Changes nothing. Exits with status 1
    /// if it finds an error.
    Doctor(Doctor),
    /// Transfer leadership to a healthy follower and back, and print the downtime.
    Drill(Drill),
    /// Move the leadership to another node, and wait until that node serves.
    Transfer(Transfer),
    /// Check that a host's ZooKeeper server and nodes can be stopped now without loss of service. Changes nothing. Exits
    /// with status 1 if they cannot, or if that is unknown.
    CanStop(CanStop),
    /// Discard a running node's state, and replace it with a new snapshot of another node's. Use it after replicas have
    /// diverged.
    Rebuild(Rebuild),
    /// Add, remove or list the group's nodes. A change causes one failover.
    #[command(subcommand)]
    Member(Member),
    /// List, retire or delete groups, change their limits, or move them to an object store.
    #[command(subcommand)]
    Group(Group),
    /// Migrate a group that is stored at level 1 to level 2 now, instead of at the next start of a node. Cannot be undone.
    Upgrade(Place),
    /// Restrict the cluster's znodes to the current ZooKeeper credentials, or rotate them. Nodes keep running. Safe to
    /// repeat.
    Secure(Secure),
    /// Make the cluster's secret, or write the files that clients and ZooKeeper need from it.
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Print or record whom the cluster is meant to admit. In a closed cluster, nodes serve beyond loopback only with TLS and
    /// credentials.
    Access(Access),
    /// Send a four-letter command to one ZooKeeper server, with the cluster's TLS settings, and print the answer.
    AskZookeeper(AskZookeeper),
    #[command(flatten)]
    Recipe(recipes::Recipe),
    /// Write a consistent backup of the group to a file. No node has to run.
    Backup(Backup),
    /// List the log entries in a backup, or show one command.
    Entries(Entries),
    /// Create a new group from a backup, and retire the group that it replaces. Never overwrites a group, and is safe to
    /// repeat.
    ///
    /// Without --replaces or --rehearsal, it retires the backup's group at the address that the backup records. If a node
    /// still runs that group, or the new one has another name, it makes a copy instead.
    Restore(Restore),
    /// Move the group to another ZooKeeper ensemble or path, with every write, and retire the old one. Repeat the command if
    /// it was interrupted.
    Move(Move),
    /// Print a completion script for a shell.
    Completions {
        /// The shell.
        #[arg(ignore_case = true)]
        shell: clap_complete::Shell,
    },
    /// Write the man pages to an existing directory.
    #[command(hide = true)]
    ManPages { dir: PathBuf },
}

#[derive(Args)]
pub(crate) struct Serve {
    #[command(flatten)]
    pub(crate) place: Place,
    /// This node's ID: one of the group's members.
    #[arg(long, value_name = "ID", value_parser = values::node_id, env = "BEQUEST_NODE")]
    pub(crate) node: u64,
    /// Address to listen on for peers.
    #[arg(long, value_name = "HOST:PORT", value_parser = values::peer_address, env = "BEQUEST_LISTEN")]
    pub(crate) listen: String,
    /// Address that peers connect to, if it differs from --listen.
    #[arg(long, value_name = "HOST:PORT", value_parser = values::peer_address, env = "BEQUEST_ADVERTISE")]
    pub(crate) advertise: Option<String>,
    /// Address to listen on for clients: HTTP, and gRPC if the group has etcd's API.
    #[arg(long, value_name = "HOST:PORT", value_parser = values::http_listen, env = "BEQUEST_HTTP")]
    pub(crate) http: String,
    /// Address that clients and `bequest` commands connect to, if it differs from --http.
    #[arg(long, value_name = "HOST:PORT", value_parser = values::http_advertised, env = "BEQUEST_HTTP_ADVERTISE")]
    pub(crate) http_advertise: Option<String>,
    /// Directory for local data, which is rebuilt from ZooKeeper if it is lost. Keep it after the error "zookeeper went
    /// backwards": it is the only record of what ZooKeeper lost.
    #[arg(long, value_name = "DIR", value_parser = directory(), env = "BEQUEST_DATA_DIR")]
    pub(crate) data_dir: PathBuf,
    /// Time without a heartbeat before the leader is suspected. Increases with ZooKeeper latency and heartbeat jitter.
    #[arg(long, value_name = "TIME", default_value = "150ms", value_parser = duration)]
    #[arg(env = "BEQUEST_ELECTION_TIMEOUT")]
    pub(crate) election_timeout: Duration,
    /// Interval between heartbeats. Also named `--heartbeat-interval`.
    #[arg(long, value_name = "TIME", default_value = "30ms", value_parser = duration, env = "BEQUEST_BEAT")]
    #[arg(alias = "heartbeat-interval")]
    pub(crate) beat: Duration,
    /// ZooKeeper session timeout to request. A failover does not wait for it.
    #[arg(long, value_name = "TIME", default_value = "6s", value_parser = duration, env = "BEQUEST_SESSION_TIMEOUT")]
    pub(crate) session_timeout: Duration,
    /// Sync the local disk before acknowledging a write. The write is durable in ZooKeeper either way.
    #[arg(long, value_name = "BOOL", value_parser = values::boolean, env = "BEQUEST_SYNC_DISK")]
    #[arg(action = ArgAction::Set, num_args = 0..=1, default_value = "false", default_missing_value = "true")]
    pub(crate) sync_disk: bool,
    /// Forward requests to the leader, and hold them for up to 10 s during a failover or an overload.
    #[arg(long, value_name = "BOOL", value_parser = values::boolean, env = "BEQUEST_FORWARD")]
    #[arg(action = ArgAction::Set, num_args = 0..=1, default_value = "true", default_missing_value = "true")]
    pub(crate) forward: bool,
    /// Answer 307 instead of 503 to a request that is not forwarded. Clients must follow redirects: `curl -f` without
    /// -L takes one for a success.
    #[arg(long, value_name = "BOOL", value_parser = values::boolean, env = "BEQUEST_REDIRECT")]
    #[arg(action = ArgAction::Set, num_args = 0..=1, default_value = "false", default_missing_value = "true")]
    pub(crate) redirect: bool,
    /// Suspect a silent leader after this time, or `off`. The flag alone means 30ms. Both nodes must enable it.
    /// Without the flag it is 60ms, or off if --election-timeout is above its default or at most 60ms.
    #[arg(long, value_name = "TIME", value_parser = fast_failover, env = "BEQUEST_FAST_FAILOVER")]
    #[arg(num_args = 0..=1, default_missing_value = "on")]
    fast_failover: Option<TimeOrOff>,
    /// Move leadership to the node whose ZooKeeper transactions are clearly faster. Set it on every node.
    #[arg(long, value_name = "BOOL", value_parser = values::boolean, env = "BEQUEST_LEAD_NEAR_ZOOKEEPER")]
    #[arg(action = ArgAction::Set, num_args = 0..=1, default_value = "false", default_missing_value = "true")]
    pub(crate) lead_near_zookeeper: bool,
    /// Take a snapshot once replaying the WAL would take longer than restoring the state. The WAL limits,
    /// offloading, version rises, repairs and rebuilds trigger snapshots either way.
    #[arg(long, value_name = "BOOL", value_parser = values::boolean, env = "BEQUEST_EARLY_SNAPSHOTS")]
    #[arg(action = ArgAction::Set, num_args = 0..=1, default_value = "true", default_missing_value = "true")]
    pub(crate) early_snapshots: bool,
    /// With a snapshot store: the most log that a rebirth should replay after the newest snapshot. A lower limit costs
    /// more uploads. From 1MiB to 1TiB, or `off`, which allows about the size of the state.
    #[arg(long, value_name = "SIZE", default_value = "off", value_parser = size_or_off, env = "BEQUEST_REPLAY_LIMIT")]
    pub(crate) replay_limit: SizeOrOff,
    /// Slow writers down while a live standby would need longer than this to take over. From 1s to 1h, or `off`.
    #[arg(long, value_name = "TIME", default_value = "off", value_parser = time::or_off, env = "BEQUEST_TAKEOVER_BOUND")]
    pub(crate) takeover_bound: TimeOrOff,
    /// Memory budget for log entries: cached, in flight, or waiting for the disk or the state machine.
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = values::size, env = "BEQUEST_LOG_MEMORY")]
    pub(crate) log_memory: u64,
    #[command(flatten)]
    pub(crate) cap: cap::RateCap,
    /// With etcd's API: how often watches with progress_notify get the current revision. From 100ms to 24h.
    #[arg(long, value_name = "TIME", default_value = "10min", value_parser = progress_interval)]
    #[arg(env = "BEQUEST_WATCH_PROGRESS_INTERVAL")]
    pub(crate) watch_progress_interval: Duration,
    /// With etcd's API: limit on the response to a read and on one message of a watch, from 2MiB to 1GiB.
    /// The default is 128MiB.
    #[arg(long, value_name = "SIZE", value_parser = response_bytes, env = "BEQUEST_RESPONSE_BYTES")]
    pub(crate) response_bytes: Option<usize>,
    #[command(flatten)]
    pub(crate) security: Box<security::NodeSecurity>,
}

impl Serve {
    pub(crate) fn fast_failover(&self) -> TimeOrOff {
        self.fast_failover.unwrap_or_else(|| time::fast_failover_default(self.election_timeout))
    }
}

#[derive(Args)]
pub(crate) struct Dev {
    /// API that the nodes serve: kv (keys over HTTP) or etcd (etcd's v3 API).
    #[arg(long, value_name = "API", default_value = "kv", value_parser = admin::api)]
    pub(crate) api: Api,
    /// HTTP port of node 1; node 2 uses the next one. 0 picks free ports [default: 8101, or 0 if that is in use]
    #[arg(long, value_name = "PORT", value_parser = values::first_port)]
    pub(crate) port: Option<u16>,
    /// Directory of a ZooKeeper release [default: $ZOOKEEPER_HOME, or Debian's package]
    #[arg(long, value_name = "DIR", value_parser = directory())]
    pub(crate) zookeeper: Option<PathBuf>,
    /// Empty directory for data and logs, which is kept on exit [default: a temporary directory]
    #[arg(long, value_name = "DIR", value_parser = directory())]
    pub(crate) dir: Option<PathBuf>,
    /// Object store for snapshots and older WAL: s3://bucket/prefix or file:///dir. Its objects are kept on exit.
    #[arg(long, value_name = "URL", value_parser = values::store_url)]
    pub(crate) snapshot_store: Option<String>,
}

impl Options {
    /// Parses the arguments and the environment of this process.
    ///
    /// # Errors
    /// A usage error, which contains no password, or a request for the help or the version.
    pub(crate) fn read() -> Result<Self, clap::Error> {
        let arguments = normalize(std::env::args_os());
        let matches = environment::prepare(Self::command()).try_get_matches_from(&arguments);
        let matches = matches.map_err(|error| errors::explain(error, &arguments, &Self::command()))?;
        let mut options = Self::from_arg_matches(&matches)?;
        let command = Self::command();
        options.warnings = environment::check(&command, &matches)?;
        let (_, subcommand_matches) = environment::innermost(&command, &matches);
        let text = |id| subcommand_matches.try_get_one::<String>(id).ok().flatten();
        if text("group").is_some() {
            options.zk_of_group = text("zk").cloned();
        }
        let unknown_targets = options.log.unknown_targets.iter();
        options.warnings.extend(unknown_targets.map(|target| format!("log filter has an unknown target: {target}")));
        Ok(options)
    }
}

/// Returns the state limit in the environment, which `serve` may share with `init`.
pub(crate) fn state_bytes_variable() -> Option<u64> {
    values::size(&std::env::var("BEQUEST_STATE_BYTES").ok()?).ok()
}

/// Rejoins a list that the shell split after a comma, and removes the CR that a CRLF script leaves on its last word.
fn normalize(mut arguments: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let mut normalized: Vec<OsString> = Vec::new();
    let mut flag = String::new();
    while let Some(argument) = arguments.next() {
        let text = argument.to_str().unwrap_or_default();
        // The rest is the user's command.
        if text == "--" {
            normalized.push(argument);
            normalized.extend(arguments);
            break;
        }
        if text.starts_with('-') {
            text.split('=').next().unwrap_or_default().clone_into(&mut flag);
        }
        let continues_list = ["--voters", "--zk", "--endpoints", "--targets", "--http-names", "--names"]
            .contains(&flag.as_str())
            && !text.starts_with('-');
        let is_name = text == flag || flag.is_empty();
        match normalized.last_mut() {
            Some(last) if continues_list && last.as_encoded_bytes().ends_with(b",") => {
                last.push(" ");
                last.push(argument);
            }
            _ if is_name && text.ends_with('\r') => normalized.push(text.trim_end().into()),
            _ => normalized.push(argument),
        }
    }
    normalized
}

/// An alias, so that clap treats `None` as a value.
type SizeOrOff = Option<u64>;

fn size_or_off(text: &str) -> Result<SizeOrOff, String> {
    if values::text(text)?.eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    values::size(text).map(Some)
}

fn progress_interval(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_millis(100)..=Duration::from_secs(24 * 3600);
    let interval = duration(text)?;
    if !allowed.contains(&interval) {
        return Err("expected 100ms to 24h".to_owned());
    }
    Ok(interval)
}

/// Parses `--response-bytes`. The minimum lets a client read the largest value that it can write.
fn response_bytes(text: &str) -> Result<usize, String> {
    let bytes = values::size(text)?;
    if !(2 << 20..=1 << 30).contains(&bytes) {
        return Err("expected 2MiB to 1GiB".to_owned());
    }
    Ok(bytes as usize)
}

fn directory() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().try_map(|text| values::directory(text.into(), std::env::home_dir()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Command {
        Options::try_parse_from(normalize(line.split(' ').map(OsString::from))).expect(line).command
    }

    #[test]
    fn the_command_line_is_consistent() {
        Options::command().debug_assert();
    }

    #[test]
    fn voters_are_separated_by_commas() {
        for voters in ["--voters 1,2", "--voters 1, 2", "--voters=1, 2\r", "--voters 1 --voters 2"] {
            let Command::Init(init) = parse(&format!("bequest init --zk zk://a:1, b:1/p {voters}")) else {
                panic!("init")
            };
            assert_eq!((init.voters.concat(), init.place.group.as_str()), (vec![1, 2], "kv"), "{voters}");
            assert_eq!(init.place.cluster.zk, "zk://a:1, b:1/p");
        }
    }

    #[test]
    fn a_switch_takes_an_optional_value() {
        let base = "bequest serve --zk zk://h:1/p --node 1 --listen h:2 --http h:3 --data-dir d";
        for (flag, expected) in
            [("", false), (" --sync-disk", true), (" --sync-disk\r", true), (" --sync-disk=No", false)]
        {
            let Command::Serve(serve) = parse(&format!("{base}{flag}")) else { panic!("serve") };
            assert_eq!(serve.sync_disk, expected, "{flag:?}");
        }
    }

    #[test]
    fn fast_failover_is_a_switch_or_a_time() {
        let base = "bequest serve --zk zk://h:1/p --node 1 --listen h:2 --http h:3 --data-dir d";
        for (flag, millis) in [
            ("", Some(60)),
            (" --election-timeout 61ms", Some(60)),
            (" --election-timeout 60ms", None),
            (" --election-timeout 151ms", None),
            (" --election-timeout 1s --fast-failover", Some(30)),
            (" --fast-failover=off", None),
            (" --fast-failover --forward", Some(30)),
            (" --fast-failover=true", Some(30)),
            (" --fast-failover 45ms", Some(45)),
        ] {
            let Command::Serve(serve) = parse(&format!("{base}{flag}")) else { panic!("serve") };
            assert_eq!(serve.fast_failover(), millis.map(Duration::from_millis), "{flag:?}");
        }
        assert!(fast_failover("30").is_err_and(|message| message.contains("ms")));
    }

    #[test]
    fn the_limits_of_etcds_api_are_refused_outside_their_range() {
        assert_eq!((progress_interval("5s"), response_bytes("1GiB")), (Ok(Duration::from_secs(5)), Ok(1 << 30)));
        for text in ["0s", "99ms", "2000min"] {
            assert_eq!(progress_interval(text), Err("expected 100ms to 24h".to_owned()), "{text}");
        }
        for text in ["0", "512", "2GiB"] {
            assert_eq!(response_bytes(text), Err("expected 2MiB to 1GiB".to_owned()), "{text}");
        }
    }

    #[test]
    fn a_refused_store_url_is_not_echoed() {
        for (url, remedy) in [
            ("s3://key:hunter2@bucket/p", "AWS_ACCESS_KEY_ID"),
            ("s3://key:hunter2/p", "AWS_ACCESS_KEY_ID"),
            ("s3://bucket/p?signature=hunter2", "AWS_*"),
        ] {
            for command in ["init --voters 1 --snapshot-store", "group store"] {
                let arguments: Vec<_> = format!("bequest {command} {url} --zk z").split(' ').map(Into::into).collect();
                let error = Options::try_parse_from(&arguments).err().expect("a usage error");
                let message = errors::explain(error, &arguments, &Options::command()).to_string();
                assert!(message.contains(remedy) && !message.contains("hunter2"), "{message}");
            }
        }
    }

    #[test]
    fn times_need_a_unit() {
        let cases =
            [("150ms", 150), ("+2s", 2000), ("01m", 60_000), ("1M", 60_000), ("'1.5 S'\r", 1500), ("1m 5s", 65_000)];
        for (text, millis) in cases {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text:?}");
        }
        for text in ["150", "ms", "1 5s", "1,5s", "-1s"] {
            assert!(duration(text).is_err_and(|message| message.contains("ms")), "{text}");
        }
    }
}
