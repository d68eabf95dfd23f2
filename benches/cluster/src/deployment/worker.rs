//! A child process that embeds a [`node`], and generates load there on request.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use bequest::Limits;
use bequest_harness::Process;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::load::{Case, Measured, Timing};
use crate::node::{self, Order, Response};

/// Joining thousands of groups is slow.
const START_TIMEOUT: Duration = Duration::from_secs(3600);

pub(crate) struct Worker {
    pub(crate) process: Process,
    control: BufReader<TcpStream>,
}

impl Worker {
    /// Creates the groups, and starts the second node once the first leads them all.
    pub(crate) async fn start_pair([first, second]: [node::Options; 2], limits: Limits) -> Result<[Self; 2]> {
        node::init_groups(first.address()?, first.group_names(), limits).await?;
        let mut leader = Self::start(first).await?;
        leader.order(Order::Lead).await?;
        Ok([leader, Self::start(second).await?])
    }

    /// Returns once the node has joined its groups.
    pub(crate) async fn start(options: node::Options) -> Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
        let options = node::Options { control: Some(listener.local_addr()?), ..options };
        let program = std::env::current_exe().context("cannot find this program")?;
        let builder = Process::builder(program).name(format!("node {}", options.id));
        let builder = builder.arg(if options.id == 1 { "lead" } else { "follow" }).args(options.arguments());
        let process = builder.log(options.disk.with_extension("log")).spawn()?;
        let connection = tokio::select! {
            connection = tokio::time::timeout(START_TIMEOUT, listener.accept()) => connection,
            status = process.wait() => bail!("a node exited, {status}; the end of its log:\n{}", process.log_tail()),
        };
        let (connection, _) = connection.map_err(|_| process.not_ready("it to join its groups", START_TIMEOUT))??;
        connection.set_nodelay(true)?;
        Ok(Self { process, control: BufReader::new(connection) })
    }

    pub(crate) async fn order(&mut self, order: Order) -> Result<()> {
        self.ask(order).await
    }

    pub(crate) async fn measure(&mut self, case: Case, timing: Timing) -> Result<Measured> {
        self.ask(Order::Measure(case, timing)).await
    }

    /// Sends an order, and waits for its result.
    pub(crate) async fn ask<T: DeserializeOwned>(&mut self, order: Order) -> Result<T> {
        self.control.write_all(format!("{}\n", json!(order)).as_bytes()).await?;
        let mut line = String::new();
        if self.control.read_line(&mut line).await? == 0 {
            self.process.check_running()?;
            bail!("a node closed its control connection; the end of its log:\n{}", self.process.log_tail());
        }
        Ok(serde_json::from_value(serde_json::from_str::<Response>(&line)?.map_err(anyhow::Error::msg)?)?)
    }
}
