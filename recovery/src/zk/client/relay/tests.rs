//! The relay between a scripted client and a mock server.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;

const LIMIT: Duration = Duration::from_secs(60);
const CONNECT_RESPONSE: [u8; 8] = [0, 0, 0, 0, 0, 0, 1, 0];

struct Rig {
    server: TcpListener,
    endpoint: String,
    token: Vec<u8>,
}

impl Rig {
    async fn run(test: impl AsyncFnOnce(Self)) {
        let server = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = server.local_addr().expect("bound").to_string();
        let target = Target { address, host: "127.0.0.1".to_owned() };
        let mut relay = Relay::bind(target, Upstream::default(), Diagnostics::new("mock", LIMIT)).expect("a free port");
        let rig = Self { server, endpoint: relay.endpoint(), token: relay.token().to_vec() };
        tokio::time::timeout(LIMIT, relay.serve(test(rig))).await.expect("the test finishes");
    }

    async fn send(&self, bytes: &[u8]) -> TcpStream {
        let mut client = TcpStream::connect(&self.endpoint).await.expect("the relay listens");
        client.set_nodelay(true).expect("an open socket");
        client.write_all(bytes).await.expect("an open socket");
        client
    }

    /// Completes a handshake and returns the client's and the server's socket.
    async fn link(&self) -> (TcpStream, TcpStream) {
        let auth = framed(&[b"xid.", &self.token[..]].concat());
        let mut client = self.send(&[framed(b"genuine"), auth].concat()).await;
        let (mut server, _) = self.server.accept().await.expect("the relay dials");
        expect(&mut server, b"genuine").await;
        server.write_all(&framed(&CONNECT_RESPONSE)).await.expect("an open socket");
        expect(&mut client, &CONNECT_RESPONSE).await;
        expect(&mut client, &[&b"xid."[..], &[0; 12]].concat()).await;
        (client, server)
    }
}

fn framed(body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_be_bytes(), body].concat()
}

async fn expect(stream: &mut TcpStream, body: &[u8]) {
    let mut frame = vec![0; frame::PREFIX + body.len()];
    stream.read_exact(&mut frame).await.expect("a whole frame");
    assert_eq!(frame, framed(body));
}

async fn expect_closed(mut stream: TcpStream) {
    assert_eq!(stream.read_u8().await.ok(), None);
}

#[tokio::test]
async fn a_connection_without_the_token_reaches_no_server_and_disturbs_no_link() {
    Rig::run(async |rig| {
        let (mut client, mut server) = rig.link().await;
        for auth in [framed(&[0; 36]), framed(b""), framed(&rig.token[1..]), b"srvr".to_vec()] {
            expect_closed(rig.send(&[framed(b"foreign"), auth].concat()).await).await;
        }
        client.write_all(&framed(b"a request")).await.expect("an open socket");
        expect(&mut server, b"a request").await;
        // The next connection that the server accepts is the genuine one.
        rig.link().await;
        expect_closed(server).await;
    })
    .await;
}

#[tokio::test]
async fn idle_connections_are_bounded_and_do_not_block_the_client() {
    Rig::run(async |rig| {
        let mut idle = Vec::new();
        for _ in 0..40 {
            idle.push(rig.send(b"").await);
        }
        rig.link().await;
        expect_closed(idle.remove(0)).await;
    })
    .await;
}

#[tokio::test]
async fn requests_arrive_intact_however_they_are_split() {
    Rig::run(async |rig| {
        let (mut client, mut server) = rig.link().await;
        for (piece, largest) in [(1, 20), (7, 100), (65_536, 65_520), (50_000, 300_000)] {
            let bodies = [8, largest, 9, largest].map(|size| (0..size).map(|byte| byte as u8).collect::<Vec<_>>());
            let write = async {
                for piece in bodies.each_ref().map(|body| framed(body)).concat().chunks(piece) {
                    client.write_all(piece).await.expect("an open socket");
                    tokio::task::yield_now().await;
                }
            };
            let read = async {
                for body in &bodies {
                    expect(&mut server, body).await;
                }
            };
            tokio::join!(write, read);
        }
    })
    .await;
}

#[tokio::test]
async fn a_multi_that_cannot_be_parsed_is_not_forwarded() {
    Rig::run(async |rig| {
        let (mut client, server) = rig.link().await;
        client.write_all(&framed(&[1, 14, 15].map(i32::to_be_bytes).concat())).await.expect("an open socket");
        expect_closed(server).await;
        expect_closed(client).await;
    })
    .await;
}

#[tokio::test]
async fn the_last_reply_is_delivered_before_the_connection_closes() {
    Rig::run(async |rig| {
        let (mut client, mut server) = rig.link().await;
        server.write_all(&framed(b"a reply")).await.expect("an open socket");
        drop(server);
        expect(&mut client, b"a reply").await;
        expect_closed(client).await;
    })
    .await;
}
