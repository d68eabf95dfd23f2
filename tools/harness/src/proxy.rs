//! A TCP proxy that injects network faults.

use crate::port::stop_listening;
use crate::{Error, free_port};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

// A larger length is not a ZooKeeper frame's: it is a four-letter word, or garbage.
const FRAME_BYTES_MAX: usize = 64 * 1024 * 1024;
const CHUNK_BYTES: usize = 64 * 1024;

/// How the proxy parses the bytes from clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// As an opaque byte stream.
    Raw,
    /// As ZooKeeper's frames, each with a four-byte length. The first frame of a connection is its handshake.
    ZooKeeper,
    /// As TLS 1.3 records that carry ZooKeeper's frames. Each record after the handshakes counts as one request,
    /// although it may hold a heartbeat, several requests, or a part of a large one.
    ZooKeeperOverTls,
}

impl Framing {
    /// The frames with which a client opens a session.
    fn handshake_frames(self) -> usize {
        match self {
            Self::Raw => 0,
            Self::ZooKeeper => 1,
            // Its hello, ChangeCipherSpec, its certificate with the proofs, and ZooKeeper's handshake.
            Self::ZooKeeperOverTls => 4,
        }
    }

    fn is_request(self, frame: &[u8]) -> bool {
        match self {
            Self::Raw => false,
            Self::ZooKeeper => is_request(frame),
            Self::ZooKeeperOverTls => true,
        }
    }
}

/// How a connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Close {
    /// By RST: the other side sees a reset at once and loses what it has not read.
    Reset,
    /// By FIN: the other side reads to the end, then sees the end of the stream.
    Fin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flow {
    Forward,
    Silent,
    SwallowReplies,
    /// Counts down with each request let through.
    Requests(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cut {
    generation: u64,
    close: Close,
    server_too: bool,
}

/// A TCP proxy in front of one server. It forwards until a fault is injected. Dropping it closes all connections.
///
/// Faults apply to existing and to new connections.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
    acceptor: JoinHandle<()>,
    listening: watch::Receiver<bool>,
}

#[derive(Debug)]
struct Shared {
    target: SocketAddr,
    framing: Framing,
    flow: watch::Sender<Flow>,
    cut: watch::Sender<Cut>,
    accept: watch::Sender<bool>,
    delay: watch::Sender<Duration>,
    connections: AtomicU64,
    forwarded: AtomicU64,
    swallowed: AtomicU64,
}

impl Proxy {
    /// Starts a proxy on a free loopback port.
    ///
    /// # Errors
    /// [`Error::Bind`] or [`Error::NoFreePort`].
    pub async fn start(target: SocketAddr, framing: Framing) -> Result<Self, Error> {
        let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
        Self::start_at(SocketAddr::new(ip, free_port(ip)?), target, framing).await
    }

    /// Starts a proxy that listens on `address`.
    ///
    /// # Errors
    /// [`Error::Bind`].
    pub async fn start_at(address: SocketAddr, target: SocketAddr, framing: Framing) -> Result<Self, Error> {
        let listener = TcpListener::bind(address).await.map_err(|source| Error::Bind { address, source })?;
        let shared = Arc::new(Shared {
            target,
            framing,
            flow: watch::Sender::new(Flow::Forward),
            cut: watch::Sender::new(Cut { generation: 0, close: Close::Fin, server_too: true }),
            accept: watch::Sender::new(true),
            delay: watch::Sender::new(Duration::ZERO),
            connections: AtomicU64::new(0),
            forwarded: AtomicU64::new(0),
            swallowed: AtomicU64::new(0),
        });
        let (listens, listening) = watch::channel(true);
        let acceptor = tokio::spawn(accept(listener, address, Arc::clone(&shared), listens));
        Ok(Self { address, shared, acceptor, listening })
    }

    /// Where clients connect.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Closes every connection, on both sides. New ones are accepted.
    pub fn cut(&self, close: Close) {
        self.send_cut(close, true);
    }

    /// Closes only the client's side of every connection. The server notices nothing until the proxy is dropped.
    pub fn cut_client(&self, close: Close) {
        self.send_cut(close, false);
    }

    /// Forwards nothing in either direction, but keeps connections open and accepts new ones. Data that is sent
    /// meanwhile arrives after [`Proxy::resume`], as after a partition.
    pub fn silence(&self) {
        self.shared.flow.send_replace(Flow::Silent);
    }

    /// Forwards requests, but discards the server's replies. Cut the connections before [`Proxy::resume`], or the
    /// client will see a stream with a gap.
    pub fn swallow_replies(&self) {
        self.shared.flow.send_replace(Flow::SwallowReplies);
    }

    /// Delays replies by one to two times `delay`, as if the server were far away. Only a zero delay ends this.
    pub fn delay_replies(&self, delay: Duration) {
        self.shared.delay.send_replace(delay);
    }

    /// Forwards exactly `count` more requests and discards the rest, like a connection that breaks. Replies still pass.
    ///
    /// Handshakes, heartbeats and other frames with negative IDs do not count. Once `count` is reached they are
    /// discarded too, except for a new connection's handshake.
    ///
    /// # Panics
    /// With [`Framing::Raw`], which cannot recognize requests.
    pub fn let_requests_through(&self, count: u64) {
        assert_ne!(self.shared.framing, Framing::Raw, "requests are known only in ZooKeeper's framing");
        self.shared.flow.send_replace(Flow::Requests(count));
    }

    /// Refuses new connections, like a closed port. Existing connections stay open.
    pub async fn refuse(&self) {
        self.set_accepting(false).await;
    }

    /// Forwards again, and accepts connections again.
    pub async fn resume(&self) {
        self.shared.flow.send_replace(Flow::Forward);
        self.set_accepting(true).await;
    }

    /// How many connections were accepted since the start.
    pub fn connections(&self) -> u64 {
        self.shared.connections.load(Ordering::SeqCst)
    }

    /// How many requests went to the server since the start, without handshakes and heartbeats.
    pub fn requests_forwarded(&self) -> u64 {
        self.shared.forwarded.load(Ordering::SeqCst)
    }

    /// How many requests were discarded since the start, not counting heartbeats.
    pub fn requests_swallowed(&self) -> u64 {
        self.shared.swallowed.load(Ordering::SeqCst)
    }

    fn send_cut(&self, close: Close, server_too: bool) {
        self.shared.cut.send_modify(|cut| *cut = Cut { generation: cut.generation + 1, close, server_too });
    }

    async fn set_accepting(&self, accepting: bool) {
        self.shared.accept.send_replace(accepting);
        let mut listening = self.listening.clone();
        // This fails only if the acceptor has exited, and then the port is closed.
        let _ = listening.wait_for(|now| *now == accepting).await;
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.acceptor.abort();
        self.send_cut(Close::Reset, true);
    }
}

async fn accept(listener: TcpListener, address: SocketAddr, shared: Arc<Shared>, listens: watch::Sender<bool>) {
    let mut accepting = shared.accept.subscribe();
    let mut listener = Some(listener);
    loop {
        if !*accepting.borrow_and_update() {
            if let Some(Ok(listener)) = listener.take().map(TcpListener::into_std) {
                stop_listening(listener);
            }
        } else if listener.is_none() {
            // Its port is not ephemeral, so it is free unless another program took it on purpose.
            listener = TcpListener::bind(address).await.ok();
        }
        listens.send_replace(listener.is_some());
        let accepted = async {
            match &listener {
                Some(listener) => listener.accept().await.ok(),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            changed = accepting.changed() => if changed.is_err() { return },
            client = accepted => if let Some((client, _)) = client {
                shared.connections.fetch_add(1, Ordering::SeqCst);
                // Subscribe before spawning, so that any later cut applies to this connection.
                tokio::spawn(connect(client, Arc::clone(&shared), shared.cut.subscribe()));
            },
        }
    }
}

async fn connect(client: TcpStream, shared: Arc<Shared>, mut cut: watch::Receiver<Cut>) {
    let server = tokio::select! {
        // If the server has accepted, prefer that branch, so that the cut below closes its side too.
        biased;
        server = TcpStream::connect(shared.target) => server,
        _ = cut.changed() => {
            if cut.borrow_and_update().close == Close::Reset {
                reset(&client);
            }
            return;
        }
    };
    let Ok(server) = server else {
        // The client sees a failed connection, as it would without the proxy.
        reset(&client);
        return;
    };
    // Do not delay small requests. A failure here costs only latency.
    let _ = client.set_nodelay(true);
    let _ = server.set_nodelay(true);
    let (client_read, client_write) = client.into_split();
    let (server_read, server_write) = server.into_split();
    let mut requests = Relay { read: client_read, write: server_write, flow: shared.flow.subscribe() };
    let mut replies = Relay { read: server_read, write: client_write, flow: shared.flow.subscribe() };
    let forward_both = async {
        // When one side closes, pass that on, and let the other direction finish.
        tokio::join!(requests.forward_requests(&shared), replies.forward_replies(&shared));
    };
    tokio::select! {
        () = forward_both => return,
        _ = cut.changed() => {}
    }
    let mut now = *cut.borrow_and_update();
    let Relay { read: client_read, write: server_write, .. } = requests;
    let Relay { read: server_read, write: client_write, .. } = replies;
    close(client_read, client_write, now.close);
    while !now.server_too {
        if cut.changed().await.is_err() {
            break;
        }
        now = *cut.borrow_and_update();
    }
    close(server_read, server_write, now.close);
}

fn close(read: OwnedReadHalf, write: OwnedWriteHalf, close: Close) {
    if close == Close::Reset {
        reset(read.as_ref());
        // Dropping this half would send a FIN before the RST.
        write.forget();
    }
}

/// Makes the socket send RST instead of FIN when it is closed.
fn reset(socket: &TcpStream) {
    // Fails only on a socket that is gone already.
    let _ = socket.set_zero_linger();
}

struct Relay {
    read: OwnedReadHalf,
    write: OwnedWriteHalf,
    flow: watch::Receiver<Flow>,
}

impl Relay {
    /// Forwards requests until either side closes or fails.
    async fn forward_requests(&mut self, shared: &Shared) {
        let mut handshake_frames = shared.framing.handshake_frames();
        loop {
            let frame = match shared.framing {
                Framing::Raw => read_chunk(&mut self.read).await,
                Framing::ZooKeeper => read_frame(&mut self.read).await,
                Framing::ZooKeeperOverTls => read_record(&mut self.read).await,
            };
            let Some(frame) = frame else { break };
            let handshake = handshake_frames > 0;
            let counts = !handshake && shared.framing.is_request(&frame);
            // A handshake is always forwarded, but it also waits while the proxy is silent.
            let admitted = self.admit_request(shared, counts).await;
            let forward = handshake || admitted;
            handshake_frames = handshake_frames.saturating_sub(1);
            if counts {
                let counter = if forward { &shared.forwarded } else { &shared.swallowed };
                counter.fetch_add(1, Ordering::SeqCst);
            }
            if forward && self.write.write_all(&frame).await.is_err() {
                break;
            }
        }
        // Fails only if that direction is closed already.
        let _ = self.write.shutdown().await;
    }

    async fn forward_replies(&mut self, shared: &Shared) {
        while let Some(chunk) = read_chunk(&mut self.read).await {
            let delay = *shared.delay.borrow();
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            let flow = self.wait_while_silent().await;
            if flow != Flow::SwallowReplies && self.write.write_all(&chunk).await.is_err() {
                break;
            }
        }
        // Fails only if that direction is closed already.
        let _ = self.write.shutdown().await;
    }

    async fn admit_request(&mut self, shared: &Shared, counts: bool) -> bool {
        self.wait_while_silent().await;
        let mut admitted = true;
        // Other connections count down too, so check and decrement atomically.
        shared.flow.send_if_modified(|flow| match flow {
            Flow::Requests(0) => {
                admitted = false;
                false
            }
            Flow::Requests(left) if counts => {
                *left -= 1;
                true
            }
            _ => false,
        });
        admitted
    }

    async fn wait_while_silent(&mut self) -> Flow {
        match self.flow.wait_for(|flow| *flow != Flow::Silent).await {
            Ok(flow) => *flow,
            // The proxy has been dropped, and this connection is about to be cut.
            Err(_) => Flow::Silent,
        }
    }
}

async fn read_chunk(read: &mut (impl AsyncRead + Unpin)) -> Option<Vec<u8>> {
    let mut chunk = vec![0; CHUNK_BYTES];
    let length = read.read(&mut chunk).await.ok().filter(|length| *length > 0)?;
    chunk.truncate(length);
    Some(chunk)
}

/// Reads the next frame, including its length. If the length is implausible, returns only those four bytes.
async fn read_frame(read: &mut (impl AsyncRead + Unpin)) -> Option<Vec<u8>> {
    let mut header = [0; 4];
    read.read_exact(&mut header).await.ok()?;
    let length = usize::try_from(u32::from_be_bytes(header)).ok()?;
    if length > FRAME_BYTES_MAX {
        return Some(header.to_vec());
    }
    let mut frame = vec![0; 4 + length];
    frame[..4].copy_from_slice(&header);
    read.read_exact(&mut frame[4..]).await.ok()?;
    Some(frame)
}

/// Reads the next TLS record, including its header: a type, a version and a length.
async fn read_record(read: &mut (impl AsyncRead + Unpin)) -> Option<Vec<u8>> {
    let mut header = [0; 5];
    read.read_exact(&mut header).await.ok()?;
    let [.., high, low] = header;
    let mut record = header.to_vec();
    record.resize(header.len() + usize::from(u16::from_be_bytes([high, low])), 0);
    read.read_exact(&mut record[header.len()..]).await.ok()?;
    Some(record)
}

/// Requests have IDs from 0 up. Heartbeats, authentication and the renewal of watches have negative ones.
fn is_request(frame: &[u8]) -> bool {
    frame.get(4..8).and_then(|xid| xid.try_into().ok()).is_some_and(|xid| i32::from_be_bytes(xid) >= 0)
}
