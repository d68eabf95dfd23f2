//! The peer port under strangers and liars: nothing they send harms the group.

use std::time::Duration;

use bequest::security::{PeerTls, Stream};
use bequest_harness::Authority;
use bequest_recovery::record::{Registration, open};
use prost::Message as _;
use protobuf::Message as _;
use raft::eraftpb::{Entry, EntryType, Message, MessageType, Snapshot};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::processes::{Member, Operator, ProcessCluster};

// What nodes say to each other, written down once more: a defect in it must not hide behind itself.
mod wire {
    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Hello {
        #[prost(fixed64, tag = "1")]
        pub(super) magic: u64,
        #[prost(uint32, tag = "2")]
        pub(super) version: u32,
        #[prost(bytes = "vec", tag = "3")]
        pub(super) cluster: Vec<u8>,
        #[prost(uint64, tag = "4")]
        pub(super) node: u64,
        #[prost(uint64, tag = "5")]
        pub(super) to_node: u64,
        #[prost(uint64, tag = "6")]
        pub(super) incarnation: u64,
        #[prost(fixed64, tag = "7")]
        pub(super) nonce: u64,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Welcome {
        #[prost(uint64, tag = "5")]
        pub(super) incarnation: u64,
        #[prost(string, tag = "7")]
        pub(super) refused: String,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Envelope {
        #[prost(uint64, tag = "1")]
        pub(super) from: u64,
        #[prost(uint64, tag = "2")]
        pub(super) to: u64,
        #[prost(message, tag = "3")]
        pub(super) beat: Option<Groups>,
        #[prost(message, tag = "4")]
        pub(super) raft: Option<Raft>,
        #[prost(message, tag = "5")]
        pub(super) hello: Option<Groups>,
        #[prost(message, tag = "6")]
        pub(super) hand_over: Option<Group>,
        #[prost(message, tag = "7")]
        pub(super) fetch: Option<Group>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Groups {
        #[prost(message, repeated, tag = "1")]
        pub(super) groups: Vec<Group>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Group {
        #[prost(bytes = "vec", tag = "1")]
        pub(super) group: Vec<u8>,
        #[prost(uint64, tag = "2")]
        pub(super) number: u64,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Raft {
        #[prost(bytes = "vec", tag = "1")]
        pub(super) group: Vec<u8>,
        #[prost(bytes = "vec", tag = "2")]
        pub(super) message: Vec<u8>,
        #[prost(bytes = "vec", tag = "4")]
        pub(super) before: Vec<u8>,
    }
}

fn frame(payload: &[u8]) -> Vec<u8> {
    let mut frame = (payload.len() as u32).to_le_bytes().to_vec();
    frame.extend(crc32c::crc32c(payload).to_le_bytes());
    frame.extend(payload);
    frame
}

async fn read_frame(stream: &mut impl Stream) -> std::io::Result<Vec<u8>> {
    let length = stream.read_u32_le().await?;
    let _crc = stream.read_u32_le().await?;
    let mut payload = vec![0; length as usize];
    stream.read_exact(&mut payload).await?;
    Ok(payload)
}

/// Sends bytes to a peer port, and waits until the node closes the connection.
async fn is_hung_up_on(node: &Member, bytes: &[u8]) {
    let mut stream = TcpStream::connect(node.listen).await.expect("it listens");
    // It may hang up while we still write.
    let _ = stream.write_all(bytes).await;
    let mut answer = Vec::new();
    let read = tokio::time::timeout(Duration::from_secs(30), stream.read_to_end(&mut answer)).await;
    assert!(read.is_ok(), "it keeps a connection that began with {:?}", &bytes[..bytes.len().min(16)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_on_the_peer_port_are_hung_up_on_and_nobody_notices() {
    let mut cluster = ProcessCluster::start(&[]).await;
    let settled = cluster.settled().await;
    let noise: Vec<u8> = (0..100_000_u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
    let huge = [&u32::MAX.to_le_bytes()[..], &[0; 4], &noise].concat();
    let many = [&(64_u32 << 20).to_le_bytes()[..], &[0; 4]].concat();
    let http = b"GET /status HTTP/1.1\r\nHost: here\r\n\r\n";
    let inputs: [&[u8]; 7] =
        [&noise, http, &huge, &many, &frame(b""), &frame(&noise[..512]), &frame(&vec![0xff; 1000])];
    for node in &cluster.nodes {
        for input in inputs {
            is_hung_up_on(node, input).await;
        }
        for length in 0..64 {
            let start = length * 97;
            let mut stream = TcpStream::connect(node.listen).await.expect("it listens");
            let _ = stream.write_all(&noise[start..start + length]).await;
        }
    }
    cluster.write(5, 10).await;
    assert_eq!(cluster.settled().await, settled, "nothing moved");
    cluster.nothing_is_lost().await;
}

/// Starts a pair whose links have certificates. Unlike the key of a process, that of node 2 can be lent to a liar.
async fn start_with_certificates() -> ProcessCluster {
    let mut cluster = ProcessCluster::prepare(&[]).await;
    let ca = Authority::create(cluster.dir());
    for node in &mut cluster.nodes {
        let issued = ca.issue_node(node.id, "127.0.0.1");
        node.set("PEER_CERT", issued.certificate);
        node.set("PEER_KEY", issued.key);
        node.set("PEER_CA", ca.ca());
    }
    cluster.start_nodes().await;
    cluster
}

/// A link to `target` in the name of `as_node`, which must be the higher one.
struct Liar {
    stream: Box<dyn Stream>,
    from: u64,
    to: u64,
    group: Vec<u8>,
}

async fn registered(operator: &Operator, node: u64) -> Registration {
    open(&operator.get(&format!("//nodes/{node:020}")).await.into(), None).expect("a registration")
}

/// The hello of a registered process.
fn hello_of(mine: &Registration, node: u64, to_node: u64) -> wire::Hello {
    let (magic, cluster) = (u64::from_le_bytes(*b"bequest\0"), mine.uuid.to_vec());
    wire::Hello { magic, version: 2, cluster, node, to_node, incarnation: mine.incarnation, nonce: mine.nonce }
}

async fn greet(stream: &mut impl Stream, hello: &wire::Hello) -> wire::Welcome {
    stream.write_all(&frame(&hello.encode_to_vec())).await.expect("it reads");
    wire::Welcome::decode(read_frame(stream).await.expect("a welcome").as_slice()).expect("a welcome")
}

/// Returns why node 1, at `port`, refuses the exact hello of node 2 without TLS.
pub(crate) async fn answer_to_plaintext(zk: &str, port: std::net::SocketAddr) -> String {
    let zookeeper = zookeeper_client::Client::connect(zk.trim_start_matches("zk://")).await.expect("a session");
    let (data, _) = zookeeper.get_data(&bequest_recovery::path::node(2)).await.expect("node 2 has started");
    let hello = hello_of(&open(&data.into(), None).expect("a registration"), 2, 1);
    greet(&mut TcpStream::connect(port).await.expect("it listens"), &hello).await.refused
}

impl Liar {
    async fn link(operator: &Operator, target: &Member, as_node: u64) -> Self {
        let mine = registered(operator, as_node).await;
        let file = |name: String| target.data_dir.with_file_name(name);
        let [certificate, key] = ["pem", "key"].map(|kind| file(format!("node-{as_node}.{kind}")));
        let tls = PeerTls::load(as_node, certificate, key, file("ca.pem".to_owned())).expect("valid files");
        let stream = TcpStream::connect(target.listen).await.expect("it listens");
        let mut stream: Box<dyn Stream> = Box::new(tls.connect(target.id, stream).await.expect("a handshake"));
        let welcome = greet(&mut stream, &hello_of(&mine, as_node, target.id)).await;
        assert_eq!(welcome.refused, "", "the handshake is complete");
        // The genesis record has the group's uuid where all records have it.
        let group = open::<bequest_recovery::record::Genesis>(&operator.get("").await.into(), None);
        let group = group.expect("a genesis").uuid.to_vec();
        Self { stream, from: mine.incarnation, to: welcome.incarnation, group }
    }

    /// Sends one envelope; whether the node still took it.
    async fn send(&mut self, fill: impl FnOnce(&mut wire::Envelope)) -> bool {
        let mut envelope = wire::Envelope { from: self.from, to: self.to, ..wire::Envelope::default() };
        fill(&mut envelope);
        self.stream.write_all(&frame(&envelope.encode_to_vec())).await.is_ok() && self.stream.flush().await.is_ok()
    }

    async fn raft(&mut self, message: &Message) -> bool {
        let message = message.write_to_bytes().expect("it can be encoded");
        let raft = wire::Raft { group: self.group.clone(), message, before: vec![9; 16] };
        self.send(|envelope| envelope.raft = Some(raft)).await
    }
}

const MESSAGES: [MessageType; 19] = [
    MessageType::MsgHup,
    MessageType::MsgBeat,
    MessageType::MsgPropose,
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgUnreachable,
    MessageType::MsgSnapStatus,
    MessageType::MsgCheckQuorum,
    MessageType::MsgTransferLeader,
    MessageType::MsgTimeoutNow,
    MessageType::MsgReadIndex,
    MessageType::MsgReadIndexResp,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

/// Messages no node sends, of every kind, around what the target holds.
fn impossible(from: u64, to: u64, term: u64, last: u64) -> Vec<Message> {
    let mut messages = Vec::new();
    for kind in MESSAGES {
        for term in [0, 1, term, term + 1, 1 << 63, u64::MAX] {
            for index in [0, 1, last, last + 1, 1 << 63, u64::MAX] {
                let mut message = Message::default();
                message.set_msg_type(kind);
                message.from = from;
                message.to = to;
                message.term = term;
                message.index = index;
                message.log_term = term.min(index);
                message.commit = index;
                if kind == MessageType::MsgSnapshot {
                    let mut snapshot = Snapshot::default();
                    snapshot.mut_metadata().index = index;
                    snapshot.mut_metadata().term = term;
                    message.set_snapshot(snapshot);
                }
                messages.push(message.clone());
                let mut entry =
                    Entry { index: index.wrapping_add(7), term, data: vec![1; 10].into(), ..Entry::default() };
                entry.set_entry_type(EntryType::EntryConfChangeV2);
                message.mut_entries().push(entry);
                message.reject = true;
                message.reject_hint = u64::MAX;
                messages.push(message);
            }
        }
    }
    messages
}

/// Sends everything a liar can think of over complete handshakes, as `as_node`.
async fn lie(operator: &Operator, target: &Member, as_node: u64) {
    let status = target.status().await;
    let (term, last) = (status["term"].as_u64().unwrap_or(1), status["last"].as_u64().unwrap_or(1));
    let mut liar = Liar::link(operator, target, as_node).await;
    let senders = [(as_node, target.id), (99, target.id), (as_node, 99), (1 << 63, target.id), (0, 0)];
    for (from, to) in senders {
        for message in impossible(from, to, term, last) {
            if !liar.raft(&message).await {
                // The true node has taken its link back.
                liar = Liar::link(operator, target, as_node).await;
            }
        }
    }
    let numbers = [0, 1, u64::from(u32::MAX), u64::MAX];
    for number in numbers {
        let group = wire::Group { group: liar.group.clone(), number };
        let stranger = wire::Group { group: vec![7; 16], number };
        let short = wire::Group { group: vec![7; 3], number };
        for group in [group, stranger, short] {
            let groups = wire::Groups { groups: vec![group.clone(); 3] };
            let sent = [
                liar.send(|envelope| envelope.beat = Some(groups.clone())).await,
                liar.send(|envelope| envelope.hello = Some(groups.clone())).await,
                liar.send(|envelope| envelope.fetch = Some(group.clone())).await,
            ];
            if sent.contains(&false) {
                liar = Liar::link(operator, target, as_node).await;
            }
        }
    }
    liar.send(|envelope| {
        envelope.raft = Some(wire::Raft { group: vec![1; 16], message: vec![0xff; 99], before: vec![] });
    })
    .await;
    liar.send(|envelope| envelope.from = u64::MAX).await;
    // A frame that is no envelope, and one that announces more than there may be.
    let _ = liar.stream.write_all(&frame(&[0xff; 300])).await;
    let mut liar = Liar::link(operator, target, as_node).await;
    let _ = liar.stream.write_all(&[&u32::MAX.to_le_bytes()[..], &[0; 64]].concat()).await;
    drop(liar);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_survives_every_impossible_message_in_its_follower_s_name() {
    let mut cluster = start_with_certificates().await;
    cluster.write(5, 10).await;
    let (leader, follower) = cluster.settled().await;
    assert_eq!(cluster.nodes[leader].id, 1, "the lower node is the one that is dialed");
    let operator = cluster.operator().await;
    let before = operator.version("/ballot").await;
    // Alone with the liar, who has the follower's name and incarnation.
    cluster.nodes[follower].kill().await;
    lie(&operator, &cluster.nodes[leader], 2).await;
    cluster.write(5, 10).await;
    cluster.nodes[follower].start();
    cluster.write(5, 10).await;
    cluster.nothing_is_lost().await;
    assert_eq!(operator.version("/ballot").await, before, "no leadership moved");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_survives_every_impossible_message_in_its_leader_s_name() {
    let mut cluster = start_with_certificates().await;
    cluster.write(5, 10).await;
    // Node 2 leads.
    cluster.nodes[0].kill().await;
    cluster.nodes[1].wait_for("role", "leader").await;
    cluster.nodes[0].start();
    cluster.settled().await;
    let operator = cluster.operator().await;
    lie(&operator, &cluster.nodes[0], 2).await;
    assert!(cluster.nodes[0].process().is_running(), "{}", cluster.nodes[0].log());
    cluster.write(5, 10).await;
    cluster.nothing_is_lost().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_of_another_cluster_node_or_version_is_refused_by_name() {
    let mut cluster = ProcessCluster::start(&[]).await;
    let operator = cluster.operator().await;
    let mine = registered(&operator, 2).await;
    let hello = hello_of(&mine, 2, 1);
    let cases = [
        (wire::Hello { cluster: vec![9; 16], ..hello.clone() }, "other cluster"),
        (wire::Hello { cluster: Vec::new(), ..hello.clone() }, "other cluster"),
        (wire::Hello { version: 1, ..hello.clone() }, "other protocol version"),
        (wire::Hello { to_node: 5, ..hello.clone() }, "other node expected"),
        (wire::Hello { node: 1, ..hello.clone() }, "not the ID of a peer"),
        (wire::Hello { incarnation: 0, ..hello.clone() }, "an incarnation that has ended"),
        (hello, "this port requires TLS"),
    ];
    for (hello, reason) in cases {
        let mut stream = TcpStream::connect(cluster.nodes[0].listen).await.expect("it listens");
        let welcome = greet(&mut stream, &hello).await;
        assert!(welcome.refused.contains(reason) && welcome.incarnation == 0, "{reason}: {welcome:?}");
    }
    cluster.nodes[0].wait_for("mode", "full").await;
    cluster.write(3, 10).await;
    cluster.nothing_is_lost().await;
}
