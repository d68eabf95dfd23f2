//! The same transactions as the bare client's, by way of the threads that any replicated log has: from the caller to one that has the session,
//! from there to one that stands for the state machine, and back. What bequest takes longer than this is its own doing.

use std::sync::mpsc;

use anyhow::{Context, Result};
use bytes::Bytes;
use tokio::sync::mpsc::{unbounded_channel, UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;
use tokio::task::LocalSet;
use zookeeper_client::Client;

use crate::transaction::{connect, transact};

/// What is to be created, if anything, and who waits for it.
type Request = (Option<(String, Bytes)>, oneshot::Sender<Result<(), String>>);
type Answer = (Result<(), String>, oneshot::Sender<Result<(), String>>);

/// The way to the first of these threads. They end with it.
#[derive(Debug)]
pub(crate) struct Threads {
    requests: UnboundedSender<Request>,
}

impl Threads {
    /// Starts them, with a session of their own.
    pub(crate) async fn start(server: &str) -> Result<Self> {
        let (requests, receiver) = unbounded_channel();
        let (machine, answers) = mpsc::channel();
        let (tell, connected) = oneshot::channel();
        std::thread::Builder::new().name("machine".to_owned()).spawn(move || {
            // Whoever does not wait any more needs no answer.
            answers.into_iter().for_each(|(outcome, caller): Answer| drop(caller.send(outcome)));
        })?;
        let (server, runtime) =
            (server.to_owned(), tokio::runtime::Builder::new_current_thread().enable_all().build()?);
        std::thread::Builder::new().name("core".to_owned()).spawn(move || {
            let serve = async move {
                match connect(&server).await {
                    Ok(client) => {
                        drop(tell.send(Ok(())));
                        serve(client, receiver, machine).await;
                    }
                    Err(error) => drop(tell.send(Err(error))),
                }
            };
            LocalSet::new().block_on(&runtime, serve);
        })?;
        connected.await.context("its thread ended")??;
        Ok(Self { requests })
    }

    /// Makes a transaction that creates this, or only checks.
    pub(crate) async fn transact(&self, create: Option<(String, Bytes)>) -> Result<(), String> {
        let (caller, answer) = oneshot::channel();
        let ended = || "the threads ended".to_owned();
        self.requests.send((create, caller)).map_err(|_| ended())?;
        answer.await.map_err(|_| ended())?
    }
}

async fn serve(client: Client, mut requests: UnboundedReceiver<Request>, machine: mpsc::Sender<Answer>) {
    while let Some((create, caller)) = requests.recv().await {
        let (client, machine) = (client.clone(), machine.clone());
        tokio::task::spawn_local(async move {
            let create = create.as_ref().map(|(path, value)| (path.as_str(), &value[..]));
            // It ends after whoever could ask.
            drop(machine.send((transact(&client, create).await, caller)));
        });
    }
}
