//! Lets a ZooKeeper client without TLS reach a closed server.

use std::io;
use std::net::SocketAddr;

use bequest_security::ClientCredentials;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

use crate::server::connect;
use crate::{Error, ZooKeeperServer, free_address};

const BUFFER_BYTES: usize = 64 * 1024;

/// A plaintext port on loopback that leads to a server, like the relay inside a node. Dropping it closes all connections.
#[derive(Debug)]
pub struct Tunnel {
    address: SocketAddr,
    acceptor: Option<JoinHandle<()>>,
}

impl Tunnel {
    /// Opens a tunnel to `server`. One that is not closed needs none, so clients then get its own address.
    ///
    /// # Errors
    /// [`Error::Bind`] or [`Error::NoFreePort`].
    pub async fn to(server: &ZooKeeperServer) -> Result<Self, Error> {
        if !server.credentials().is_tls() {
            return Ok(Self { address: server.address(), acceptor: None });
        }
        let address = free_address()?;
        let listener = TcpListener::bind(address).await.map_err(|source| Error::Bind { address, source })?;
        let acceptor = tokio::spawn(accept(listener, server.address(), server.credentials().clone()));
        Ok(Self { address, acceptor: Some(acceptor) })
    }

    /// Where clients connect.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        if let Some(acceptor) = &self.acceptor {
            acceptor.abort();
        }
    }
}

async fn accept(listener: TcpListener, server: SocketAddr, credentials: ClientCredentials) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => if let Ok((client, _)) = accepted {
                connections.spawn(forward(client, server, credentials.clone()));
            },
            // The client sees any error as a closed connection.
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn forward(mut client: TcpStream, server: SocketAddr, credentials: ClientCredentials) -> io::Result<()> {
    client.set_nodelay(true)?;
    let mut server = connect(server, &credentials).await?;
    tokio::io::copy_bidirectional_with_sizes(&mut client, &mut server, BUFFER_BYTES, BUFFER_BYTES).await?;
    Ok(())
}
