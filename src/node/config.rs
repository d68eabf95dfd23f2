//! A node's settings and their validation.

pub mod endpoint;
mod error;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use bequest_recovery::address::Address;

pub use self::error::ConfigError;
use crate::driver::disk::DiskSync;
use crate::replica::event::NodeId;

/// The settings of a node. [`NodeConfig::new`] provides the defaults.
#[derive(Clone)]
pub struct NodeConfig {
    /// This node's permanent id, from 1 to 2^63 - 1.
    pub id: u64,
    /// The ZooKeeper address: `zk://[user:password@]host:port,host:port/path`.
    pub keeper: String,
    /// The `host:port` on which to listen for peers. With port 0 the system picks one.
    pub listen: String,
    /// The `host:port` that peers dial. Defaults to `listen`. Port 0 stands for the bound port.
    pub advertise: Option<String>,
    /// The address that the status and `NotLeader` errors report for this node. Any text, such as a URL.
    pub client_address: String,
    /// The data directory. If it is lost, the node is rebuilt from ZooKeeper. Do not delete it after
    /// [`WentBackwards`](crate::GroupError::WentBackwards): it is then the only record of what ZooKeeper lost.
    pub data_dir: PathBuf,
    /// The requested ZooKeeper session timeout. A failover does not wait for it.
    pub session_timeout: Duration,
    /// The heartbeat interval.
    pub beat: Duration,
    /// Time without a heartbeat before the leader is suspected. Increases with ZooKeeper latency and heartbeat jitter.
    pub election_timeout: Duration,
    /// The interval of the reads that back up ZooKeeper watches. Increases with the number of groups.
    pub poll: Duration,
    /// Bytes of entries in a segment, unless one entry alone is larger.
    pub segment_bytes: usize,
    /// Maximum WAL segments in flight to ZooKeeper, per group.
    pub segments_in_flight: usize,
    /// Maximum accepted but unapplied proposals, per group. Further ones are rejected as busy.
    pub proposals_in_flight: usize,
    /// Bytes of such proposals. All groups together are also bound by [`log_memory`](crate::NodeBuilder::log_memory).
    pub proposal_bytes_in_flight: usize,
    /// Maximum pending reads, per group. Further ones are rejected as busy.
    pub reads_in_flight: usize,
    /// Bytes of applied entries cached for lagging followers, per group. Older entries are read from disk. An idle group,
    /// or a node that is short of [`log_memory`](crate::NodeBuilder::log_memory), caches less.
    pub log_cache_bytes: u64,
    /// When the local log is synced to disk.
    pub disk_sync: DiskSync,
}

/// Bounds within which a configuration makes sense.
const ELECTION_TIMEOUT_BEATS_MIN: u32 = 3;
const SEGMENT_BYTES: std::ops::RangeInclusive<usize> = 4 * 1024..=512 * 1024;
const SEGMENTS_IN_FLIGHT_MAX: usize = 64;
const STORAGE_BYTES_MAX: u64 = 1 << 40;
const CALLS_MAX: usize = 1 << 20;
const PROPOSAL_BYTES: std::ops::RangeInclusive<usize> = 1 << 20..=4 << 30;

impl NodeConfig {
    /// Returns the default settings with the four required values.
    pub fn new(id: u64, keeper: impl Into<String>, listen: impl Into<String>, data_dir: impl Into<PathBuf>) -> Self {
        Self {
            id,
            keeper: keeper.into(),
            listen: listen.into(),
            advertise: None,
            client_address: String::new(),
            data_dir: data_dir.into(),
            session_timeout: Duration::from_secs(6),
            beat: Duration::from_millis(30),
            election_timeout: Duration::from_millis(150),
            poll: Duration::from_secs(2),
            segment_bytes: 256 * 1024,
            segments_in_flight: 8,
            proposals_in_flight: 8192,
            proposal_bytes_in_flight: 16 * 1024 * 1024,
            reads_in_flight: 8192,
            log_cache_bytes: 8 * 1024 * 1024,
            disk_sync: DiskSync::Background,
        }
    }

    /// Checks every value; returns ZooKeeper's address.
    ///
    /// # Errors
    /// If a value is invalid. The error names the allowed range.
    pub fn check(&self) -> Result<Address, ConfigError> {
        let Self {
            id,
            keeper,
            listen,
            advertise,
            client_address,
            data_dir,
            session_timeout,
            beat,
            election_timeout,
            poll,
            segment_bytes,
            segments_in_flight,
            proposals_in_flight,
            proposal_bytes_in_flight,
            reads_in_flight,
            log_cache_bytes: _,
            disk_sync: _,
        } = self;
        let address = keeper.parse()?;
        require(valid_node_id(*id), "id", id, "1 or above, highest bit clear")?;
        let listen = endpoint::listen("listen", listen)?;
        if let Some(advertise) = advertise {
            let advertise = endpoint::advertised_host("advertise", advertise)?;
            let reachable =
                endpoint::host_of_port_zero(listen).is_none() || endpoint::host_of_port_zero(advertise).is_some();
            require(reachable, "advertise", advertise, "listen has port 0, so advertise needs port 0 too")?;
        } else {
            let remedy = "peers cannot connect to a wildcard address: set advertise";
            require(!endpoint::is_wildcard(listen), "listen", listen, remedy)?;
            endpoint::advertised_host("listen", listen)?;
        }
        require(client_address.len() <= 1024, "client_address", client_address.len(), "at most 1024 bytes")?;
        require(!data_dir.as_os_str().is_empty(), "data_dir", data_dir.display(), "a directory")?;
        require(millis(1000..=600_000, *session_timeout), "session_timeout", debug(session_timeout), "1 s to 10 min")?;
        require(millis(5..=10_000, *beat), "beat", debug(beat), "5 ms to 10 s")?;
        require(
            *election_timeout >= *beat * ELECTION_TIMEOUT_BEATS_MIN && millis(20..=60_000, *election_timeout),
            "election_timeout",
            debug(election_timeout),
            "20 ms to 1 min, and at least three heartbeat intervals",
        )?;
        require(millis(50..=60_000, *poll), "poll", debug(poll), "50 ms to 1 min")?;
        require(SEGMENT_BYTES.contains(segment_bytes), "segment_bytes", segment_bytes, "4 KiB to 512 KiB")?;
        require(
            (1..=SEGMENTS_IN_FLIGHT_MAX).contains(segments_in_flight),
            "segments_in_flight",
            segments_in_flight,
            "1 to 64",
        )?;
        require(
            (1..=CALLS_MAX).contains(proposals_in_flight),
            "proposals_in_flight",
            proposals_in_flight,
            "1 to 1048576",
        )?;
        require(
            PROPOSAL_BYTES.contains(proposal_bytes_in_flight),
            "proposal_bytes_in_flight",
            proposal_bytes_in_flight,
            "1 MiB to 4 GiB",
        )?;
        require((1..=CALLS_MAX).contains(reads_in_flight), "reads_in_flight", reads_in_flight, "1 to 1048576")?;
        Ok(address)
    }

    /// Where peers reach this node.
    pub(crate) fn advertised(&self, bound_port: u16) -> String {
        let address = self.advertise.as_deref().map_or(self.listen_address(), endpoint::clean);
        endpoint::host_of_port_zero(address).map_or_else(|| address.to_owned(), |host| format!("{host}:{bound_port}"))
    }

    /// The address to bind the peer port to.
    pub(crate) fn listen_address(&self) -> &str {
        endpoint::clean(&self.listen)
    }
}

/// Hides the ZooKeeper password.
impl fmt::Debug for NodeConfig {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keeper =
            self.keeper.parse::<Address>().map_or_else(|_| "<invalid>".to_owned(), |address| address.to_string());
        formatter
            .debug_struct("NodeConfig")
            .field("id", &self.id)
            .field("keeper", &keeper)
            .field("listen", &self.listen)
            .field("advertise", &self.advertise)
            .field("client_address", &self.client_address)
            .field("data_dir", &self.data_dir)
            .field("session_timeout", &self.session_timeout)
            .field("beat", &self.beat)
            .field("election_timeout", &self.election_timeout)
            .field("poll", &self.poll)
            .field("segment_bytes", &self.segment_bytes)
            .field("segments_in_flight", &self.segments_in_flight)
            .field("proposals_in_flight", &self.proposals_in_flight)
            .field("proposal_bytes_in_flight", &self.proposal_bytes_in_flight)
            .field("reads_in_flight", &self.reads_in_flight)
            .field("log_cache_bytes", &self.log_cache_bytes)
            .field("disk_sync", &self.disk_sync)
            .finish()
    }
}

pub(super) fn check_storage(options: &bequest_storage::Options) -> Result<(), ConfigError> {
    for (field, bytes) in [
        ("storage.write_buffer_bytes", options.write_buffer_bytes as u64),
        ("storage.write_buffers_bytes_max", options.write_buffers_bytes_max as u64),
        ("storage.log_file_bytes", options.log_file_bytes),
    ] {
        require((1 << 20..=STORAGE_BYTES_MAX).contains(&bytes), field, bytes, "1 MiB to 1 TiB")?;
    }
    for (field, bytes) in [
        ("storage.recent_bytes", options.recent_bytes),
        ("storage.lengths_bytes", options.lengths_bytes),
        ("storage.block_cache_bytes", options.block_cache_bytes),
    ] {
        require(bytes as u64 <= STORAGE_BYTES_MAX, field, bytes, "at most 1 TiB")?;
    }
    require(options.open_files_max >= 20, "storage.open_files_max", options.open_files_max, "at least 20")
}

/// Whether a number may name a node: the highest bit marks witnesses.
pub(crate) fn valid_node_id(id: u64) -> bool {
    NodeId(id) != NodeId(0) && id >> 63 == 0
}

fn require(holds: bool, field: &'static str, value: impl ToString, what: &'static str) -> Result<(), ConfigError> {
    if holds {
        Ok(())
    } else {
        Err(ConfigError::Field { field, value: value.to_string(), what })
    }
}

fn millis(bounds: std::ops::RangeInclusive<u128>, duration: Duration) -> bool {
    bounds.contains(&duration.as_millis())
}

fn debug(duration: &Duration) -> String {
    format!("{duration:?}")
}

#[cfg(test)]
mod tests {
    use bequest_recovery::address::AddressError;

    use super::*;

    fn config() -> NodeConfig {
        NodeConfig::new(1, "zk://localhost:2181/x", "127.0.0.1:7000", "/tmp/x")
    }

    #[test]
    fn the_defaults_make_sense() {
        assert_eq!(config().check().map(|address| address.chroot), Ok("/x".to_owned()));
    }

    #[test]
    fn debug_output_hides_the_password() {
        for keeper in ["zk://ann:secret@h/x", "zk://ann:1/secret@h/x", "http://ann:secret@h"] {
            let shown = format!("{:?}", NodeConfig { keeper: keeper.into(), ..config() });
            assert!(shown.contains("127.0.0.1:7000") && !shown.contains("secret"), "{shown}");
        }
    }

    #[test]
    fn peer_addresses_are_used_without_blanks_and_quotes() {
        let mut config = NodeConfig { listen: " localhost:7000\r".into(), ..config() };
        config.check().expect("valid");
        assert_eq!((config.listen_address(), &*config.advertised(7000)), ("localhost:7000", "localhost:7000"));
        config.advertise = Some("'node-1:7001' # public".into());
        config.check().expect("valid");
        assert_eq!(config.advertised(7000), "node-1:7001");
    }

    #[test]
    fn port_zero_is_advertised_as_the_bound_port() {
        for (listen, advertise, expected) in
            [("127.0.0.1:0", None, "127.0.0.1:9"), ("[::1]:00", None, "[::1]:9"), ("0.0.0.0:0", Some("h:0"), "h:9")]
        {
            let config = NodeConfig { listen: listen.into(), advertise: advertise.map(Into::into), ..config() };
            config.check().expect(listen);
            assert_eq!(config.advertised(9), expected);
        }
    }

    #[test]
    fn a_bad_value_is_named_with_what_it_must_be() {
        type Spoil = fn(&mut NodeConfig);
        let cases: [(&str, Spoil); 14] = [
            ("advertise", |config| config.advertise = Some("0.0.0.0:7000".into())),
            ("id", |config| config.id = 0),
            ("id", |config| config.id = 1 << 63),
            ("listen", |config| config.listen = "7000".into()),
            ("listen", |config| config.listen = "0.0.0.0:7000".into()),
            ("advertise", |config| (config.listen, config.advertise) = ("h:0".into(), Some("h:7000".into()))),
            ("advertise", |config| config.advertise = Some("somewhere".into())),
            ("election_timeout", |config| config.election_timeout = Duration::from_millis(89)),
            ("segment_bytes", |config| config.segment_bytes = 1024 * 1024),
            ("segments_in_flight", |config| config.segments_in_flight = 0),
            ("session_timeout", |config| config.session_timeout = Duration::ZERO),
            ("proposals_in_flight", |config| config.proposals_in_flight = (1 << 20) + 1),
            ("proposal_bytes_in_flight", |config| config.proposal_bytes_in_flight = (1 << 20) - 1),
            ("reads_in_flight", |config| config.reads_in_flight = 0),
        ];
        for (name, spoil) in cases {
            let mut config = config();
            spoil(&mut config);
            let error = config.check().expect_err(name);
            assert!(matches!(&error, ConfigError::Field { field, .. } if *field == name), "{name}: {error}");
        }
        let mut config = config();
        config.keeper = "http://localhost:2181".into();
        assert_eq!(config.check(), Err(ConfigError::Address(AddressError::NoScheme)));
    }
}
