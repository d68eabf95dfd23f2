//! TLS on the client port.

use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};
use tokio::sync::watch;

use crate::files::Files;
use crate::material::{Identity, IdentityPaths, Material, check_name, provider};
use crate::reload::{FileStatus, Reloading};
use crate::tokens::Access;
use crate::{HostName, Secret, SecurityError};

const READ_ONLY_NAME: &str = "bequest-read-only";

/// The certificate of a client port, and optionally the CA of client certificates. Clones share the files.
///
/// It offers TLS 1.2 and 1.3, and the protocols `h2` and `http/1.1`. An invalid client certificate fails the handshake.
/// A missing one does not, because health checks have none: [`ClientPort`](crate::ClientPort) refuses its requests.
///
/// A client certificate grants write access, unless it has the DNS name `bequest-read-only`.
#[derive(Clone, Debug)]
pub struct ServerTls {
    config: Reloading<Loaded>,
    verifies_clients: bool,
}

struct Loaded {
    config: Arc<ServerConfig>,
    identity: Identity,
    verifier: Arc<dyn ClientCertVerifier>,
    ca_file: Vec<u8>,
    expiry: Option<SystemTime>,
}

/// The settings of one handshake, and the reloads that follow them.
pub(crate) struct Generation(watch::Receiver<Arc<Loaded>>);

impl Generation {
    pub(crate) fn config(&mut self) -> Arc<ServerConfig> {
        Arc::clone(&self.0.borrow_and_update().config)
    }

    /// Completes once a reload no longer trusts a client's `chain`. An expiry since this call does not count.
    pub(crate) fn withdrawal(mut self, chain: Vec<CertificateDer<'static>>) -> impl Future<Output = ()> {
        let accepted_at = UnixTime::now();
        async move {
            while self.0.changed().await.is_ok() {
                let loaded = Arc::clone(&self.0.borrow_and_update());
                if !loaded.trusts(&chain, accepted_at) {
                    return;
                }
            }
            pending::<()>().await;
        }
    }
}

impl ServerTls {
    /// Loads the certificate chain and its key, and the CA certificates that clients are verified against.
    ///
    /// # Errors
    /// If a file is unreadable or invalid, or the chain or every CA has expired.
    pub fn load(
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
        client_ca: Option<&Path>,
    ) -> Result<Self, SecurityError> {
        let identity = IdentityPaths::new(certificate.as_ref(), key.as_ref());
        let ca = client_ca.map(Path::to_owned);
        let mut paths = identity.to_vec();
        if let Some(ca) = &ca {
            paths.push(ca.clone());
        }
        let same_ca = ca.clone();
        let parse = move |files: &Files| {
            let mut material = Material::new();
            let roots = ca.as_ref().map(|ca| material.authorities(files, ca)).transpose()?;
            let identity = material.identity(files, &identity)?;
            let ca_file = ca.as_ref().map(|ca| files.bytes(ca).to_vec()).unwrap_or_default();
            Ok(Loaded { ca_file, expiry: material.accept(), ..Loaded::new(identity, roots) })
        };
        let narrow = move |loaded: &Loaded, files: &Files| loaded.with_authorities(files, same_ca.as_ref()?);
        let config = Reloading::start_narrowing("client port's certificate", paths, parse, narrow)?;
        Ok(Self { config, verifies_clients: client_ca.is_some() })
    }

    /// Issues a certificate for `names` and for loopback, with the secret's CA. It accepts no client certificates.
    pub fn from_secret(secret: &Secret, names: &[HostName]) -> Self {
        let loaded = Loaded::new(secret.client_port(names), None);
        Self { config: Reloading::fixed(loaded), verifies_clients: false }
    }

    /// Returns the first expiry among the chain and the CAs, and whether reloading fails.
    pub fn status(&self) -> FileStatus {
        self.config.status(self.config.get().expiry)
    }

    pub(crate) fn generation(&self) -> Generation {
        Generation(self.config.subscribe())
    }

    pub(crate) fn verifies_clients(&self) -> bool {
        self.verifies_clients
    }
}

impl Loaded {
    fn new(identity: Identity, roots: Option<Arc<RootCertStore>>) -> Self {
        let verifier = match roots {
            Some(roots) => WebPkiClientVerifier::builder_with_provider(roots, provider())
                .allow_unauthenticated()
                .build()
                .expect("there is a CA"),
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let config = server_config(&identity, Arc::clone(&verifier));
        Self { config, identity, verifier, ca_file: Vec::new(), expiry: None }
    }

    /// Follows a changed CA file although a reload has failed. An invalid one trusts nobody, unless it has only grown.
    fn with_authorities(&self, files: &Files, ca: &Path) -> Option<Self> {
        let ca_file = files.bytes(ca);
        if ca_file == self.ca_file {
            return None;
        }
        let roots = Material::new().authorities(files, ca).ok();
        if roots.is_none() && (ca_file.starts_with(&self.ca_file) || ca_file.ends_with(&self.ca_file)) {
            return None;
        }
        Some(Self { ca_file: ca_file.to_vec(), expiry: self.expiry, ..Self::new(self.identity.clone(), roots) })
    }

    fn trusts(&self, chain: &[CertificateDer<'_>], at: UnixTime) -> bool {
        let Some((own, issuers)) = chain.split_first() else { return true };
        self.verifier.offer_client_auth() && self.verifier.verify_client_cert(own, issuers, at).is_ok()
    }
}

fn server_config(identity: &Identity, verifier: Arc<dyn ClientCertVerifier>) -> Arc<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the provider has the default versions")
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(identity.resolver());
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // A resumed session would skip the check of the client's certificate, which may have expired since.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Arc::new(config)
}

/// The access that a verified client certificate grants.
pub(crate) fn access_of(certificate: &CertificateDer<'_>) -> Access {
    let name = ServerName::try_from(READ_ONLY_NAME).expect("a valid DNS name");
    match check_name(certificate, &name) {
        Err(rustls::Error::InvalidCertificate(
            rustls::CertificateError::NotValidForName | rustls::CertificateError::NotValidForNameContext { .. },
        )) => Access::ReadWrite,
        // Names that cannot be parsed may include the restriction.
        Ok(()) | Err(_) => Access::ReadOnly,
    }
}
