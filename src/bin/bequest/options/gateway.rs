//! Options of `gateway`.

use std::path::PathBuf;

use clap::{ArgAction, Args};

use super::recipes::{EndpointList, endpoints};
use super::{ClientSecurity, values};

#[derive(Args)]
pub(crate) struct Gateway {
    /// The HTTP addresses of all the group's nodes.
    #[arg(long, value_name = "HOST:PORT,...", value_parser = endpoints, env = "BEQUEST_ENDPOINTS")]
    pub(crate) endpoints: EndpointList,
    /// Address to listen on for clients.
    // A node's BEQUEST_LISTEN is its peer address.
    #[arg(long, value_name = "HOST:PORT", value_parser = values::http_listen, env = "BEQUEST_GATEWAY_LISTEN")]
    #[arg(default_value = "127.0.0.1:2379")]
    pub(crate) listen: String,
    /// The group whose leader gets new connections. Needed only if the nodes run several.
    #[arg(long, value_name = "NAME", value_parser = values::text, env = "BEQUEST_GROUP")]
    pub(crate) group: Option<String>,
    /// For an embedded service with a port of its own: its address on each node, in the order of --endpoints.
    #[arg(long, value_name = "HOST:PORT,...", value_parser = endpoints, env = "BEQUEST_GATEWAY_TARGETS")]
    pub(crate) targets: Option<EndpointList>,
    /// Limit on the clients' connections. Each needs up to 32 KiB of buffers and two file descriptors.
    #[arg(long, value_name = "COUNT", value_parser = connections, env = "BEQUEST_GATEWAY_CONNECTIONS")]
    #[arg(default_value = "10000")]
    pub(crate) connections: u64,
    /// Directory in which the gateway remembers its group. Gateways can share it [default: $STATE_DIRECTORY, or else
    /// $XDG_STATE_HOME/bequest, or else ~/.local/state/bequest]
    #[arg(long, value_name = "DIR", value_parser = super::directory(), env = "BEQUEST_GATEWAY_STATE_DIR")]
    pub(crate) state_dir: Option<PathBuf>,
    /// Listen on a network although the nodes are on loopback, and lack TLS or credentials.
    #[arg(long, value_name = "BOOL", value_parser = values::boolean, env = "BEQUEST_INSECURE")]
    #[arg(action = ArgAction::Set, num_args = 0..=1, default_value = "false", default_missing_value = "true")]
    pub(crate) insecure: bool,
    #[command(flatten)]
    pub(crate) security: ClientSecurity,
}

fn connections(text: &str) -> Result<u64, String> {
    let count = values::count(text)?;
    if !(1..=1_000_000).contains(&count) {
        return Err("expected 1 to 1000000".to_owned());
    }
    Ok(count)
}
