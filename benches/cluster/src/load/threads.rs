//! Passes bare transactions through the threads that any replicated log has: from the caller to the session's thread,
//! then to a state machine's thread, and back. Latency beyond this baseline is bequest's own.

use std::sync::mpsc;

use anyhow::{Context, Result};
use bytes::Bytes;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use super::bare::{connect, transact};

type Caller = oneshot::Sender<Result<()>>;

/// Dropping it ends both threads.
#[derive(Debug)]
pub(super) struct Threads(UnboundedSender<(Option<(String, Bytes)>, Caller)>);

impl Threads {
    pub(super) async fn start(server: &str) -> Result<Self> {
        let (sender, mut requests) = unbounded_channel();
        let (machine, results) = mpsc::channel::<(Result<()>, Caller)>();
        let respond = move || results.into_iter().for_each(|(result, caller)| drop(caller.send(result)));
        std::thread::Builder::new().name("machine".to_owned()).spawn(respond)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let server = server.to_owned();
        let serve = async move {
            let client = connect(&server).await?;
            while let Some((create, caller)) = requests.recv().await {
                let (client, machine) = (client.clone(), machine.clone());
                tokio::spawn(async move { drop(machine.send((transact(&client, create).await, caller))) });
            }
            anyhow::Ok(())
        };
        let thread = std::thread::Builder::new().name("core".to_owned());
        thread.spawn(move || runtime.block_on(serve).inspect_err(|error| eprintln!("bench: {error:#}")))?;
        let threads = Self(sender);
        threads.transact(None).await?;
        Ok(threads)
    }

    pub(super) async fn transact(&self, create: Option<(String, Bytes)>) -> Result<()> {
        let (caller, result) = oneshot::channel();
        // A failed send drops the caller, which the receiver reports.
        drop(self.0.send((create, caller)));
        result.await.context("the session's thread has exited")?
    }
}
