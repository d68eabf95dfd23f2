//! The group's object store, and its faults.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::Result;
use bequest_harness::{Close, Framing, Proxy, StoreKind, TestStore, free_address};

use super::fault::{Fault, Kind};
use super::network::Cable;

const PORT: u16 = 8333;

/// A store that each node reaches through a proxy of its own, unless it is a directory.
#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) inner: TestStore,
    proxies: Vec<Proxy>,
}

impl Store {
    /// Starts the store in `dir`. With `links`, the proxies are at the near ends of the nodes' cables.
    pub(crate) async fn start(kind: StoreKind, links: bool, dir: &Path) -> Result<Self> {
        let inner = TestStore::start_in(kind, dir).await?;
        let mut proxies = Vec::new();
        if let Some(server) = inner.address() {
            for node in 0..2 {
                let address = if links { SocketAddr::new(Cable::Store(node).near(), PORT) } else { free_address()? };
                proxies.push(Proxy::start_at(address, server, Framing::Raw).await?);
            }
        }
        Ok(Self { inner, proxies })
    }

    /// The variables with which a node reaches the store.
    pub(crate) fn environment(&self, node: usize) -> Vec<(String, String)> {
        self.proxies.get(node).map_or_else(Vec::new, |proxy| self.inner.environment_via(proxy.address()))
    }

    pub(crate) async fn begin(&self, fault: &Fault) -> Result<()> {
        let node = fault.target % 2;
        match fault.kind {
            Kind::StoreKill => self.inner.stop().await?,
            Kind::StorePause => self.inner.pause().await?,
            Kind::StoreReset => self.reset(node),
            Kind::StoreSilence => self.proxies[node].silence(),
            Kind::StoreSwallow => self.proxies[node].swallow_replies(),
            Kind::LinkStore => Cable::Store(node).cut().map_err(anyhow::Error::msg)?,
            other => unreachable!("{other:?} is not a fault of the store"),
        }
        Ok(())
    }

    pub(crate) async fn end(&self, fault: &Fault) -> Result<()> {
        let node = fault.target % 2;
        match fault.kind {
            Kind::StoreKill => self.inner.restart().await?,
            Kind::StorePause => self.inner.resume().await?,
            Kind::StoreReset => {}
            // The delayed requests arrive now, possibly from a leader that has been deposed.
            Kind::StoreSilence => self.proxies[node].resume().await,
            Kind::StoreSwallow => {
                self.reset(node);
                self.proxies[node].resume().await;
            }
            Kind::LinkStore => Cable::Store(node).restore().map_err(anyhow::Error::msg)?,
            other => unreachable!("{other:?} is not a fault of the store"),
        }
        Ok(())
    }

    /// Closes a node's connections to the store by RST.
    pub(crate) fn reset(&self, node: usize) {
        self.proxies[node].cut(Close::Reset);
    }
}
