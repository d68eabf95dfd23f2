//! Mutual TLS between nodes.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, TlsStream};

use crate::cause::Cause;
use crate::files::Files;
use crate::material::{IdentityPaths, Material, check_name, provider};
use crate::refusal::{Refusal, Refusals};
use crate::reload::{FileStatus, Reloading};
use crate::{SecurityError, handshake};

/// A node's certificate for mutual TLS 1.3 with its peers. Clones share the files and the counters.
///
/// The certificate of node `N` must have the DNS name `bequest-node-N` among its subject alternative names, and be
/// valid for both server and client authentication. Each side of a link checks that name. Host names are not checked.
#[derive(Clone, Debug)]
pub struct PeerTls {
    node: u64,
    configs: Reloading<Configs>,
    refusals: Arc<Refusals>,
}

struct Configs {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
    expiry: Option<SystemTime>,
}

impl PeerTls {
    /// Loads the certificate chain and key of `node`, and the CA certificates that peers are verified against.
    ///
    /// # Errors
    /// If a file is unreadable or invalid, or if a peer with the same `ca` would refuse the certificate.
    pub fn load(
        node: u64,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
        ca: impl AsRef<Path>,
    ) -> Result<Self, SecurityError> {
        let identity = IdentityPaths::new(certificate.as_ref(), key.as_ref());
        let ca = ca.as_ref().to_owned();
        let paths = [identity.to_vec(), vec![ca.clone()]].concat();
        let configs = Reloading::start("peer certificate", paths, move |files| configs(node, &identity, &ca, files))?;
        Ok(Self { node, configs, refusals: Arc::new(Refusals::new("peer")) })
    }

    /// Returns the node that the certificate is for.
    pub fn node(&self) -> u64 {
        self.node
    }

    /// Returns the first expiry among the chain and the CAs, and whether reloading fails.
    pub fn status(&self) -> FileStatus {
        self.configs.status(self.configs.get().expiry)
    }

    /// Returns the counts of refused incoming connections.
    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// Starts TLS on an outgoing connection, and verifies that the other side is `peer`.
    #[doc(hidden)]
    pub async fn connect(&self, peer: u64, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let connector = TlsConnector::from(Arc::clone(&self.configs.get().client));
        Ok(Box::pin(connector.connect(node_name(peer), stream)).await?.into())
    }

    /// Starts TLS on an incoming connection, or records the refusal. The caller must still call [`Self::check_node`].
    #[doc(hidden)]
    pub async fn accept(&self, stream: TcpStream, from: SocketAddr) -> Option<TlsStream<TcpStream>> {
        let record = |error: &io::Error| {
            if let Some(refusal) = Refusal::of_io(error) {
                self.refusals.record(&refusal, from);
            }
        };
        handshake::accept(Arc::clone(&self.configs.get().server), stream, record).await.map(Into::into)
    }

    /// Completes once a reload no longer trusts the other side's certificate. An expiry since this call does not count.
    #[doc(hidden)]
    pub fn withdrawal(&self, stream: &TlsStream<TcpStream>) -> impl Future<Output = ()> + use<> {
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let linked_at = UnixTime::now();
        let mut configs = self.configs.subscribe();
        async move {
            let is_withdrawn = |configs: &Arc<Configs>| {
                let verify = |(own, issuers)| configs.verifier.verify_client_cert(own, issuers, linked_at);
                chain.split_first().map(verify).is_some_and(|verdict| verdict.is_err())
            };
            if configs.wait_for(is_withdrawn).await.is_err() {
                pending::<()>().await;
            }
        }
    }

    /// Checks that the other side's certificate is that of `peer`.
    #[doc(hidden)]
    pub fn check_node(stream: &TlsStream<TcpStream>, peer: u64) -> Result<(), Refusal> {
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).ok_or(Cause::NoCertificate)?;
        check_name(certificate, &node_name(peer)).map_err(|error| Refusal::of_tls(&error))
    }
}

/// Returns the DNS name that a node's certificate must have. The name has a single label, so no wildcard certificate
/// matches it.
fn node_name(node: u64) -> ServerName<'static> {
    format!("bequest-node-{node}").try_into().expect("a valid DNS name")
}

fn configs(node: u64, paths: &IdentityPaths, ca: &Path, files: &Files) -> Result<Configs, SecurityError> {
    let mut material = Material::new();
    let roots = material.authorities(files, ca)?;
    let identity = material.identity(files, paths)?;
    let provider = provider();
    let of_clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
    let of_clients = of_clients.build().expect("there is a CA");
    let of_servers = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider));
    let of_servers = of_servers.build().expect("there is a CA");

    let (certificate, intermediates) = identity.chain();
    let now = UnixTime::now();
    let as_server = of_servers.verify_server_cert(certificate, intermediates, &node_name(node), &[], now);
    as_server.and_then(|_| of_clients.verify_client_cert(certificate, intermediates, now)).map_err(|error| {
        let problem = format!(
            "peers would refuse it: {}; it needs the DNS name bequest-node-{node}, the usages serverAuth and \
             clientAuth, and an issuer in {}",
            Refusal::of_tls(&error),
            ca.display()
        );
        SecurityError::invalid(&paths.certificate, problem)
    })?;

    let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3")
        .with_webpki_verifier(of_servers)
        .with_client_cert_resolver(identity.resolver());
    let mut server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3")
        .with_client_cert_verifier(Arc::clone(&of_clients))
        .with_cert_resolver(identity.resolver());
    // A resumed session would skip the check of the certificate, which may have expired since.
    client.resumption = Resumption::disabled();
    server.send_tls13_tickets = 0;
    Ok(Configs { client: Arc::new(client), server: Arc::new(server), verifier: of_clients, expiry: material.accept() })
}
