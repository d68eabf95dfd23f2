//! The security of a running node: its certificates, tokens and ZooKeeper credentials.

use anyhow::Result;
use bequest::security::{ClientPort, PeerTls, ZooKeeperSecurity};

use crate::options::Serve;

#[derive(Clone, Debug)]
pub(crate) struct Security {
    pub(crate) peers: Option<PeerTls>,
    pub(crate) clients: ClientPort,
    pub(crate) zookeeper: ZooKeeperSecurity,
}

impl Security {
    /// Loads the files of a node that accepts at most `connections` clients.
    pub(crate) fn load(options: &Serve, connections: usize) -> Result<Self> {
        let clients = options.security.load_client_port()?.with_connections_max(connections);
        // The program registers its settings as the default, which applies to any server.
        let zookeeper = ZooKeeperSecurity::of(&[]);
        Ok(Self { peers: options.security.load_peer_tls(options.node)?, clients, zookeeper })
    }

    /// Returns the address that the node registers for clients. It has a scheme only with TLS.
    pub(crate) fn client_address(&self, host_and_port: String) -> String {
        match self.clients.tls() {
            Some(_) => format!("https://{host_and_port}"),
            None => host_and_port,
        }
    }
}
