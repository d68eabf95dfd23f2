//! One node's replica of a group with etcd's API.

use std::net::Ipv4Addr;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use axum::Router;
use bequest_etcd::{Server, ServerConfig};
use tokio::net::TcpListener;

use super::backend::GroupBackend;
use super::group::API;
use super::machine::EtcdMachine;
use crate::driver::requester::Requester;
use crate::port::PortServer;
use crate::security::{ClientPort, HostName, Secret, Tokens, with_login};
use crate::{Group, JoinContext, JoinError, Node, ReplicaRole};

/// Time to send the responses that are in flight when the group has stopped.
const RESPONSES_TIMEOUT: Duration = Duration::from_millis(500);

/// Serves etcd's API from one node's replica. It works on the leader and on followers. Clones share the replica.
///
/// When the node shuts down or the group stops, open streams end and further calls fail with `Unavailable`.
#[derive(Clone)]
pub struct Etcd {
    group: Group,
    server: Server,
    router: Router,
    zookeeper: Requester,
    secret: Option<Secret>,
    own_names: Vec<HostName>,
}

impl std::fmt::Debug for Etcd {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Etcd").field("group", &self.group.name()).finish_non_exhaustive()
    }
}

impl Etcd {
    /// Joins a group made with [`group_builder`](super::group_builder). Its store is in the node's data directory.
    ///
    /// The member list reports each node's [`client_address`](crate::NodeBuilder::client_address), and some clients
    /// connect to it. The server runs on the caller's Tokio runtime, which needs I/O and timers.
    ///
    /// # Errors
    /// As for [`Node::join`]. [`JoinError::OtherApi`] if the group was not created for this API, and
    /// [`JoinError::Thread`] outside a runtime.
    pub async fn join(node: &Node, name: &str) -> Result<Self, JoinError> {
        let tokens = node.parts.settings.credentials.secret.iter().map(Tokens::from_secret);
        let port = tokens.fold(ClientPort::default(), ClientPort::with_tokens);
        Self::join_with(node, name, with_login(ServerConfig::default(), &port)).await
    }

    /// Like [`join`](Self::join), with other limits for this node's server.
    ///
    /// # Errors
    /// As for [`join`](Self::join).
    pub async fn join_with(node: &Node, name: &str, config: ServerConfig) -> Result<Self, JoinError> {
        if let Err(error) = tokio::runtime::Handle::try_current() {
            return Err(JoinError::Thread { message: format!("etcd's server runs on the caller's runtime: {error}") });
        }
        let (sender, opened) = mpsc::channel();
        let open = move |context: &JoinContext| {
            let mut machine = EtcdMachine::open(context.dir(), context.initial_state_limit())?;
            // Fails only if the join was cancelled.
            let _ = sender.send((machine.reader_for_server(), context.uuid()));
            Ok(machine)
        };
        let group = node.join_api(name, API, open).await?;
        let (reader, uuid) = opened.try_recv().expect("a successful join has opened the store");
        let backend = GroupBackend::new(&group, uuid, node.id(), config.timeout());
        let server = Server::new(Arc::new(backend), reader, config);
        let etcd = Self {
            group,
            router: server.router(),
            server,
            zookeeper: node.parts.requester.clone(),
            secret: node.parts.settings.credentials.secret.clone(),
            own_names: node.parts.settings.own_names(),
        };
        let watcher = etcd.clone();
        tokio::spawn(async move {
            watcher.stopped().await;
            watcher.server.shutdown();
        });
        Ok(etcd)
    }

    /// The replica, for its status and its election. Do not propose to it: a foreign command stops every replica.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// The server, for its counters.
    pub fn server(&self) -> &Server {
        &self.server
    }

    /// Returns the gRPC services and the JSON gateway, to merge with your own routes and layers.
    ///
    /// Serve it with HTTP/2 and HTTP/1.1, without a limit on streams and without an idle timeout. Give each
    /// connection its own `etcd::Connection`, or one slow client can use up the limit on unread responses.
    pub fn router(&self) -> Router {
        self.router.clone()
    }

    /// Serves gRPC and the JSON gateway, until the node or the group stops.
    ///
    /// The port has TLS and tokens if the node has a [secret](crate::security::Credentials::secret). Without them, and
    /// beyond loopback, it serves only health checks in a [closed](crate::security::ClusterAccess::Closed) cluster.
    ///
    /// gRPC clients can connect once this replica has caught up with a leader. Connections are limited to the process's
    /// file descriptors, less an eighth of them or at least 640. Dropping the future closes all connections.
    pub async fn serve(&self, listener: TcpListener) {
        self.serve_with(listener, ClientPort::default()).await;
    }

    /// Like [`serve`](Self::serve), with the TLS and authentication that `port` has.
    ///
    /// For clients that send their token as a password, join with [`with_login`]. With TLS,
    /// start the node's [`client_address`](crate::NodeBuilder::client_address) with `https://`.
    pub async fn serve_with(&self, listener: TcpListener, port: ClientPort) {
        // An unknown address counts as a wildcard.
        let address = listener.local_addr().unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into());
        let own_names = [&self.own_names[..], &[address.ip().into()]].concat();
        let security = self.secret.iter().fold(port, |port, secret| port.with_secret(secret, &own_names));
        let port = PortServer::new(security, own_names);
        let gate = port.close_if_exposed(address);
        let lifecycle = async {
            // This also completes when the group stops.
            self.server.ready().await;
            port.set_ready();
            self.stopped().await;
            port.drain(None, RESPONSES_TIMEOUT).await;
        };
        let follow_access = async {
            match gate {
                Some(gate) => gate.follow(&self.zookeeper).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = port.clone().serve(listener, self.router()) => {}
            () = lifecycle => {}
            never = follow_access => match never {},
        }
    }

    async fn stopped(&self) {
        self.group.client().wait_for_status(|status| status.role == ReplicaRole::Stopped).await;
    }
}
