//! HTTP for `object_store`.
//!
//! Its own transport can only limit the total time of an upload, follows redirects, reads bodies of any size, and
//! quotes error responses, in which S3 repeats the access key and the session token.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream;
use http_body_util::BodyExt;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::{Certificate, Url};
use tokio::sync::OnceCell;

use super::activity::{Activity, Progress};
use super::error::{causes, Fault};
use crate::format::pack::OBJECT_BYTES_MAX;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for a closed idle connection and S3's occasional 500 or 503. The caller retries after a longer outage.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(250)];
/// A request that took this long to fail is not retried, so that an outage is reported soon.
const RETRY_TIME_MAX: Duration = Duration::from_secs(4);
/// S3 closes a connection that has been idle for 20 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// An upload is handed to the socket in pieces, each of which counts as progress.
const PIECE_BYTES: usize = 128 << 10;
const ERROR_BYTES_MAX: u64 = 64 << 10;

/// Makes one transport for the bucket and one for the source of credentials.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    authorities: Option<PathBuf>,
    activity: Arc<Activity>,
}

impl Connector {
    pub(super) fn new(authorities: Option<PathBuf>, activity: Arc<Activity>) -> Self {
        Self { authorities, activity }
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let https_only = options.get_config_value(&ClientConfigKey::AllowHttp).is_none_or(|allowed| allowed != "true");
        Ok(HttpClient::new(Transport { connector: self.clone(), https_only, client: OnceCell::new() }))
    }
}

/// The connections to one server.
#[derive(Debug)]
struct Transport {
    connector: Connector,
    https_only: bool,
    /// Built at the first request, because that reads certificates from disk.
    client: OnceCell<reqwest::Client>,
}

impl HttpService for Transport {
    fn call<'a: 'b, 'b>(&'a self, request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>> {
        Box::pin(async move { self.send(request).await.map_err(|fault| HttpError::new(HttpErrorKind::Unknown, fault)) })
    }
}

impl Transport {
    /// Every request of ours can be repeated safely.
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, Fault> {
        let began = Instant::now();
        for delay in RETRY_DELAYS {
            match self.attempt(request.clone()).await {
                Err(Fault::Other(_) | Fault::Refused { status: 408 | 429 | 500.., .. })
                    if began.elapsed() < RETRY_TIME_MAX => {}
                result => return result,
            }
            tokio::time::sleep(delay).await;
        }
        self.attempt(request).await
    }

    async fn attempt(&self, request: HttpRequest) -> Result<HttpResponse, Fault> {
        let activity = &self.connector.activity;
        let progress = Arc::new(Progress::new(activity.progress().timeout()));
        tokio::select! {
            result = self.exchange(request, &progress) => result,
            fault = progress.stalled() => {
                activity.report_stall();
                Err(fault)
            }
        }
    }

    async fn exchange(&self, request: HttpRequest, progress: &Arc<Progress>) -> Result<HttpResponse, Fault> {
        let (head, body) = request.into_parts();
        let url = Url::parse(&head.uri.to_string()).map_err(|error| Fault::Other(format!("invalid URL: {error}")))?;
        let body = body.collect().await.map_err(|error| Fault::Other(error.to_string()))?.to_bytes();
        let client = self.client.get_or_try_init(|| self.build_client(&url)).await?;
        let request = client.request(head.method, url).headers(head.headers).body(self.upload(body, progress));
        let mut response = request.send().await.map_err(|error| self.broken(error))?;

        let status = response.status();
        if !status.is_success() {
            let body = self.download(&mut response, ERROR_BYTES_MAX, progress).await.unwrap_or_default();
            return Err(Fault::Refused { status: status.as_u16(), code: error_code(&body) });
        }
        let mut answer = HttpResponse::new(self.download(&mut response, OBJECT_BYTES_MAX, progress).await?.into());
        *answer.status_mut() = status;
        *answer.headers_mut() = std::mem::take(response.headers_mut());
        Ok(answer)
    }

    fn upload(&self, body: Bytes, progress: &Arc<Progress>) -> reqwest::Body {
        if body.len() <= PIECE_BYTES {
            if !body.is_empty() {
                self.connector.activity.sent(body.len());
            }
            return body.into();
        }
        let (activity, progress) = (self.connector.activity.clone(), progress.clone());
        let pieces = (0..body.len()).step_by(PIECE_BYTES).map(move |start| {
            let piece = body.slice(start..body.len().min(start + PIECE_BYTES));
            activity.sent(piece.len());
            progress.note();
            Ok::<_, Fault>(piece)
        });
        reqwest::Body::wrap_stream(stream::iter(pieces))
    }

    async fn download(&self, response: &mut reqwest::Response, max: u64, progress: &Progress) -> Result<Bytes, Fault> {
        let within = |bytes: u64| if bytes <= max { Ok(bytes as usize) } else { Err(Fault::TooLarge(bytes)) };
        let mut body = Vec::with_capacity(within(response.content_length().unwrap_or(0))?);
        progress.note();
        self.connector.activity.received(0);
        while let Some(chunk) = response.chunk().await.map_err(|error| self.broken(error))? {
            within((body.len() + chunk.len()) as u64)?;
            body.extend_from_slice(&chunk);
            progress.note();
            self.connector.activity.received(chunk.len());
        }
        Ok(body.into())
    }

    /// Describes a failure of the connection without the URL, whose query can hold a token.
    fn broken(&self, error: reqwest::Error) -> Fault {
        let error = error.without_url();
        let cause = causes(&error).last().map(ToString::to_string).unwrap_or_default();
        if error.is_timeout() {
            self.connector.activity.report_stall();
        }
        Fault::Other(match error.is_connect() {
            true if cause.contains("certificate") => format!("cannot connect: {cause}; check AWS_CA_BUNDLE"),
            true => format!("cannot connect: {cause}; check the server and AWS_ENDPOINT_URL"),
            false => format!("connection failed: {cause}"),
        })
    }

    async fn build_client(&self, url: &Url) -> Result<reqwest::Client, Fault> {
        let (url, authorities, https_only) = (url.clone(), self.connector.authorities.clone(), self.https_only);
        tokio::task::spawn_blocking(move || client(&url, authorities.as_deref(), https_only)).await?
    }
}

fn client(url: &Url, authorities: Option<&Path>, https_only: bool) -> Result<reqwest::Client, Fault> {
    // This fails if the application has chosen a provider, which is then used.
    #[allow(deprecated, reason = "ring lacks post-quantum key exchange, but builds far faster than aws-lc")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut builder = reqwest::Client::builder()
        .user_agent(concat!("bequest/", env!("CARGO_PKG_VERSION")))
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .pool_idle_timeout(IDLE_TIMEOUT)
        .https_only(https_only)
        .http1_only()
        .no_gzip()
        .no_brotli()
        .no_zstd()
        .no_deflate();
    if url.host_str().is_some_and(is_local) {
        builder = builder.no_proxy();
    }
    match authorities {
        // Plain HTTP must work on a host without certificates.
        _ if url.scheme() == "http" => builder = builder.tls_certs_only([]),
        Some(path) => builder = builder.tls_certs_only(read_authorities(path)?),
        None => {}
    }
    builder.build().map_err(|error| {
        let cause = causes(&error).last().map(ToString::to_string).unwrap_or_default();
        Fault::Other(format!("cannot set up TLS: {cause}; install CA certificates, or set AWS_CA_BUNDLE"))
    })
}

fn read_authorities(path: &Path) -> Result<Vec<Certificate>, Fault> {
    let invalid = |why: String| Fault::Other(format!("cannot use AWS_CA_BUNDLE: {why}: path={}", path.display()));
    let pem = std::fs::read(path).map_err(|error| invalid(error.to_string()))?;
    let certificates = Certificate::from_pem_bundle(&pem).ok().filter(|certificates| !certificates.is_empty());
    certificates.ok_or_else(|| invalid("expected certificates in PEM format".to_owned()))
}

/// Returns whether a proxy would reach another machine under this name.
fn is_local(host: &str) -> bool {
    match host.trim_matches(['[', ']']).parse() {
        Ok(IpAddr::V4(address)) => address.is_loopback() || address.is_link_local(),
        Ok(IpAddr::V6(address)) => address.is_loopback(),
        Err(_) => host == "localhost",
    }
}

/// Returns the code in an S3 error document, such as `NoSuchKey`.
fn error_code(body: &[u8]) -> Option<String> {
    let (_, rest) = std::str::from_utf8(body).ok()?.split_once("<Code>")?;
    let (code, _) = rest.split_once("</Code>")?;
    let word = (1..=64).contains(&code.len()) && code.chars().all(|c| c.is_ascii_alphabetic() || c == '.');
    word.then(|| code.to_owned())
}
