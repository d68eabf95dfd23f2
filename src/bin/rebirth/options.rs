//! The command-line options.

use std::path::PathBuf;
use std::time::Duration;

use bequest_harness::parse_duration;
use clap::Parser;

/// Crashes two nodes in ten ways while clients check that no acknowledged write is lost.
///
/// Starts a private ZooKeeper ensemble and two `bequest serve` processes. Clients write and read through the HTTP API while the
/// steps run. Exits with 0 only if no acknowledged write was lost, no read was stale, the cluster recovered from every
/// step, A recovered B's writes from ZooKeeper in step c, and step f showed a rebirth from a snapshot plus a WAL tail.
#[derive(Clone, Parser)]
#[command(name = "rebirth", version, after_help = STEPS_HELP)]
pub(crate) struct Options {
    /// Number of times to run the steps.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) cycles: u64,
    /// Seed for the workload and the pauses between faults. Random by default.
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Steps of each cycle, in order.
    #[arg(long, value_delimiter = ',', default_value = "a,b,c,d,e,f,g,h,i,j")]
    pub(crate) steps: Vec<Step>,
    /// Prints every event of every cycle. By default, each step after the first cycle gets one line.
    #[arg(long)]
    pub(crate) verbose: bool,
    /// Writes the results as JSON to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Writes a self-contained HTML report to this file.
    #[arg(long, value_name = "FILE", default_value = "rebirth.html")]
    pub(crate) report: PathBuf,
    /// Writes the timeline as an SVG image to this file. It has a row for each fault, so use it with --cycles 1.
    #[arg(long, value_name = "FILE")]
    pub(crate) picture: Option<PathBuf>,
    /// Directory with ZooKeeper's jars. Defaults to ZOOKEEPER_HOME, then to Debian's package.
    #[arg(long, value_name = "DIR", conflicts_with = "zk")]
    pub(crate) zookeeper: Option<PathBuf>,
    /// Uses an existing ZooKeeper, zk://host:port,host:port/path, and creates a znode under that path. Skips steps h and j.
    #[arg(long, value_name = "URL")]
    pub(crate) zk: Option<String>,
    /// Keeps snapshots and older WAL in an object store: s3, file, auto or a URL.
    ///
    /// s3 starts SeaweedFS, and file uses a scratch directory. auto, the default for the bare flag, is s3 if SeaweedFS is
    /// installed and file otherwise. With s3://bucket/prefix or file:///directory, the run uses a new prefix below that
    /// URL, and deletes its objects after a success. Credentials then come from the AWS_* environment variables.
    #[arg(long, value_name = "STORE", num_args = 0..=1, default_missing_value = "auto")]
    pub(crate) snapshot_store: Option<String>,
    /// How many ZooKeeper servers to start. Step j is skipped with fewer than three.
    #[arg(long, value_name = "SERVERS", default_value_t = 3, conflicts_with = "zk", value_parser = clap::value_parser!(u32).range(1..=7))]
    pub(crate) ensemble: u32,
    /// How many clients write and read.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) clients: u32,
    /// Client pause between operations.
    #[arg(long, value_name = "TIME", default_value = "2ms", value_parser = parse_duration)]
    pub(crate) pause: Duration,
    /// Request timeout, after which the outcome counts as unknown.
    #[arg(long, value_name = "TIME", default_value = "200ms", value_parser = parse_duration)]
    pub(crate) attempt_timeout: Duration,
    /// Bytes of extra state to write before the first fault, up to 768 MiB.
    #[arg(long, value_name = "BYTES", default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=STATE_BYTES_MAX))]
    pub(crate) state_bytes: u64,
    /// WAL size limit. Defaults to --state-bytes, clamped to 8..256 MiB (8..64 MiB with a store). Above 64 MiB, step f forces no snapshot.
    #[arg(long, value_name = "BYTES")]
    wal_bytes: Option<u64>,
    /// WAL limit in segments.
    #[arg(long, value_name = "SEGMENTS", default_value_t = bequest::limits::default_limits().wal_segments)]
    pub(crate) wal_segments: u64,
    /// Session timeout of the nodes; step g pauses the leader for longer than this. 2s by default, and 4s with --zk.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    session_timeout: Option<Duration>,
    /// Recovery timeout: a step fails if the cluster is unavailable for this long.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
    pub(crate) patience: Duration,
    /// Directory for data and logs. Temporary by default.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Keeps the temporary directory, and the objects in an existing store. They are always kept after a failure.
    #[arg(long)]
    pub(crate) keep: bool,
    /// The `bequest` executable. Defaults to the one next to this program, then to PATH.
    #[arg(long, value_name = "FILE")]
    pub(crate) program: Option<PathBuf>,
    /// Writes the man page to an existing directory, and exits.
    #[arg(long, value_name = "DIR", hide = true)]
    pub(crate) man_pages: Option<PathBuf>,
}

/// A group's state may have up to 1 GiB, which must also hold the keys and the clients' writes.
const STATE_BYTES_MAX: u64 = 768 << 20;
/// Small enough that a short run takes snapshots and trims the WAL.
const DEFAULT_WAL_BYTES_MIN: u64 = 8 << 20;
/// Padding a larger WAL until it is trimmed would take too much time and ZooKeeper heap.
pub(crate) const PADDED_WAL_BYTES_MAX: u64 = 64 << 20;

impl Options {
    /// The WAL size limit. The default grows with the state, so that a large state is not snapshotted continuously.
    pub(crate) fn wal_bytes(&self) -> u64 {
        let max = if self.snapshot_store.is_some() {
            PADDED_WAL_BYTES_MAX
        } else {
            bequest::limits::default_limits().wal_bytes
        };
        self.wal_bytes.unwrap_or(self.state_bytes.clamp(DEFAULT_WAL_BYTES_MIN, max))
    }

    /// Whether the run fails unless it shows a rebirth from a snapshot plus a WAL tail.
    pub(crate) fn requires_rebirth(&self) -> bool {
        self.steps.contains(&Step::F) && self.wal_bytes() <= PADDED_WAL_BYTES_MAX
    }

    /// The session timeout that nodes request. With its usual tick of 2 s, a ZooKeeper grants no less than 4 s.
    pub(crate) fn session_timeout(&self) -> Duration {
        self.session_timeout.unwrap_or(Duration::from_secs(if self.zk.is_some() { 4 } else { 2 }))
    }
}

const STEPS_HELP: &str = "\
Steps:
  a  kill -9 the leader
  b  kill -9 the follower, then restart it
  c  A is killed, B commits alone, B is killed, A restarts alone
  d  both nodes are killed and restarted
  e  the follower is killed and its disk is deleted
  f  both nodes are killed and both disks are deleted
  g  the leader is paused beyond its session timeout, then resumed while the other leads
  h  ZooKeeper is killed and restarted under load (in an ensemble, its leader)
  i  graceful shutdown of the leader
  j  a whole site is lost: the leader and a ZooKeeper server go silent together";

/// A fault in the schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, clap::ValueEnum)]
#[value(rename_all = "lower")]
pub(crate) enum Step {
    /// Kill -9 the leader.
    A,
    /// Kill -9 the follower, then restart it.
    B,
    /// A is killed, B commits alone, B is killed, A restarts alone.
    C,
    /// Both nodes are killed and restarted.
    D,
    /// The follower is killed and its disk is deleted.
    E,
    /// Both nodes are killed and both disks are deleted.
    F,
    /// The leader is paused beyond its session timeout, then resumed.
    G,
    /// ZooKeeper is killed and restarted.
    H,
    /// Graceful shutdown of the leader.
    I,
    /// The leader and a ZooKeeper server go silent together.
    J,
}

impl Step {
    /// The step's letter.
    pub(crate) fn letter(self) -> char {
        match self {
            Self::A => 'a',
            Self::B => 'b',
            Self::C => 'c',
            Self::D => 'd',
            Self::E => 'e',
            Self::F => 'f',
            Self::G => 'g',
            Self::H => 'h',
            Self::I => 'i',
            Self::J => 'j',
        }
    }

    /// A description of the step.
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::A => "kill -9 the leader",
            Self::B => "kill -9 the follower, then restart it",
            Self::C => "A is killed, B commits alone, B is killed, A restarts alone",
            Self::D => "both nodes are killed and restarted",
            Self::E => "the follower is killed and its disk is deleted",
            Self::F => "both nodes are killed and both disks are deleted",
            Self::G => "the leader is paused beyond its session timeout, then resumed",
            Self::H => "ZooKeeper is killed and restarted",
            Self::I => "graceful shutdown of the leader",
            Self::J => "a whole site is lost",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_named_by_their_letters() {
        let options = Options::try_parse_from(["rebirth", "--steps", "c,a,f"]).expect("three known letters");
        assert_eq!(options.steps, [Step::C, Step::A, Step::F]);
        assert!(Options::try_parse_from(["rebirth", "--steps", "a,x"]).is_err_and(|e| e.to_string().contains("'x'")));
    }
}
