//! The security of a running node: its certificates, tokens and ZooKeeper credentials.

use std::net::SocketAddr;

use anyhow::Result;
use bequest::security::{ClientPort, Credentials, HostName, PeerTls};

use crate::keys::Keys;
use crate::options::Serve;

#[derive(Clone, Debug)]
pub(crate) struct Security {
    pub(crate) peers: Option<PeerTls>,
    pub(crate) clients: ClientPort,
    pub(crate) credentials: Credentials,
    /// The hosts in the node's addresses.
    pub(crate) own_names: Vec<HostName>,
    /// The address of the client port, if strangers can use it.
    pub(crate) exposed_port: Option<SocketAddr>,
}

impl Security {
    /// Loads the files of a node whose client port is `bound`, and accepts at most `connections` clients.
    pub(crate) fn load(options: &Serve, keys: &Keys, bound: SocketAddr, connections: usize) -> Result<Self> {
        let Serve { http, http_advertise, listen, advertise, security, .. } = options;
        let addresses = [http, listen].into_iter().chain(http_advertise).chain(advertise);
        let names = addresses.filter_map(|address| HostName::of_address(address));
        let own_names: Vec<_> = names.chain([bound.ip().into()]).collect();
        let clients = security.load_client_port()?.with_connections_max(connections);
        let clients = keys.secret.iter().fold(clients, |port, secret| port.with_secret(secret, &own_names));
        Ok(Self {
            peers: security.load_peer_tls(options.node)?,
            exposed_port: clients.is_exposed(bound).then_some(bound),
            clients,
            credentials: keys.credentials.clone(),
            own_names,
        })
    }

    /// Returns the address that the node registers for clients. It has a scheme only if they must use TLS.
    pub(crate) fn client_address(&self, host_and_port: String) -> String {
        if self.clients.requires_tls() { format!("https://{host_and_port}") } else { host_and_port }
    }
}
