//! The faults in which every node of a system dies. They may also end without service, or with lost keys.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use bequest::etcd::proto::{PutRequest, RangeRequest};
use bequest_harness::Etcd;
use bequest_harness::client::Client;
use tokio::time::{sleep, timeout};

use super::Fault;
use super::clients::Clients;
use super::results::{MARKERS, Outage};
use crate::deployment::etcd_addresses;
use crate::deployment::nodes::Nodes;
use crate::load::grpc::{self, Connection};
use crate::wait::{SETTLE_TIMEOUT, poll};

/// How long the survivors of the first death commit.
const ALONE: Duration = Duration::from_millis(500);
/// Five of etcd's default election timeouts.
const NO_SERVICE_AFTER: Duration = Duration::from_secs(5);
const MARKER_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn describe() -> String {
    format!(
        "no service: a member that returns alone acknowledges no write in {NO_SERVICE_AFTER:?}; \
         lost keys: of {MARKERS} that were acknowledged just before the last node died"
    )
}

pub(super) async fn bequest(fault: Fault, nodes: &mut Nodes, clients: Clients) -> Result<Outage> {
    let first = nodes.leader().await?;
    if fault == Fault::Alone {
        nodes.cluster.nodes[first].kill().await?;
        nodes.wait_until_led().await?;
        sleep(ALONE).await;
    }
    let markers =
        Markers::write(Api::Http(nodes.client(MARKER_TIMEOUT).into()), nodes.cluster.addresses().to_vec()).await?;
    let strike = async {
        match fault {
            Fault::Disks => nodes.destroy().await?,
            _ => nodes.cluster.kill().await?,
        }
        match fault {
            Fault::Alone => Ok(nodes.cluster.nodes[first].start()?),
            _ => Ok(nodes.cluster.start()?),
        }
    };
    let outage = clients.observe(strike).await?;
    let lost_keys = markers.count_lost().await?;
    ensure!(lost_keys == 0, "acknowledged writes are lost: {lost_keys} of {MARKERS}");
    if fault == Fault::Alone {
        nodes.cluster.nodes[1 - first].start()?;
    }
    Ok(Outage { lost_keys: Some(lost_keys), ..outage })
}

pub(super) async fn etcd(fault: Fault, etcd: &mut Etcd, clients: Clients) -> Result<Outage> {
    let members = etcd_addresses(etcd);
    let first = grpc::leader(&members).await?;
    if fault == Fault::Alone {
        etcd.members()[first].process().kill().await?;
    }
    let markers = Markers::write(Api::Grpc, members.clone()).await?;
    let (returning, absent): (Vec<_>, Vec<_>) =
        (0..members.len()).partition(|member| fault != Fault::Alone || *member == first);
    let strike = async {
        etcd.members().iter().try_for_each(|member| member.process().kill_now())?;
        for member in returning {
            if fault == Fault::Disks {
                etcd.wipe(member).await?;
            }
            etcd.launch(member).await?;
        }
        Ok(())
    };
    let limit = if absent.is_empty() { SETTLE_TIMEOUT } else { NO_SERVICE_AFTER };
    let outage = timeout(limit, clients.observe(strike)).await.unwrap_or_else(|_| Ok(Outage::without_service()))?;
    for member in absent {
        etcd.launch(member).await?;
    }
    grpc::leader(&members).await?;
    Ok(Outage { lost_keys: Some(markers.count_lost().await?), ..outage })
}

enum Api {
    Http(Box<Client>),
    Grpc,
}

/// Acknowledged keys, whose value no earlier round has used.
struct Markers {
    api: Api,
    servers: Vec<SocketAddr>,
    value: String,
}

impl Markers {
    async fn write(api: Api, servers: Vec<SocketAddr>) -> Result<Self> {
        let markers = Self { api, servers, value: rand::random::<u64>().to_string() };
        for key in keys() {
            markers.on_any_server("a write", async |server| markers.put(server, &key).await).await?;
        }
        Ok(markers)
    }

    async fn count_lost(&self) -> Result<usize> {
        let mut lost = 0;
        for key in keys() {
            let is_kept = self.on_any_server("a read", async |server| self.is_kept(server, &key).await).await?;
            lost += usize::from(!is_kept);
        }
        Ok(lost)
    }

    async fn on_any_server<T>(&self, what: &str, call: impl AsyncFn(SocketAddr) -> Result<T>) -> Result<T> {
        let attempt = async || {
            for server in &self.servers {
                if let Ok(answer) = call(*server).await {
                    return Ok(Some(answer));
                }
            }
            Ok(None)
        };
        poll(what, SETTLE_TIMEOUT, attempt).await
    }

    async fn put(&self, server: SocketAddr, key: &str) -> Result<()> {
        let value = self.value.clone();
        match &self.api {
            Api::Http(client) => _ = client.put(server, key, value).await?,
            Api::Grpc => {
                let request = PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() };
                Connection::open(server).await?.ask_within(request, MARKER_TIMEOUT).await?;
            }
        }
        Ok(())
    }

    async fn is_kept(&self, server: SocketAddr, key: &str) -> Result<bool> {
        match &self.api {
            Api::Http(client) => Ok(client.get(server, key).await?.is_some_and(|value| value == self.value)),
            Api::Grpc => {
                let request = RangeRequest { key: key.to_owned().into(), ..Default::default() };
                let response = Connection::open(server).await?.ask_within(request, MARKER_TIMEOUT).await?;
                Ok(response.kvs.first().is_some_and(|pair| pair.value == self.value))
            }
        }
    }
}

fn keys() -> impl Iterator<Item = String> {
    (0..MARKERS).map(|number| format!("marker-{number}"))
}
