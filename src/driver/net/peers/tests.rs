use std::io::{Read, Write};
use std::net::SocketAddr;

use bequest_recovery::keeper::{Keeper, KeeperEvent, Outcome, Reply, Request, RequestId, SessionNumber, Stat, Urgency};
use bequest_recovery::path;
use bequest_recovery::record::{Registration, Uuid, seal};
use bequest_security::PeerKey;
use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::*;
use crate::driver::inbox::tests::{Waiting, inbox};
use crate::driver::net::listener::listen;
use crate::driver::net::runtime::IoRuntime;
use crate::driver::requester::{self, Requester};
use crate::wire::frame::put_frame;

const LIMIT: Duration = Duration::from_secs(20);
const CLUSTER: Uuid = Uuid([7; 16]);
const NONCE: u64 = 77;

/// A ZooKeeper that only answers reads.
#[derive(Default)]
struct Znodes {
    content: Mutex<HashMap<String, Bytes>>,
    waiting: Arc<requester::Waiting>,
}

thread_local! {
    /// Each test has its own.
    static ZNODES: Arc<Znodes> = Arc::default();
}

impl Keeper for Znodes {
    fn unwatch(&self, _: String) {}

    fn submit(&self, id: RequestId, _: Urgency, request: Request) {
        let Request::Get { path, .. } = request else { panic!("links only read") };
        let found = self.content.lock().expect("no panic").get(&path).map(|data| (data.clone(), Stat::default()));
        let outcome = Outcome::Ok(Reply::Data(found));
        self.waiting.intercept(KeeperEvent::Outcome { id, session: SessionNumber(1), outcome });
    }
}

fn store(path: String, data: Bytes) {
    ZNODES.with(|znodes| znodes.content.lock().expect("no panic").insert(path, data));
}

fn register(node: u64, incarnation: u64, peer_key: Bytes) {
    store(path::node(node), seal(&Registration { incarnation, peer_key, ..Registration::new(CLUSTER, false) }));
}

/// Asks `listener` for a link as an incarnation of node 2, with TLS if there is a key. Returns the link or the refusal.
async fn claim(listener: &Linked, incarnation: u64, key: Option<&PeerKey>) -> Result<Stream, String> {
    let identity = Identity { cluster: CLUSTER, incarnation: Incarnation(incarnation) };
    let zookeeper = ZNODES.with(|znodes| Requester::new(&(znodes.clone() as Arc<dyn Keeper>), Arc::default()));
    let trust = Trust::new(None, key.cloned().unwrap_or_else(PeerKey::generate), zookeeper);
    let expected = if key.is_some() { &listener.key[..] } else { &[] };
    let stream = TcpStream::connect(listener.address).await.expect("listens");
    let hello = Hello::link(NodeId(2), 1, identity, NodeId(1));
    let (stream, welcome) = Stream::greet(stream, &trust, (NodeId(1), expected), &hello).await.expect("answered");
    welcome.accept(NodeId(1), identity).map(|_| stream).map_err(|error| error.to_string())
}

/// A node that consists only of its links.
struct Linked {
    key: Bytes,
    peers: Peers,
    inputs: Waiting,
    address: SocketAddr,
    runtime: IoRuntime,
}

impl Linked {
    /// Starts to listen, at an earlier incarnation's address if one is given.
    fn listen(id: u64, nonce: u64, address: Option<SocketAddr>) -> Self {
        Self::listen_with_lifeline(id, nonce, address, None)
    }

    /// Like `listen`, and announces this lifeline port to peers.
    fn listen_with_lifeline(id: u64, nonce: u64, address: Option<SocketAddr>, lifeline: Option<u16>) -> Self {
        let runtime = IoRuntime::start().expect("threads");
        let address = address.unwrap_or_else(|| "127.0.0.1:0".parse().expect("an address"));
        let listener = runtime.handle().block_on(TcpListener::bind(address)).expect("a free port");
        let address = listener.local_addr().expect("bound");
        let (inbox, inputs) = inbox();
        let counters = Arc::<Counters>::default();
        let zookeeper =
            ZNODES.with(|znodes| Requester::new(&(znodes.clone() as Arc<dyn Keeper>), znodes.waiting.clone()));
        let own = PeerKey::generate();
        let key = Bytes::copy_from_slice(own.public());
        let trust = Trust::new(None, own, zookeeper);
        let peers = Peers::new(NodeId(id), nonce, lifeline, inbox, runtime.handle().clone(), counters, trust);
        runtime.handle().spawn(listen(peers.clone(), listener));
        Self { key, peers, inputs, address, runtime }
    }

    fn registered(id: u64, incarnation: u64, address: Option<SocketAddr>) -> Self {
        let linked = Self::listen(id, id * 100 + incarnation, address);
        register(id, incarnation, linked.key.clone());
        linked.peers.identify(Identity { cluster: CLUSTER, incarnation: Incarnation(incarnation) });
        linked
    }

    fn with_lifeline(id: u64, lifeline: &std::net::TcpListener) -> Self {
        let port = lifeline.local_addr().expect("bound").port();
        let linked = Self::listen_with_lifeline(id, NONCE, None, Some(port));
        register(id, 1, linked.key.clone());
        linked.peers.identify(Identity { cluster: CLUSTER, incarnation: Incarnation(1) });
        linked
    }

    fn dial(&self, peer: u64, incarnation: u64, to: &Self) {
        self.peers.dial(NodeId(peer), Incarnation(incarnation), to.address.to_string(), to.key.clone());
    }

    /// The next input, which must be a step towards a link.
    fn next_progress(&self) -> LinkProgress {
        let Some(Delivery::Core(Input::Link(_, LinkEvent::Progress(progress)))) = self.inputs.recv_timeout(LIMIT)
        else {
            panic!("no progress")
        };
        progress
    }

    /// A summary of the next event other than progress, or `None` if none arrives within `wait`.
    fn next_within(&self, wait: Duration) -> Option<String> {
        let deadline = Instant::now() + wait;
        let mut inputs =
            std::iter::from_fn(|| self.inputs.recv_timeout(deadline.saturating_duration_since(Instant::now())));
        match inputs.find(|input| !matches!(input, Delivery::Core(Input::Link(_, LinkEvent::Progress(_)))))? {
            Delivery::Core(Input::Link(peer, LinkEvent::Up { incarnation })) => {
                Some(format!("{} up {}", peer.0, incarnation.0))
            }
            Delivery::Core(Input::Link(peer, LinkEvent::Down)) => Some(format!("{} down", peer.0)),
            Delivery::Core(Input::Link(peer, LinkEvent::Refused)) => Some(format!("{} refused", peer.0)),
            Delivery::Core(Input::Probed { nonce }) => Some(format!("probed {nonce:?}")),
            Delivery::Message { peer, message, .. } => Some(format!("{} says {}", peer.0, message.len())),
            _ => panic!("links tell nothing else"),
        }
    }

    fn next(&self) -> String {
        self.next_within(LIMIT).expect("an event")
    }

    /// Closes all sockets at once, as `kill -9` does.
    fn die(self) -> SocketAddr {
        drop(self.runtime);
        self.address
    }
}

fn pair() -> (Linked, Linked) {
    link(Linked::registered(1, 1, None), Linked::registered(2, 1, None))
}

/// For each of two IDs: a lifeline that the test controls, its node, the watching node, and the first node's ID.
fn watched_pairs() -> impl Iterator<Item = (std::net::TcpListener, Linked, Linked, u64)> {
    [1, 2].into_iter().map(|id| {
        let lifeline = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let watched = Linked::with_lifeline(id, &lifeline);
        let watching = Linked::registered(3 - id, 1, None);
        let (watched, watching) = if id == 1 {
            link(watched, watching)
        } else {
            let (watching, watched) = link(watching, watched);
            (watched, watching)
        };
        (lifeline, watched, watching, id)
    })
}

/// Accepts a connection and sends the nonce, as a lifeline does.
fn answer(lifeline: &std::net::TcpListener, nonce: u64) -> std::net::TcpStream {
    lifeline.set_nonblocking(true).expect("a socket");
    let began = Instant::now();
    loop {
        if let Ok((mut connection, _)) = lifeline.accept() {
            connection.set_nonblocking(false).expect("a socket");
            connection.write_all(&nonce.to_le_bytes()).expect("somebody reads");
            return connection;
        }
        assert!(began.elapsed() < LIMIT, "nobody comes");
        std::thread::yield_now();
    }
}

fn link(low: Linked, high: Linked) -> (Linked, Linked) {
    low.dial(2, 1, &high);
    high.dial(1, 1, &low);
    assert_eq!((low.next(), high.next()), ("2 up 1".into(), "1 up 1".into()));
    (low, high)
}

#[test]
fn a_pair_of_nodes_has_one_link_that_carries_messages_both_ways_in_order() {
    let (low, high) = pair();
    for length in 1..=1000 {
        low.peers.send(NodeId(2), vec![1; length].into());
        high.peers.send(NodeId(1), vec![1; length].into());
    }
    for length in 1..=1000 {
        assert_eq!(high.next(), format!("1 says {length}"));
        assert_eq!(low.next(), format!("2 says {length}"));
    }
}

#[test]
fn a_crash_is_reported_once_whichever_peer_dialed() {
    for lower_dies in [true, false] {
        let (low, high) = pair();
        let (dead, survivor, id) = if lower_dies { (low, high, 1) } else { (high, low, 2) };
        let address = dead.die();
        assert_eq!(survivor.next(), format!("{id} down"));
        assert_eq!(survivor.next(), format!("{id} refused"));
        // Further refusals are not reported. The next event is the new incarnation's link.
        let reborn = Linked::registered(id, 2, Some(address));
        reborn.dial(3 - id, 1, &survivor);
        assert_eq!(survivor.next(), format!("{id} up 2"), "lower_dies={lower_dies}");
        reborn.die();
        assert_eq!(survivor.next(), format!("{id} down"));
        assert_eq!(survivor.next(), format!("{id} refused"), "a completed handshake arms it again");
    }
}

#[test]
fn a_process_whose_lifeline_ended_is_dead_however_alive_its_link_seems() {
    for (lifeline, watched, watching, id) in watched_pairs() {
        let connection = answer(&lifeline, NONCE);
        drop(lifeline);
        drop(connection);
        assert_eq!(watching.next(), format!("{id} down"));
        assert_eq!(watching.next(), format!("{id} refused"));
        // The process is in fact alive, so the next event is a new link. A port that refuses from the start proves
        // nothing.
        assert_eq!(watching.next(), format!("{id} up 1"));
        assert_eq!([watched.next(), watched.next()], [format!("{} down", 3 - id), format!("{} up 1", 3 - id)]);
        watched.peers.send(NodeId(3 - id), vec![1; 9].into());
        assert_eq!(watching.next(), format!("{id} says 9"));
    }
}

#[test]
fn a_lifeline_that_closes_and_answers_again_is_no_crash_and_stays_watched() {
    for (lifeline, watched, watching, id) in watched_pairs() {
        drop(answer(&lifeline, NONCE));
        let connection = answer(&lifeline, NONCE);
        watched.peers.send(NodeId(3 - id), vec![1; 9].into());
        assert_eq!(watching.next(), format!("{id} says 9"));
        drop(lifeline);
        drop(connection);
        assert_eq!(watching.next(), format!("{id} down"));
        assert_eq!(watching.next(), format!("{id} refused"));
    }
}

#[test]
fn a_port_where_another_process_answers_is_no_lifeline() {
    for (lifeline, watched, watching, id) in watched_pairs() {
        let mut connection = answer(&lifeline, NONCE + 1);
        connection.set_read_timeout(Some(LIMIT)).expect("a socket");
        assert_eq!(connection.read(&mut [0]).expect("given up"), 0);
        drop(lifeline);
        watched.peers.send(NodeId(3 - id), vec![1; 9].into());
        assert_eq!(watching.next(), format!("{id} says 9"));
    }
}

#[test]
fn a_broken_link_between_live_processes_reconnects_without_a_crash_report() {
    let (low, high) = pair();
    // A network fault: the connection breaks, but both processes are alive.
    low.peers.close(NodeId(2), low.peers.table().get_mut(&NodeId(2)).expect("linked"));
    assert_eq!(low.next(), "2 down");
    assert_eq!(high.next(), "1 down");
    assert_eq!(high.next(), "1 up 1");
    assert_eq!(low.next(), "2 up 1");
}

#[test]
fn one_reachable_node_suffices_for_a_link_that_stays_when_the_other_becomes_reachable() {
    for (hidden_id, other_id) in [(1, 2), (2, 1)] {
        let hidden = Linked::registered(hidden_id, 1, None);
        let other = Linked::registered(other_id, 1, None);
        let closed = TcpSocket::new_v4().expect("a socket");
        closed.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        other.peers.dial(
            NodeId(hidden_id),
            Incarnation(1),
            closed.local_addr().expect("bound").to_string(),
            hidden.key.clone(),
        );
        assert_eq!(other.next(), format!("{hidden_id} refused"), "the first refusal is reported, whichever ID dials");
        hidden.dial(other_id, 1, &other);
        assert_eq!((hidden.next(), other.next()), (format!("{other_id} up 1"), format!("{hidden_id} up 1")));
        other.dial(hidden_id, 1, &hidden);
        assert_eq!(other.next_within(2 * DIAL_BACK_DELAY), None);
        hidden.die();
        assert_eq!((other.next(), other.next()), (format!("{hidden_id} down"), format!("{hidden_id} refused")));
    }
}

#[test]
fn either_id_reports_an_accepted_connection_before_any_answer_and_then_its_failure() {
    for (own, peer) in [(1, 2), (2, 1)] {
        let node = Linked::registered(own, 1, None);
        let mute = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        node.peers.dial(NodeId(peer), Incarnation(1), mute.local_addr().expect("bound").to_string(), node.key.clone());
        assert_eq!(node.next_progress(), LinkProgress::Accepted);
        drop(mute);
        assert_eq!(node.next_progress(), LinkProgress::Failed);
    }
}

#[test]
fn the_lower_id_reports_the_answer_of_a_peer_that_has_yet_to_dial() {
    let (low, high) = (Linked::registered(1, 1, None), Linked::registered(2, 1, None));
    low.dial(2, 1, &high);
    assert_eq!([low.next_progress(), low.next_progress()], [LinkProgress::Accepted, LinkProgress::Answered]);
}

#[test]
fn a_refused_incarnation_loses_its_link_and_the_next_one_is_dialed() {
    let (low, high) = pair();
    high.peers.refuse(NodeId(1), Incarnation(1));
    assert_eq!([high.next(), low.next()], ["1 down", "2 down"]);
    low.dial(2, 1, &high);
    let began = Instant::now();
    while high.peers.shared.counters.read().handshakes_refused == 0 {
        assert!(began.elapsed() < LIMIT, "the outdated incarnation is not refused");
        assert_eq!(high.next_within(Duration::from_millis(10)), None);
    }
    drop(low);
    let upgraded = Linked::registered(1, 2, None);
    high.dial(1, 2, &upgraded);
    assert_eq!(high.next(), "1 up 2");
}

#[test]
fn an_older_incarnation_is_not_linked_and_a_newer_one_ends_the_link_to_the_old() {
    let (low, high) = pair();
    low.dial(2, 2, &high);
    assert_eq!(low.next(), "2 down");
    assert_eq!(high.next(), "1 down");
    // The old process keeps dialing, and is refused because of its incarnation, whatever its address.
    let refused = || low.peers.shared.counters.read().handshakes_refused;
    let began = Instant::now();
    while refused() < 2 {
        assert!(began.elapsed() < LIMIT, "the old incarnation is not refused");
        assert_eq!(high.next_within(Duration::from_millis(10)), None);
    }
    assert_eq!(low.next_within(Duration::ZERO), None);
    high.peers.identify(Identity { cluster: CLUSTER, incarnation: Incarnation(2) });
    assert_eq!(low.next(), "2 up 2");
}

#[test]
fn another_cluster_and_an_unregistered_node_get_no_link() {
    let low = Linked::listen(1, 5, None);
    let high = Linked::registered(2, 1, None);
    high.dial(1, 1, &low);
    let refused = |at_least| {
        let began = Instant::now();
        while low.peers.shared.counters.read().handshakes_refused < at_least {
            assert!(began.elapsed() < LIMIT, "no link is refused");
            assert_eq!(low.next_within(Duration::from_millis(10)), None);
        }
    };
    refused(1);
    low.peers.identify(Identity { cluster: Uuid([8; 16]), incarnation: Incarnation(1) });
    refused(low.peers.shared.counters.read().handshakes_refused + 2);
    low.peers.identify(Identity { cluster: CLUSTER, incarnation: Incarnation(1) });
    assert_eq!(low.next(), "2 up 1");
}

#[test]
fn a_probe_finds_the_process_that_listens_registered_or_not() {
    let asking = Linked::listen(2, 5, None);
    let asked = Linked::listen(1, 77, None);
    asking.peers.probe(asked.address.to_string());
    assert_eq!(asking.next(), "probed Some(77)");
    let address = asked.die();
    asking.peers.probe(address.to_string());
    assert_eq!(asking.next(), "probed None");
    // A listener that accepts and never answers.
    let mute = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    asking.peers.probe(mute.local_addr().expect("bound").to_string());
    assert_eq!(asking.next(), "probed None");
}

#[test]
fn invalid_connections_are_closed_and_counted_and_harm_no_link() {
    let (low, high) = pair();
    let damaged = {
        let mut frame = BytesMut::new();
        put_frame(&mut frame, b"hello?");
        frame[9] ^= 1;
        frame
    };
    let no_hello = {
        let mut frame = BytesMut::new();
        put_frame(&mut frame, &[0x0a, 0xff, 0xff]);
        frame
    };
    let huge = [0xff; 64];
    let cases: [&[u8]; 5] = [b"GET / HTTP/1.1\r\n\r\n", &huge, &[0; 8], &damaged, &no_hello];
    let client = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    for (count, bytes) in (1..).zip(cases) {
        client.block_on(async {
            let mut stream = TcpStream::connect(low.address).await.expect("listens");
            stream.write_all(bytes).await.expect("takes some bytes");
            // The node closes or resets the connection without a response.
            let read = timeout(LIMIT, stream.read(&mut [0; 16])).await.expect("closed before the deadline");
            assert!(matches!(read, Ok(0) | Err(_)), "{bytes:?}: {read:?}");
        });
        assert_eq!(low.peers.shared.counters.read().bad_frames, count, "{bytes:?}");
    }
    high.peers.send(NodeId(1), vec![1; 9].into());
    assert_eq!(low.next(), "2 says 9", "the link has not been touched");
}

#[test]
fn idle_connections_do_not_keep_nodes_out() {
    let low = Linked::registered(1, 1, None);
    let client = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let mut idle = Vec::new();
    client.block_on(async {
        for _ in 0..200 {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.bind("127.0.0.1:0".parse().expect("an address")).expect("loopback");
            idle.push(socket.connect(low.address).await.expect("accepted"));
        }
    });
    let began = Instant::now();
    while low.peers.shared.counters.read().turned_away < 200 - 64 {
        assert!(began.elapsed() < LIMIT, "{:?}", low.peers.shared.counters.read());
        std::thread::yield_now();
    }
    let high = Linked::registered(2, 1, None);
    high.dial(1, 1, &low);
    assert_eq!(high.next(), "1 up 1");
}

#[test]
fn a_peer_that_does_not_read_costs_bounded_memory_and_no_time() {
    let low = Linked::registered(1, 1, None);
    let client = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let key = PeerKey::generate();
    register(2, 1, Bytes::copy_from_slice(key.public()));
    let deaf = client.block_on(claim(&low, 1, Some(&key))).expect("linked");
    assert_eq!(low.next(), "2 up 1");
    let message = Bytes::from(vec![1; 256 * 1024]);
    for _ in 0..4096 {
        low.peers.send(NodeId(2), message.clone());
    }
    let dropped = low.peers.shared.counters.read().messages_dropped;
    // Of the gigabyte, only what fits the queue, the socket's buffers and one write was kept.
    assert!(dropped > 4096 - 256, "dropped={dropped}");
    // The peer sends no keepalive either, so the link times out.
    assert_eq!(low.next(), "2 down");
    drop(deaf);
}

#[test]
fn only_the_holder_of_the_registered_key_gets_a_link() {
    let client = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let [key, other] = [PeerKey::generate(), PeerKey::generate()];
    let public = Bytes::copy_from_slice(key.public());
    register(2, 5, public.clone());
    store(path::live(2), Bytes::new());
    for is_dialled in [false, true] {
        let low = Linked::registered(1, 1, None);
        let mute = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        if is_dialled {
            low.peers.dial(NodeId(2), Incarnation(5), mute.local_addr().expect("bound").to_string(), public.clone());
        }
        for (incarnation, key, cause) in [
            (5, None, "requires TLS"),
            (5, Some(&other), "the key is not the one"),
            (6, Some(&key), "not known yet"),
            (6, None, "not known yet"),
            (4, Some(&key), ENDED),
        ] {
            let refusal = client.block_on(claim(&low, incarnation, key)).err().expect(cause);
            assert!(refusal.contains(cause), "{refusal}");
        }
        assert_eq!(low.peers.table().len(), usize::from(is_dialled), "a stranger takes no place in the table");
        let _link = client.block_on(claim(&low, 5, Some(&key))).expect("linked");
        assert_eq!(low.next(), "2 up 5");
    }
}

#[test]
fn a_process_without_a_key_links_in_plaintext_only_while_it_runs_and_until_it_is_upgraded() {
    let client = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let low = Linked::registered(1, 1, None);
    register(2, 1, Bytes::new());
    assert!(client.block_on(claim(&low, 1, None)).is_err_and(|refusal| refusal.contains("not known yet")));
    store(path::live(2), Bytes::new());
    let _link = client.block_on(claim(&low, 1, None)).expect("linked");
    assert_eq!(low.next(), "2 up 1");

    let upgraded = Linked::registered(2, 2, None);
    low.dial(2, 2, &upgraded);
    assert_eq!([low.next(), low.next()], ["2 down", "2 up 2"]);
    for (incarnation, cause) in [(1, ENDED), (2, "requires TLS")] {
        assert!(client.block_on(claim(&low, incarnation, None)).is_err_and(|refusal| refusal.contains(cause)));
    }
}

#[test]
fn a_dialer_rejects_a_process_with_another_key() {
    let (low, high) = (Linked::registered(1, 1, None), Linked::registered(2, 1, None));
    high.peers.dial(NodeId(1), Incarnation(1), low.address.to_string(), high.key.clone());
    assert_eq!([high.next_progress(), high.next_progress()], [LinkProgress::Accepted, LinkProgress::Failed]);
    assert_eq!(low.next_within(Duration::ZERO), None);
    high.dial(1, 1, &low);
    assert_eq!(high.next(), "1 up 1");
}
