//! etcd's API. The file is a snapshot of a real etcd, which also restores it for comparison.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use bequest::etcd::proto::{KeyValue, PutRequest, RangeRequest};
use bequest_harness::{Etcd, Node, Process, ProcessBuilder};
use bytes::Bytes;

use super::service::{Records, Service, execute, restore};
use super::steps::Steps;
use crate::load::grpc::{Connection, Grpc};
use crate::load::values::Values;
use crate::load::{Target, parallel};
use crate::run::Run;

const PUTS_IN_FLIGHT: usize = 256;

pub(super) struct EtcdApi<'a> {
    pub(super) run: &'a Run,
}

impl EtcdApi<'_> {
    /// Starts a single member. It uses the data in `dir/etcd-1/data`, if there is any.
    async fn start(&self, dir: &Path) -> Result<Etcd> {
        let quota = format!("--quota-backend-bytes={}", 200_u64 << 30);
        Ok(Etcd::builder(1, dir).program(self.run.common.etcd.clone()).args([quota]).start().await?)
    }

    /// It is beside `--etcd`, or else in `PATH`.
    fn etcdctl(&self) -> ProcessBuilder {
        let program =
            self.run.common.etcd.as_ref().map_or_else(|| "etcdctl".into(), |etcd| etcd.with_file_name("etcdctl"));
        Process::builder(program).env("ETCDCTL_API", "3")
    }
}

impl Service for EtcdApi<'_> {
    const STATE_BYTES: u64 = 2 << 30;

    async fn create_file(&self, records: &Records, file: &Path, timeout: Duration) -> Result<()> {
        let dir = file.with_extension("etcd");
        let etcd = self.start(&dir).await?;
        let version = etcd.version().await?;
        self.run.versions.etcd.get_or_init(|| version);
        let member = &etcd.members()[0];
        let put = |(connection, records): (Connection, Records), number| async move {
            let request = PutRequest { key: key(number), value: records.value(number).into(), ..Default::default() };
            connection.ask(&request).await.map(drop)
        };
        let state = (Connection::open(member.address()).await?, records.clone());
        parallel(&state, 0..records.count, PUTS_IN_FLIGHT, put).await.context("cannot fill etcd")?;
        let save = self.etcdctl().args(["--endpoints", &member.address().to_string(), "snapshot", "save"]).arg(file);
        execute(save, timeout).await?;
        member.process().kill().await?;
        Ok(std::fs::remove_dir_all(dir)?)
    }

    async fn compare(&self, file: &Path, steps: &mut Steps<'_>, timeout: Duration) -> Result<()> {
        let dir = steps.dir.join("restored-etcd");
        let command =
            self.etcdctl().args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(dir.join("etcd-1/data"));
        steps.measure("etcd's snapshot restore", execute(command, timeout)).await?;
        let start = async {
            self.start(&dir).await?.members()[0].process().kill().await?;
            Ok(())
        };
        steps.measure("etcd's start after it", start).await?;
        Ok(std::fs::remove_dir_all(dir)?)
    }

    fn import(&self, node: &Node, file: &Path, store_url: &str) -> ProcessBuilder {
        restore(node, file, 1, store_url)
    }

    fn serve(&self, node: &Node) -> ProcessBuilder {
        node.command()
    }

    fn writer(&self, nodes: &[SocketAddr], values: &Values) -> Arc<impl Target> {
        Grpc::new(nodes, values)
    }

    async fn count(&self, node: SocketAddr, _: &Records) -> Result<u64> {
        count_records(node).await
    }

    async fn read(&self, node: SocketAddr, number: u64) -> Result<Vec<u8>> {
        Ok(read_record(node, number).await?.value.to_vec())
    }
}

pub(super) async fn count_records(node: SocketAddr) -> Result<u64> {
    let request = RangeRequest { key: key(0), range_end: key(u64::MAX), count_only: true, ..Default::default() };
    Ok(Connection::open(node).await?.ask(&request).await?.count.try_into()?)
}

pub(super) async fn read_record(node: SocketAddr, number: u64) -> Result<KeyValue> {
    let response = Connection::open(node).await?.ask(&RangeRequest { key: key(number), ..Default::default() }).await?;
    response.kvs.into_iter().next().with_context(|| format!("record {number} is missing"))
}

pub(super) fn key(number: u64) -> Bytes {
    format!("records/{number:016x}").into()
}
