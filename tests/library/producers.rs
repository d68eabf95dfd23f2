//! Remote producers over a transport with faults, and sessions that retry.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bequest::session::{Messages, Producer};
use bequest::testkit::Cluster;
use bequest::{Bytes, ProposeError, Typed, TypedClient, TypedError};
use futures::future::try_join_all;

use crate::TestResult;
use crate::new_commands::Release;
use crate::sum::Sum;
use crate::wait::{TIMEOUT, eventually, require};

/// What happens to one request.
#[derive(Clone, Copy)]
enum Fault {
    Undelivered(ErrorKind),
    ResponseLost,
    /// The request is served, and the node then stays silent.
    Silence,
    /// The request stays in the network.
    Delayed,
    /// The request is served, and a proxy returns its own page.
    Page,
    /// The request reaches the other group, which stands for one that has replaced the first.
    OtherGroup,
}

/// Two nodes of one group, and one of another.
#[derive(Clone)]
struct Network<M> {
    clients: [TypedClient<M>; 3],
    faults: Arc<Mutex<VecDeque<Fault>>>,
    delayed: Arc<Mutex<Vec<Bytes>>>,
}

impl<M: Messages + Clone + 'static> Network<M> {
    fn producer<N: Messages>(&self) -> Producer<N> {
        let network = self.clone();
        Producer::new(["0", "1"], move |node, request| network.clone().deliver(node, request))
    }

    fn inject(&self, faults: impl IntoIterator<Item = Fault>) {
        *self.faults.lock().unwrap() = faults.into_iter().collect();
    }

    async fn deliver(self, node: String, request: Bytes) -> io::Result<Bytes> {
        let fault = self.faults.lock().unwrap().pop_front();
        let node = match fault {
            Some(Fault::Undelivered(kind)) => return Err(kind.into()),
            Some(Fault::Delayed) => {
                self.delayed.lock().unwrap().push(request);
                return Err(ErrorKind::TimedOut.into());
            }
            Some(Fault::OtherGroup) => 2,
            _ => node.parse().unwrap(),
        };
        let response = self.clients[node].answer_producer(request).await;
        match fault {
            Some(Fault::ResponseLost) => Err(ErrorKind::ConnectionReset.into()),
            Some(Fault::Silence) => std::future::pending().await,
            Some(Fault::Page) => Ok("<html>".into()),
            _ => Ok(response),
        }
    }
}

async fn network<M: bequest::TypedStateMachine + Default>()
-> Result<(Cluster<Typed<M>>, Network<M>), Box<dyn std::error::Error>> {
    let open = |_, _: &_| Typed::new(M::default());
    let cluster = Cluster::builder(open).group("other", open).start().await?;
    let clients =
        [cluster.typed_client(1)?, cluster.typed_client(2)?, TypedClient::new(cluster.client_in("other", 1)?).await?];
    for client in &clients {
        client.clone().with_timeout(TIMEOUT).barrier().await?;
    }
    Ok((cluster, Network { clients, faults: Arc::default(), delayed: Arc::default() }))
}

const REFUSED: Fault = Fault::Undelivered(ErrorKind::ConnectionRefused);

#[tokio::test]
async fn each_write_takes_effect_once_whatever_the_transport_does() -> TestResult {
    let (mut cluster, network) = network::<Sum>().await?;
    let producer = network.producer::<Sum>().with_timeout(TIMEOUT).with_attempt_timeout(Duration::from_millis(200));
    for (sum, fault) in
        (1..).zip([Fault::ResponseLost, REFUSED, Fault::ResponseLost, Fault::Silence, Fault::Page, Fault::Delayed])
    {
        network.inject([fault; 3]);
        assert_eq!(producer.propose(1).await?.answer, sum);
    }
    let late = network.delayed.lock().unwrap().remove(0);
    network.clients[0].answer_producer(late).await;

    network.inject([Fault::ResponseLost; 20]);
    let (written, ()) = tokio::join!(try_join_all((0..50).map(|_| producer.propose(1))), cluster.kill(1));
    let mut sums = Vec::from_iter(written?.iter().map(|written| written.answer));
    sums.sort_unstable();
    assert_eq!(sums, Vec::from_iter(7..=56));
    producer.close().await?;
    assert_eq!(producer.propose(1).await?.answer, 57);
    Ok(())
}

#[tokio::test]
async fn a_lost_session_is_reported_as_unknown_only_if_an_attempt_may_have_been_applied() -> TestResult {
    let (_cluster, network) = network::<Sum>().await?;
    let producer = network.producer::<Sum>().with_attempt_timeout(TIMEOUT);
    producer.propose(1).await?;
    network.inject([REFUSED, Fault::OtherGroup]);
    let error = producer.propose(10).await.unwrap_err();
    assert!(
        matches!(error, TypedError::Propose(ProposeError::SessionGone { .. })) && !error.may_have_applied(),
        "{error}"
    );
    assert_eq!(producer.propose(1).await?.answer, 2, "the next write opens a session");

    network.inject([Fault::ResponseLost, REFUSED, Fault::OtherGroup]);
    let error = producer.propose(100).await.unwrap_err();
    assert!(error == ProposeError::Unknown.into() && error.may_have_applied() && !error.is_retryable(), "{error}");
    assert_eq!(producer.propose(1).await?.answer, 103);
    Ok(())
}

#[tokio::test]
async fn a_write_that_was_given_up_says_so_and_cannot_follow_a_later_one() -> TestResult {
    let (_cluster, network) = network::<Sum>().await?;
    let producer = network.producer::<Sum>().with_attempt_timeout(TIMEOUT);
    producer.propose(1).await?;
    let hasty = producer.clone().with_timeout(Duration::from_millis(120));
    network.inject([REFUSED; 100]);
    let error = hasty.propose(10).await.unwrap_err();
    assert!(error.is_retryable() && !error.may_have_applied() && error.to_string().contains("refused"), "{error}");
    network.inject([Fault::Undelivered(ErrorKind::PermissionDenied)]);
    let error = producer.propose(10).await.unwrap_err();
    assert!(!error.is_retryable() && !error.may_have_applied() && error.to_string().contains("denied"), "{error}");

    network.inject([Fault::Delayed; 100]);
    assert_eq!(hasty.propose(100).await, Err(ProposeError::Unknown.into()));
    network.inject([]);
    assert_eq!(producer.propose(1).await?.answer, 2);
    let late = network.delayed.lock().unwrap().remove(0);
    network.clients[0].answer_producer(late).await;
    assert_eq!(network.clients[0].read(()).await?, 2);
    let nowhere = Producer::<Sum>::new(Vec::<String>::new(), async |_, request| Ok(request));
    assert!(nowhere.propose(1).await.is_err_and(|error| error.to_string().contains("no nodes")));
    Ok(())
}

/// A state machine of another service.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Words;

impl bequest::TypedStateMachine for Words {
    type Command = String;
    type Answer = ();
    type Query = ();
    type QueryAnswer = ();

    fn apply(&mut self, _: String) {}

    fn query(&self, (): ()) {}
}

#[tokio::test]
async fn a_request_that_the_replicas_could_not_apply_does_not_enter_the_log() -> TestResult {
    let (_cluster, network) = network::<Release<1>>().await?;
    let foreign = network.producer::<Words>().with_attempt_timeout(TIMEOUT).propose("one".into()).await.unwrap_err();
    let newer = network.producer::<Release<2>>().with_attempt_timeout(TIMEOUT).propose(2).await.unwrap_err();
    for (error, cause) in [(foreign, "cannot decode"), (newer, "needs a newer version")] {
        assert!(error.to_string().contains(cause) && !error.is_retryable() && !error.may_have_applied(), "{error}");
    }
    for garbage in [&b""[..], b"{}", b"\x12\x02\x08\x01"] {
        network.clients[0].answer_producer(garbage).await;
    }
    assert_eq!(network.producer::<Release<1>>().propose(1).await?.answer, 1);
    Ok(())
}

/// A sum whose `apply` waits for a lock, and then panics on 0.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Gated {
    sum: u64,
    #[serde(skip)]
    gate: Arc<tokio::sync::Mutex<()>>,
}

impl bequest::TypedStateMachine for Gated {
    type Command = u64;
    type Answer = u64;
    type Query = ();
    type QueryAnswer = u64;

    fn apply(&mut self, amount: u64) -> u64 {
        drop(self.gate.blocking_lock());
        assert_ne!(amount, 0, "a poison command");
        self.sum += amount;
        self.sum
    }

    fn query(&self, (): ()) -> u64 {
        self.sum
    }
}

#[tokio::test]
async fn a_typed_session_repeats_an_unknown_write_and_never_calls_it_failed() -> TestResult {
    let machine = Gated::default();
    let gate = machine.gate.clone();
    let cluster = Cluster::builder(move |_, _| Typed::new(machine.clone())).members(&[1]).start().await?;
    let client = cluster.typed_client(1)?.with_timeout(TIMEOUT);
    let id = client.open_session().await?.id();
    let hasty = client.clone().with_timeout(Duration::from_millis(500)).resume_session(id, 1);
    let before = client.barrier().await?;

    let closed = gate.lock().await;
    let open_after_a_retry = async {
        eventually("a retry", async || require(client.status().commit_index, |index| *index >= before + 2)).await;
        drop(closed);
    };
    let (written, ()) = tokio::join!(hasty.propose(5), open_after_a_retry);
    assert_eq!([written?.answer, client.read(()).await?], [5, 5]);

    // The command is in the log, and stops the replica that would answer.
    assert_eq!(client.resume_session(id, 2).propose(0).await, Err(ProposeError::Unknown.into()));
    assert!(client.ended().await.is_some());
    Ok(())
}
