//! A node's settings, their defaults and their validation. [`NodeBuilder`](crate::NodeBuilder) documents each of them.

pub mod endpoint;
mod error;

use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bequest_recovery::address::Address;
use bequest_security::PeerTls;
use bequest_storage::Options;

pub use self::error::ConfigError;
use crate::driver::disk::DiskSync;
use crate::driver::sandbox::Sandbox;
use crate::replica::{Config, ENTRY_MEMORY, NodeId, RateCap};
use crate::security::Credentials;

const ELECTION_TIMEOUT_HEARTBEATS_MIN: u32 = 3;
const SEGMENT_BYTES: RangeInclusive<usize> = 4 * 1024..=512 * 1024;
const SEGMENTS_IN_FLIGHT_MAX: usize = 64;
const STORAGE_BYTES_MAX: u64 = 1 << 40;
const CALLS_MAX: usize = 1 << 20;
const PROPOSAL_BYTES: RangeInclusive<usize> = 1 << 20..=4 << 30;
/// Three heartbeats at the shortest interval.
const FAST_FAILOVER_MIN: Duration = Duration::from_millis(15);
const REPLAY_LIMIT_RANGE: RangeInclusive<u64> = 1 << 20..=1 << 40;
const LOG_MEMORY_RANGE: RangeInclusive<u64> = 16 << 20..=1 << 40;
const HISTORY_BYTES: usize = 4 << 20;
/// Only this many groups have a history by default, so that a node with thousands does not pay for it unasked.
pub(super) const HISTORY_GROUPS: usize = 16;

/// A ZooKeeper address as it was given. Its exact text decides how an earlier release read it.
#[derive(Clone, Default)]
pub(crate) struct RawAddress(pub(crate) String);

/// Hides the password.
impl fmt::Debug for RawAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.parse::<Address>().map_or_else(|_| "<invalid>".to_owned(), |address| address.to_string()).fmt(formatter)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) id: u64,
    pub(crate) zookeeper: RawAddress,
    pub(crate) credentials: Credentials,
    pub(crate) listen: String,
    pub(crate) advertise: Option<String>,
    pub(crate) client_address: String,
    pub(crate) peer_tls: Option<PeerTls>,
    /// The address of the node's client port, if strangers can use that.
    pub(crate) exposed_port: Option<std::net::SocketAddr>,
    pub(crate) data_dir: PathBuf,
    pub(crate) storage: Options,
    pub(crate) disk_sync: DiskSync,
    pub(crate) session_timeout: Duration,
    pub(crate) beat: Duration,
    pub(crate) election_timeout: Duration,
    pub(crate) fast_failover: Option<Duration>,
    pub(crate) poll: Duration,
    pub(crate) is_candidate: bool,
    pub(crate) lead_near_zookeeper: bool,
    pub(crate) spread_leaders: bool,
    pub(crate) compare_digests: bool,
    pub(crate) takeover_bound: Option<Duration>,
    pub(crate) early_snapshots: bool,
    pub(crate) replay_limit: Option<u64>,
    pub(crate) segment_bytes: usize,
    pub(crate) segments_in_flight: usize,
    pub(crate) proposals_in_flight: usize,
    pub(crate) proposal_bytes_in_flight: usize,
    pub(crate) reads_in_flight: usize,
    pub(crate) log_cache_bytes: u64,
    pub(crate) log_memory: Option<u64>,
    pub(crate) rate_cap: RateCap,
    pub(crate) change_history_bytes: Option<usize>,
    pub(crate) sandbox: Option<Arc<dyn Sandbox>>,
}

impl Settings {
    /// Returns the defaults. They are invalid until `zookeeper`, `listen` and `data_dir` are set.
    pub(crate) fn new(id: u64) -> Self {
        let core = Config::new(NodeId(id));
        Self {
            id,
            zookeeper: RawAddress::default(),
            credentials: Credentials::new(),
            listen: String::new(),
            advertise: None,
            client_address: String::new(),
            peer_tls: None,
            exposed_port: None,
            data_dir: PathBuf::new(),
            storage: Options::default(),
            disk_sync: DiskSync::Background,
            session_timeout: Duration::from_secs(6),
            beat: core.beat,
            election_timeout: core.election_timeout,
            fast_failover: None,
            poll: core.poll,
            is_candidate: true,
            lead_near_zookeeper: false,
            spread_leaders: false,
            compare_digests: true,
            takeover_bound: None,
            early_snapshots: true,
            replay_limit: None,
            segment_bytes: core.segment_bytes,
            segments_in_flight: core.segments_in_flight,
            proposals_in_flight: core.proposals_in_flight,
            proposal_bytes_in_flight: core.proposal_bytes_in_flight,
            reads_in_flight: core.reads_in_flight,
            log_cache_bytes: core.log_cache_bytes,
            log_memory: None,
            rate_cap: RateCap::default(),
            change_history_bytes: None,
            sandbox: None,
        }
    }

    /// Checks every value, and returns ZooKeeper's address.
    pub(crate) fn check(&self) -> Result<Address, ConfigError> {
        let address = self.zookeeper.0.parse()?;
        require(NodeId(self.id).is_valid(), "id", self.id, "1 or above, highest bit clear")?;
        self.check_endpoints()?;
        require(!self.data_dir.as_os_str().is_empty(), "data_dir", self.data_dir.display(), "a directory")?;
        self.check_timers()?;
        self.check_sizes()?;
        let remedy = "a node has one placement policy: turn off this or lead_near_zookeeper";
        require(!(self.spread_leaders && self.lead_near_zookeeper), "spread_leaders", true, remedy)?;
        check_rate_cap(self.rate_cap)?;
        check_storage(&self.storage)?;
        if let Some(node) = self.peer_tls.as_ref().map(PeerTls::node) {
            let value = format!("the certificate of node {node}");
            require(node == self.id, "peer_tls", value, "it must be loaded for this node's id")?;
        }
        Ok(address)
    }

    fn check_endpoints(&self) -> Result<(), ConfigError> {
        let Self { listen, advertise, client_address, .. } = self;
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
        require(client_address.len() <= 1024, "client_address", client_address.len(), "at most 1024 bytes")
    }

    fn check_timers(&self) -> Result<(), ConfigError> {
        let Self { session_timeout, beat, election_timeout, poll, .. } = self;
        require(millis(1000..=600_000, *session_timeout), "session_timeout", debug(session_timeout), "1 s to 10 min")?;
        require(millis(5..=10_000, *beat), "beat", debug(beat), "5 ms to 10 s")?;
        require(
            *election_timeout >= *beat * ELECTION_TIMEOUT_HEARTBEATS_MIN && millis(20..=60_000, *election_timeout),
            "election_timeout",
            debug(election_timeout),
            "20 ms to 1 min, and at least three heartbeat intervals",
        )?;
        require(millis(50..=60_000, *poll), "poll", debug(poll), "50 ms to 1 min")?;
        if let Some(bound) = &self.takeover_bound {
            require(millis(1000..=3_600_000, *bound), "takeover_bound", debug(bound), "1 s to 1 h")?;
        }
        let Some(timeout) = self.fast_failover else { return Ok(()) };
        let value = format!("{timeout:?} (the election timeout is {election_timeout:?})");
        let what = "at least 15 ms, and less than the election timeout";
        require((FAST_FAILOVER_MIN..*election_timeout).contains(&timeout), "fast_failover", value, what)
    }

    fn check_sizes(&self) -> Result<(), ConfigError> {
        for (field, value, range, what) in [
            ("segment_bytes", self.segment_bytes, SEGMENT_BYTES, "4 KiB to 512 KiB"),
            ("segments_in_flight", self.segments_in_flight, 1..=SEGMENTS_IN_FLIGHT_MAX, "1 to 64"),
            ("proposals_in_flight", self.proposals_in_flight, 1..=CALLS_MAX, "1 to 1048576"),
            ("proposal_bytes_in_flight", self.proposal_bytes_in_flight, PROPOSAL_BYTES, "1 MiB to 4 GiB"),
            ("reads_in_flight", self.reads_in_flight, 1..=CALLS_MAX, "1 to 1048576"),
        ] {
            require(range.contains(&value), field, value, what)?;
        }
        if let Some(bytes) = self.replay_limit {
            require(REPLAY_LIMIT_RANGE.contains(&bytes), "replay_limit", bytes, "1 MiB to 1 TiB, or off")?;
        }
        let Some(bytes) = self.log_memory else { return Ok(()) };
        require(LOG_MEMORY_RANGE.contains(&bytes), "log_memory", bytes, "16 MiB to 1 TiB")
    }

    /// Returns the hosts in the node's peer and client addresses.
    #[cfg(feature = "http")]
    pub(crate) fn own_names(&self) -> Vec<crate::security::HostName> {
        let addresses = [&self.advertised(0), &self.client_address];
        addresses.into_iter().filter_map(|address| crate::security::HostName::of_address(address)).collect()
    }

    /// Where peers reach this node.
    pub(super) fn advertised(&self, bound_port: u16) -> String {
        let address = self.advertise.as_deref().map_or(self.listen_address(), endpoint::clean);
        endpoint::host_of_port_zero(address).map_or_else(|| address.to_owned(), |host| format!("{host}:{bound_port}"))
    }

    /// The address to bind the peer port to.
    pub(super) fn listen_address(&self) -> &str {
        endpoint::clean(&self.listen)
    }

    pub(super) fn change_history(&self, has_default: bool) -> usize {
        self.change_history_bytes.unwrap_or(if has_default { HISTORY_BYTES } else { 0 })
    }

    /// Returns the budget for log entries in memory. The default is large enough for one group to reach its own limits.
    pub(super) fn log_memory(&self) -> u64 {
        let proposals = self.proposal_bytes_in_flight as u64 + self.proposals_in_flight as u64 * ENTRY_MEMORY;
        let one_group = proposals.saturating_add(self.log_cache_bytes).saturating_mul(4);
        self.log_memory.unwrap_or(Config::LOG_MEMORY.max(one_group).max(self.log_cache_bytes.saturating_mul(8)))
    }
}

/// Rejects rates so low that the requests that cannot wait could exceed the cap.
pub(crate) fn check_rate_cap(cap: RateCap) -> Result<(), ConfigError> {
    for (field, rate, min, what) in [
        ("zk_bytes_per_second", cap.bytes_per_second, 16 << 10, "at least 16 KiB, or unset for no cap"),
        ("zk_transactions_per_second", cap.transactions_per_second, 10, "at least 10, or unset for no cap"),
    ] {
        if let Some(rate) = rate {
            require(rate >= min, field, rate, what)?;
        }
    }
    Ok(())
}

fn check_storage(options: &Options) -> Result<(), ConfigError> {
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

fn require(holds: bool, field: &'static str, value: impl ToString, what: &'static str) -> Result<(), ConfigError> {
    if holds { Ok(()) } else { Err(ConfigError::Field { field, value: value.to_string(), what }) }
}

fn millis(bounds: RangeInclusive<u128>, duration: Duration) -> bool {
    bounds.contains(&duration.as_millis())
}

fn debug(duration: &Duration) -> String {
    format!("{duration:?}")
}

#[cfg(test)]
mod tests {
    use bequest_recovery::address::AddressError;

    use super::*;

    fn config() -> Settings {
        let zookeeper = RawAddress("zk://localhost:2181/x".into());
        Settings { zookeeper, listen: "127.0.0.1:7000".into(), data_dir: "/tmp/x".into(), ..Settings::new(1) }
    }

    #[test]
    fn the_defaults_make_sense() {
        assert_eq!(config().check().map(|address| address.chroot), Ok("/x".to_owned()));
    }

    #[test]
    fn two_placement_policies_are_refused() {
        let both = Settings { spread_leaders: true, lead_near_zookeeper: true, ..config() };
        let error = both.check().expect_err("they would undo each other").to_string();
        assert!(error.contains("spread_leaders") && error.contains("lead_near_zookeeper"), "{error}");
    }

    #[test]
    fn debug_output_hides_the_password() {
        for zookeeper in ["zk://ann:hunter2@h/x", "zk://ann:1/hunter2@h/x", "http://ann:hunter2@h"] {
            let shown = format!("{:?}", Settings { zookeeper: RawAddress(zookeeper.into()), ..config() });
            assert!(shown.contains("127.0.0.1:7000") && !shown.contains("hunter2"), "{shown}");
        }
    }

    #[test]
    fn peer_addresses_are_used_without_blanks_and_quotes() {
        let mut config = Settings { listen: " localhost:7000\r".into(), ..config() };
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
            let config = Settings { listen: listen.into(), advertise: advertise.map(Into::into), ..config() };
            config.check().expect(listen);
            assert_eq!(config.advertised(9), expected);
        }
    }

    #[test]
    fn a_bad_value_is_named_with_what_it_must_be() {
        type Spoil = fn(&mut Settings);
        let cases: [(&str, Spoil); 14] = [
            ("advertise", |config| config.advertise = Some("0.0.0.0:7000".into())),
            ("id", |config| config.id = 0),
            ("id", |config| config.id = 1 << 63),
            ("listen", |config| config.listen = "7000".into()),
            ("listen", |config| config.listen = "0.0.0.0:7000".into()),
            ("advertise", |config| {
                config.listen = "h:0".into();
                config.advertise = Some("h:7000".into());
            }),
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
        config.zookeeper = RawAddress("http://localhost:2181".into());
        assert_eq!(config.check(), Err(ConfigError::Address(AddressError::NoScheme)));
    }
}
