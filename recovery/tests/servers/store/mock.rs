//! An HTTP server on loopback whose answers a test chooses.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bequest_harness::Issued;
use bequest_recovery::store::{Client, Location, Settings};
use bequest_security::{ClientPort, ServerTls};
use bytes::Bytes;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

pub(super) const KEY: &str = "hunter2key";
pub(super) const SECRET: &str = "hunter2secret";
pub(super) const TOKEN: &str = "hunter2token";

const PIECE_BYTES: usize = 256 << 10;

pub(super) enum Answer {
    Full(u16, Bytes),
    /// These bytes, and then silence.
    Raw(String),
    /// These bytes, and then the end of the connection.
    Cut(String),
}

pub(super) struct Mock {
    pub(super) endpoint: String,
    /// The request line and headers of each request, in lower case.
    pub(super) seen: Arc<Mutex<Vec<String>>>,
}

impl Mock {
    pub(super) fn start(answer: impl Fn(&str, Bytes) -> Answer + Send + Sync + 'static) -> Self {
        Self::paced(Duration::ZERO, answer)
    }

    /// Pauses before each 256 KiB of a body, in both directions.
    pub(super) fn paced(pause: Duration, answer: impl Fn(&str, Bytes) -> Answer + Send + Sync + 'static) -> Self {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_recv_buffer_size(64 << 10).expect("a small buffer");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        let listener = socket.listen(256).expect("listening");
        let endpoint = format!("http://{}", listener.local_addr().expect("bound"));
        let seen = Arc::<Mutex<Vec<String>>>::default();
        let log = seen.clone();
        let answer = Arc::new(move |head: String, body| {
            log.lock().expect("no panic").push(head.clone());
            answer(&head, body)
        });
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let answer = answer.clone();
                tokio::spawn(async move { serve(BufReader::new(stream), pause, &*answer).await });
            }
        });
        Self { endpoint, seen }
    }

    /// Returns the endpoint of a TLS proxy for this server.
    pub(super) async fn behind_tls(&self, issued: &Issued) -> String {
        let tls = ServerTls::load(&issued.certificate, &issued.key, None).expect("a certificate");
        let (port, target) = (ClientPort::default().with_tls(tls), self.endpoint.replace("http://", ""));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let endpoint = format!("https://{}", listener.local_addr().expect("bound"));
        tokio::spawn(async move {
            while let Ok((stream, from)) = listener.accept().await {
                let Some(mut accepted) = port.accept(stream, from).await else { continue };
                let mut plain = TcpStream::connect(&target).await.expect("the mock listens");
                tokio::spawn(async move { tokio::io::copy_bidirectional(&mut accepted.stream, &mut plain).await });
            }
        });
        endpoint
    }

    pub(super) fn settings(&self) -> Settings {
        let settings = Settings::new().with_endpoint(&self.endpoint).with_credentials(KEY, SECRET);
        settings.with_variable("AWS_SESSION_TOKEN", TOKEN)
    }

    pub(super) fn client(&self) -> Client {
        client(&self.settings())
    }

    pub(super) fn requests(&self) -> usize {
        self.seen.lock().expect("no panic").len()
    }
}

pub(super) fn client(settings: &Settings) -> Client {
    Client::open(&Location::parse("s3://bucket/prefix").expect("a URL"), settings).expect("valid settings")
}

/// An error document that quotes the request, as S3's do.
pub(super) fn error(status: u16, code: &str) -> Answer {
    Answer::Full(status, format!("<Error><Code>{code}</Code><Message>{KEY} {TOKEN}</Message></Error>").into())
}

async fn serve(
    mut stream: BufReader<TcpStream>,
    pause: Duration,
    answer: &impl Fn(String, Bytes) -> Answer,
) -> std::io::Result<()> {
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await? == 0 {
                return Ok(());
            }
        }
        let head = head.to_ascii_lowercase();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        for piece in body.chunks_mut(PIECE_BYTES) {
            tokio::time::sleep(pause).await;
            stream.read_exact(piece).await?;
        }
        match answer(head, body.into()) {
            Answer::Raw(text) => stream.write_all(text.as_bytes()).await?,
            Answer::Cut(text) => return stream.write_all(text.as_bytes()).await,
            Answer::Full(status, body) => {
                let head = format!("HTTP/1.1 {status} X\r\netag: \"1\"\r\ncontent-length: {}\r\n\r\n", body.len());
                stream.write_all(head.as_bytes()).await?;
                for piece in body.chunks(PIECE_BYTES) {
                    tokio::time::sleep(pause).await;
                    stream.write_all(piece).await?;
                }
            }
        }
    }
}
