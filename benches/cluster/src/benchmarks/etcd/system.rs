//! A cluster behind etcd's API, through the library's client, which also has watches.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bequest::etcd::client::Client;

use crate::load::grpc::Server;
use crate::load::values::{SMALL_BYTES, Values};
use crate::load::{self, Case, Kind, Measured, Target, Timing, grpc};
use crate::machine::resident_mib;

/// Long enough that the client never sends a slow request twice.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Lets background work end before the other system's turn.
const REST: Duration = Duration::from_millis(200);

pub(super) struct System {
    pub(super) leader: Server,
    pids: Vec<u32>,
    clients: Vec<Client>,
    pub(super) values: Values,
}

impl System {
    /// Connects to the leader among these servers and processes.
    pub(super) async fn connect(nodes: Vec<(Server, u32)>, connections: usize, values: &Values) -> Result<Arc<Self>> {
        let (servers, pids): (Vec<_>, _) = nodes.into_iter().unzip();
        let leader = servers[grpc::leader(&servers).await?].clone();
        let clients = (0..connections).map(|_| client_of(&leader)).collect::<Result<_>>()?;
        Ok(Arc::new(Self { leader, pids, clients, values: values.clone() }))
    }

    /// Measures one load. After puts it compacts, so that every measurement starts without history.
    pub(super) async fn measure(self: &Arc<Self>, kind: Kind, in_flight: usize, timing: Timing) -> Result<Measured> {
        let measured = load::measure(self, Case { kind, bytes: SMALL_BYTES, in_flight, writers: 0 }, timing).await?;
        if kind == Kind::Append {
            grpc::compact(self.leader.clone(), true).await?;
            tokio::time::sleep(REST).await;
        }
        Ok(measured)
    }

    pub(super) fn client(&self, route: usize) -> &Client {
        &self.clients[route % self.clients.len()]
    }

    pub(super) fn largest_node_mib(&self) -> u64 {
        self.pids.iter().copied().map(resident_mib).max().unwrap_or(0)
    }
}

fn client_of(Server { address, credentials }: &Server) -> Result<Client> {
    let mut builder = Client::builder();
    if let Some(token) = credentials.current_token() {
        builder = builder.token(token);
    }
    let credentials = credentials.clone();
    let builder = builder.connector(move |address| {
        let credentials = credentials.clone();
        async move { credentials.connect(&address, b"h2").await }
    });
    Ok(builder.build([address.to_string()])?.with_timeouts(CALL_TIMEOUT, CALL_TIMEOUT))
}

impl Target for System {
    async fn write(&self, route: usize, number: u64, bytes: usize) -> Result<()> {
        Ok(self.client(route).call(grpc::put(&self.values, number, bytes)).await.map(drop)?)
    }

    async fn read(&self, route: usize, number: u64) -> Result<()> {
        grpc::check_range(&self.client(route).call(grpc::range(number)).await?)
    }
}
