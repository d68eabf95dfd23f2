//! The client's side of connections to a node or to ZooKeeper.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::SystemTime;

use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::material::{Identity, IdentityPaths, Material, provider};
use crate::refusal::Refusal;
use crate::reload::{FileStatus, Reloading};
use crate::tokens::parse_token;
use crate::{Access, Cause, Secret, SecurityError};

/// A connection, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static> Stream for S {}

/// The CA that a client trusts, and optionally its own certificate. Clones share the files.
///
/// The server's certificate must name the host or IP address that the client connects to.
#[derive(Clone, Debug)]
pub struct ClientTls {
    config: Reloading<(Arc<ClientConfig>, Option<SystemTime>)>,
    /// The fingerprint of the secret that the settings derive from.
    secret: Option<Arc<str>>,
}

impl ClientTls {
    /// Loads the CA certificates, and the client's certificate chain and key.
    ///
    /// # Errors
    /// If a file is unreadable or invalid, or the chain or every CA has expired.
    pub fn load(ca: impl AsRef<Path>, certificate_and_key: Option<(&Path, &Path)>) -> Result<Self, SecurityError> {
        let ca = ca.as_ref().to_owned();
        let identity = certificate_and_key.map(|(certificate, key)| IdentityPaths::new(certificate, key));
        let paths = identity.iter().flat_map(IdentityPaths::to_vec).chain([ca.clone()]).collect();
        let config = Reloading::start("client's TLS files", paths, move |files| {
            let mut material = Material::new();
            let roots = material.authorities(files, &ca)?;
            let identity = identity.as_ref().map(|paths| material.identity(files, paths)).transpose()?;
            Ok((client_config(roots, identity.as_ref()), material.accept()))
        })?;
        Ok(Self { config, secret: None })
    }

    /// Trusts the secret's CA, and presents no certificate.
    pub fn from_secret(secret: &Secret) -> Self {
        Self::with_identity(secret, None)
    }

    /// Trusts the secret's CA, and presents a certificate that opens its dedicated ensemble.
    #[doc(hidden)]
    pub fn for_zookeeper(secret: &Secret) -> Self {
        Self::with_identity(secret, Some(&secret.zookeeper_client()))
    }

    fn with_identity(secret: &Secret, identity: Option<&Identity>) -> Self {
        let config = Reloading::fixed((client_config(secret.roots(), identity), None));
        Self { config, secret: Some(secret.fingerprint().into()) }
    }

    /// Returns whether the client has a certificate of its own.
    #[doc(hidden)]
    pub fn has_certificate(&self) -> bool {
        self.config().client_auth_cert_resolver.has_certs()
    }

    /// Returns whether the settings derive from a [`Secret`].
    #[doc(hidden)]
    pub fn is_from_secret(&self) -> bool {
        self.secret.is_some()
    }

    /// Explains an error of a handshake with these settings. Returns `None` unless TLS itself has failed.
    #[doc(hidden)]
    pub fn refusal(&self, error: &io::Error) -> Option<Refusal> {
        let refusal = Refusal::of_io(error)?;
        let (Some(fingerprint), Cause::UnknownCa) = (&self.secret, refusal.cause()) else { return Some(refusal) };
        let detail = format!(
            "the server's certificate is not from the secret with the fingerprint {fingerprint}; copy the cluster's \
             secret again. `bequest secret show` prints the fingerprint on each host"
        );
        Some(Refusal::new(Cause::WrongSecret, detail))
    }

    /// Returns the current configuration. Call this for each connection, so that reloads take effect.
    pub fn config(&self) -> Arc<ClientConfig> {
        let (config, _) = &*self.config.get();
        Arc::clone(config)
    }

    /// Returns the first expiry among the client's chain and the CAs, and whether reloading fails.
    pub fn status(&self) -> FileStatus {
        let (_, expiry) = *self.config.get();
        self.config.status(expiry)
    }
}

fn client_config(roots: Arc<RootCertStore>, identity: Option<&Identity>) -> Arc<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the provider has the default versions")
        .with_root_certificates(roots);
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(identity.resolver()),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

/// How to connect and authenticate to a node's client port. The default is plaintext without a token.
#[derive(Clone, Default)]
pub struct ClientCredentials {
    tls: Option<ClientTls>,
    /// The token as it was given or first read.
    token: Option<Arc<str>>,
    token_file: Option<Reloading<String>>,
}

impl ClientCredentials {
    /// Uses TLS with the secret's CA, and its read-write token.
    pub fn from_secret(secret: &Secret) -> Self {
        Self::default().with_tls(ClientTls::from_secret(secret)).with_token(&secret.token(Access::ReadWrite))
    }

    /// Uses TLS for every connection, whatever the endpoint's scheme.
    #[must_use]
    pub fn with_tls(self, tls: ClientTls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Uses a bearer token.
    #[must_use]
    pub fn with_token(self, token: &str) -> Self {
        Self { token: Some(token.into()), token_file: None, ..self }
    }

    /// Uses the bearer token that is the only content of a file. The file is reloaded when it changes.
    ///
    /// # Errors
    /// If the file is unreadable, or holds anything else.
    pub fn with_token_file(self, path: impl AsRef<Path>) -> Result<Self, SecurityError> {
        let path = path.as_ref().to_owned();
        let file =
            Reloading::start("client's token", vec![path.clone()], move |files| files.parse(&path, parse_token))?;
        Ok(Self { token: Some(file.get().as_str().into()), token_file: Some(file), ..self })
    }

    /// Returns whether connections use TLS.
    pub fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns the token, to be sent as `Authorization: Bearer TOKEN`. Call this for each request, so that reloads take
    /// effect.
    pub fn current_token(&self) -> Option<String> {
        let reloaded = self.token_file.as_ref().map(|file| String::clone(&file.get()));
        reloaded.or_else(|| self.token.as_deref().map(str::to_owned))
    }

    /// Returns the token as it was given or first read.
    #[deprecated(since = "0.1.1", note = "use `current_token`, which follows the token file")]
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Connects to `[http[s]://]host:port`. `alpn` is `b"h2"` or `b"http/1.1"`. The caller sets the time limit.
    ///
    /// # Errors
    /// If the connection or the handshake fails. The kind is `InvalidInput` for an `https` endpoint without TLS, and
    /// `PermissionDenied` for a failure of TLS.
    pub async fn connect(&self, endpoint: &str, alpn: &[u8]) -> io::Result<Box<dyn Stream>> {
        let (scheme, address) = endpoint.split_once("://").unwrap_or(("", endpoint));
        let address = address.trim_end_matches('/');
        if self.tls.is_none() && scheme.eq_ignore_ascii_case("https") {
            let message = format!("{endpoint} uses TLS, but no CA certificate is configured (--cacert)");
            return Err(io::Error::new(ErrorKind::InvalidInput, message));
        }
        let stream = crate::dial::connect(address).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return Ok(Box::new(stream)) };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name =
            ServerName::try_from(host.to_owned()).map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))?;
        let mut config = ClientConfig::clone(&tls.config());
        config.alpn_protocols = vec![alpn.to_vec()];
        let stream = Box::pin(TlsConnector::from(Arc::new(config)).connect(name, stream)).await;
        let stream = stream.map_err(|error| tls.refusal(&error).map_or(error, denied))?;
        Ok(Box::new(Explained(stream)))
    }
}

fn explain(error: io::Error) -> io::Error {
    Refusal::of_io(&error).map_or(error, denied)
}

fn denied(refusal: Refusal) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, refusal)
}

/// Explains errors after the handshake: in TLS 1.3, the rejection of a client's certificate arrives with the first
/// read.
struct Explained(TlsStream<TcpStream>);

impl AsyncRead for Explained {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, to).map_err(explain)
    }
}

impl AsyncWrite for Explained {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, from)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

/// Hides the token.
impl fmt::Debug for ClientCredentials {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let token = self.token.as_ref().map(|_| "***");
        formatter.debug_struct("ClientCredentials").field("tls", &self.tls).field("token", &token).finish()
    }
}
