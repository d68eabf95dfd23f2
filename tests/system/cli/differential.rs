//! Seeded random requests must get the same answers and events from `bequest serve` as from the installed etcd.

#[path = "../../../etcd/tests/store/requests.rs"]
mod requests;

use std::collections::BTreeMap;
use std::fmt::Debug;

use bequest_etcd::client::{Call, Client, Error, Streaming};
use bequest_etcd::proto::watch_create_request::FilterType;
use bequest_etcd::proto::watch_request::RequestUnion;
use bequest_etcd::proto::{self, Event, ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse, path};
use bequest_harness::Etcd;
use rand::RngExt;
use tokio::sync::mpsc;

use self::requests::{Request, Requests};
use crate::support::processes::ProcessCluster;
use crate::support::wait::TIMEOUT;

/// Long enough that no lease expires during the test.
const TTL_SECONDS: i64 = 100_000;

/// A response, whose parts that legitimately differ between servers can be erased.
trait Comparable: PartialEq + Debug {
    fn header(&mut self) -> &mut Option<ResponseHeader>;

    fn erase_differences(&mut self) {}
}

macro_rules! comparable {
    ($($response:ident $({ $($erase:tt)* })?),*) => {$(
        impl Comparable for proto::$response {
            fn header(&mut self) -> &mut Option<ResponseHeader> {
                &mut self.header
            }

            $($($erase)*)?
        }
    )*};
}

comparable! {
    RangeResponse, PutResponse, DeleteRangeResponse, TxnResponse, CompactionResponse,
    LeaseGrantResponse, LeaseRevokeResponse, LeaseKeepAliveResponse,
    LeaseTimeToLiveResponse {
        fn erase_differences(&mut self) {
            self.ttl = self.ttl.signum();
            self.keys.sort();
        }
    },
    LeaseLeasesResponse {
        fn erase_differences(&mut self) {
            self.leases.sort_by_key(|lease| lease.id);
        }
    }
}

/// What a watch received. How its events were batched is left out.
#[derive(Debug, PartialEq)]
enum Received {
    Created { revision: i64 },
    Event(Box<Event>),
    Canceled { compact_revision: i64 },
}

/// One watch stream.
struct Watches {
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
    received: BTreeMap<i64, Vec<Received>>,
}

impl Watches {
    async fn open(client: &Client, first: &WatchCreateRequest) -> Self {
        let (requests, mut queue) = mpsc::unbounded_channel();
        requests.send(create(first)).expect("the queue is open");
        let stream = futures::stream::poll_fn(move |context| queue.poll_recv(context));
        let responses = client.stream(path::WATCH, stream).await.expect("the stream opens");
        let mut watches = Self { requests, responses, received: BTreeMap::new() };
        watches.receive_until(0, |_| true).await;
        watches
    }

    async fn add(&mut self, request: &WatchCreateRequest) {
        self.requests.send(create(request)).expect("the stream is open");
        self.receive_until(self.received.len() as i64, |_| true).await;
    }

    /// Returns what the watch `id` has received, up to the first item that `is_last` accepts.
    async fn receive_until(&mut self, id: i64, is_last: impl Fn(&Received) -> bool) -> &[Received] {
        loop {
            if let Some(last) = self.received.get(&id).and_then(|received| received.iter().position(&is_last)) {
                return &self.received[&id][..=last];
            }
            let response = tokio::time::timeout(TIMEOUT, self.responses.message()).await;
            let response = response.unwrap_or_else(|_| panic!("watch {id} ends with {:?}", self.received.get(&id)));
            let response = response.expect("the stream works").expect("the stream is open");
            let received = self.received.entry(response.watch_id).or_default();
            let (revision, compact_revision) = (response.header.expect("a header").revision, response.compact_revision);
            received.extend(response.created.then_some(Received::Created { revision }));
            received.extend(response.events.into_iter().map(|event| Received::Event(Box::new(event))));
            received.extend(response.canceled.then_some(Received::Canceled { compact_revision }));
        }
    }
}

fn create(request: &WatchCreateRequest) -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(request.clone())) }
}

struct Comparison {
    ours: Client,
    etcd: Client,
    /// etcd before 3.5.16 drops the deletions of the compacted revision, which its watches should still return.
    etcd_drops_deletions: bool,
    requests: Requests,
    compacted: i64,
    context: String,
    /// How often each error text, or success, was seen.
    outcomes: BTreeMap<String, usize>,
    events: usize,
}

impl Comparison {
    /// Makes the same call on both servers, and returns whether it succeeded.
    async fn call<C: Call<Response: Comparable> + Debug>(&mut self, request: C) -> bool {
        let (mut ours, mut expected) = tokio::join!(self.ours.call(request.clone()), self.etcd.call(request.clone()));
        for response in [&mut ours, &mut expected].into_iter().flatten() {
            self.requests.revision = response.header().as_ref().expect("a header").revision;
            *response.header() = Some(ResponseHeader { revision: self.requests.revision, ..Default::default() });
            response.erase_differences();
        }
        assert_eq!(ours, expected, "{}: {request:?}", self.context);
        let outcome = match ours {
            Ok(_) => "ok".to_owned(),
            Err(Error::Refused { message, .. }) => message,
            Err(error) => panic!("{}: {error}", self.context),
        };
        *self.outcomes.entry(outcome).or_default() += 1;
        expected.is_ok()
    }

    async fn random_calls(&mut self, count: usize) {
        for _ in 0..count {
            match self.requests.next() {
                Request::Range(request) => self.call(request).await,
                Request::Put(request) => self.call(request).await,
                Request::Delete(request) => self.call(request).await,
                Request::Txn(request) => self.call(request).await,
                Request::Grant(request) => self.call(request).await,
                Request::Revoke(request) => self.call(request).await,
                Request::Renew(id) => self.call(proto::LeaseKeepAliveRequest { id }).await,
            };
        }
        let (id, keys) = (self.requests.lease(), self.requests.rng.random_bool(0.8));
        self.call(proto::LeaseTimeToLiveRequest { id, keys }).await;
        self.call(proto::LeaseLeasesRequest {}).await;
    }

    /// A watch that includes its own key, and filters at most one kind of event.
    fn random_watch(&mut self) -> WatchCreateRequest {
        let mut ranges = std::iter::repeat_with(|| self.requests.keys());
        let valid = ranges.find(|(key, end)| !key.is_empty() && (end.is_empty() || end == "\0" || key < end));
        let (key, range_end) = valid.expect("the iterator is endless");
        let mut start_revision = match self.requests.rng.random_range(0..4) {
            0 => 0,
            1 => self.compacted,
            _ => self.requests.near_revision().max(0),
        };
        if self.etcd_drops_deletions && start_revision == self.compacted {
            start_revision += 1;
        }
        let rng = &mut self.requests.rng;
        let filters = rng.random_bool(0.3).then(|| rng.random_range(0..2)).into_iter().collect();
        WatchCreateRequest { key, range_end, start_revision, filters, prev_kv: rng.random(), ..Default::default() }
    }

    /// Runs calls while watches are added, compares all their events, and compacts.
    async fn round(&mut self) {
        let mut created = vec![self.random_watch()];
        let (mut ours, mut etcd) =
            tokio::join!(Watches::open(&self.ours, &created[0]), Watches::open(&self.etcd, &created[0]));
        for _ in 0..5 {
            let request = self.random_watch();
            tokio::join!(ours.add(&request), etcd.add(&request));
            created.push(request);
            self.random_calls(15).await;
        }
        for (id, request) in (0..).zip(&created) {
            // One more event shows that nothing before it is still in flight.
            let (key, deletions) = (request.key.clone(), !request.filters.contains(&(FilterType::Nodelete as i32)));
            for _ in 0..2 {
                self.call(proto::PutRequest { key: key.clone(), ..Default::default() }).await;
            }
            if deletions {
                self.call(proto::DeleteRangeRequest { key, ..Default::default() }).await;
            }
            let is_last = |received: &Received| match received {
                Received::Created { .. } => false,
                Received::Event(event) => event.kv.as_ref().is_some_and(|kv| kv.mod_revision >= self.requests.revision),
                Received::Canceled { .. } => true,
            };
            let (ours, expected) = tokio::join!(ours.receive_until(id, is_last), etcd.receive_until(id, is_last));
            assert_eq!(ours, expected, "{}: {request:?}", self.context);
            self.events += ours.iter().filter(|received| matches!(received, Received::Event(_))).count();
        }
        // No watch is open during a compaction, because etcd cancels one or not depending on its timing.
        drop((ours, etcd));
        for _ in 0..2 {
            let revision = self.requests.near_revision();
            if self.call(proto::CompactionRequest { revision, physical: true }).await {
                self.compacted = revision;
            }
        }
    }
}

async fn compare_with_etcd(seed: u64, rounds: usize) {
    let dir = tempfile::tempdir().expect("a directory");
    let etcd = Etcd::builder(1, dir.path()).args(["--unsafe-no-fsync"]).start();
    let (ours, etcd) = tokio::join!(ProcessCluster::single(&["--api", "etcd"]), etcd);
    let etcd = etcd.expect("etcd starts; `scripts/install test` installs it");
    let version = etcd.version().await.expect("etcd's version");
    let numbers: Vec<u32> = version.split('.').map_while(|number| number.parse().ok()).collect();
    let client = |address: std::net::SocketAddr| {
        Client::new([address.to_string()]).expect("an address").with_timeouts(TIMEOUT, TIMEOUT)
    };
    let mut comparison = Comparison {
        ours: client(ours.http()),
        etcd: client(etcd.members()[0].address()),
        etcd_drops_deletions: numbers < vec![3, 5, 16],
        requests: Requests::new(seed, TTL_SECONDS),
        compacted: 0,
        context: String::new(),
        outcomes: BTreeMap::new(),
        events: 0,
    };
    for round in 0..rounds {
        comparison.context = format!("etcd={version} seed={seed} round={round}");
        comparison.round().await;
    }
    let Comparison { outcomes, events, .. } = comparison;
    println!("etcd={version} seed={seed} events={events} outcomes={outcomes:#?}");
    assert!(outcomes.len() >= 12 && outcomes["ok"] > 50 * rounds && events > 10 * rounds, "the run did too little");
}

#[tokio::test(flavor = "multi_thread")]
async fn random_requests_get_the_same_answers_and_events_as_from_etcd() {
    compare_with_etcd(0, 20).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes about a minute"]
async fn many_random_requests_get_the_same_answers_and_events_as_from_etcd() {
    let seed =
        std::env::var("BEQUEST_FIRST_SEED").map_or_else(|_| rand::random(), |seed| seed.parse().expect("a seed"));
    compare_with_etcd(seed, 200).await;
}
