//! Clients without failover logic: each has one connection through HAProxy, and a request timeout.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bequest::security::ClientCredentials;
use bequest_harness::Process;
use clap::Args;

use super::grpc::Grpc;
use super::values::Values;
use super::writers::{Window, Writers};
use super::Target;
use crate::deployment::haproxy;
use crate::options::seconds;
use crate::report::Report;
use crate::run::Run;

/// HAProxy assigns connections in turn, so every server gets a client even if one of them reconnects.
const CLIENTS_PER_SERVER: usize = 2;
const CHECK_INTERVAL: Duration = Duration::from_millis(40);
/// The name of the downtime that these clients see.
pub(crate) const MEASURE: &str = "behind HAProxy";

#[derive(Debug, Args)]
#[group(id = "balanced")]
pub(crate) struct Options {
    /// Leaves out the second figure of each fault: the downtime of clients behind HAProxy.
    #[arg(long)]
    no_haproxy: bool,
    /// The request timeout of the clients behind HAProxy, after which they reconnect.
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = seconds)]
    client_timeout: Duration,
}

impl Options {
    /// Describes the measurement, or reports why it is skipped. The clients write for at least `rest` before a fault.
    pub(crate) fn balancer(&self, run: &Run, rest: Duration, report: &mut Report) -> Option<Balancer> {
        if self.no_haproxy {
            return None;
        }
        let Some(program) = haproxy::program() else {
            report.skip(&format!("the downtime {MEASURE}"), "HAProxy is missing; run `apt-get install haproxy`");
            return None;
        };
        report.about(format!(
            "{MEASURE}: the downtime of the worst-off client; each has one connection through HAProxy with \
             checks every 40 ms, and replaces it if it is closed or a write takes {:?}",
            self.client_timeout
        ));
        report.about(
            "etcd does not resend a write that it forwarded to a lost leader, so --client-timeout may be its figure",
        );
        Some(Balancer { program, dir: run.dir.clone(), rest, client_timeout: self.client_timeout })
    }
}

/// Starts a new HAProxy for each fault, so that all servers begin as healthy and with equal shares of the clients.
#[derive(Debug)]
pub(crate) struct Balancer {
    program: PathBuf,
    dir: PathBuf,
    rest: Duration,
    client_timeout: Duration,
}

impl Balancer {
    /// Starts clients of etcd's API.
    pub(crate) async fn grpc(
        &self,
        servers: &[SocketAddr],
        values: &Values,
        recovery_timeout: Duration,
    ) -> Result<Balanced> {
        let values = values.clone();
        self.start(
            servers,
            &ClientCredentials::default(),
            move |address| Grpc::new(&[address], &values),
            recovery_timeout,
        )
        .await
    }

    /// Returns when the clients are ready for a fault. `connect` makes a client of one address.
    pub(crate) async fn start<T: Target>(
        &self,
        servers: &[SocketAddr],
        credentials: &ClientCredentials,
        connect: impl Fn(SocketAddr) -> Arc<T> + Clone + Send + 'static,
        recovery_timeout: Duration,
    ) -> Result<Balanced> {
        let (haproxy, address) = haproxy::start(&self.program, servers, credentials, &self.dir).await?;
        let mut clients = Vec::new();
        for connect in std::iter::repeat_n(connect, servers.len() * CLIENTS_PER_SERVER) {
            let client = Writers::sequential(move || connect(address), self.client_timeout, recovery_timeout);
            client.run_for(Duration::ZERO).await?;
            clients.push(client);
        }
        // Faults must meet every phase of the health checks.
        tokio::time::sleep(self.rest + CHECK_INTERVAL.mul_f64(rand::random())).await;
        Ok(Balanced { clients, _haproxy: haproxy })
    }
}

/// Running clients, and their HAProxy.
pub(crate) struct Balanced {
    clients: Vec<Writers>,
    _haproxy: Process,
}

impl Balanced {
    /// Waits until every client has recovered, and for `watch` longer. Returns the longest downtime of any one client,
    /// because the writes of those on a healthy server would hide it.
    pub(crate) async fn downtime(&self, mut window: Window, watch: Duration) -> Result<f64> {
        for client in &self.clients {
            window.extend(client, watch).await?;
        }
        let mut longest = 0.0;
        for client in &self.clients {
            longest = client.downtime(window).await?.max(longest);
        }
        Ok(longest)
    }
}
