//! TLS on the client port.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};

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
    config: Reloading<(Arc<ServerConfig>, Option<SystemTime>)>,
    verifies_clients: bool,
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
        let config = Reloading::start("client port's certificate", paths, move |files| {
            let mut material = Material::new();
            let roots = ca.as_ref().map(|ca| material.authorities(files, ca)).transpose()?;
            let identity = material.identity(files, &identity)?;
            let verifier = match roots {
                Some(roots) => WebPkiClientVerifier::builder_with_provider(roots, provider())
                    .allow_unauthenticated()
                    .build()
                    .expect("there is a CA"),
                None => WebPkiClientVerifier::no_client_auth(),
            };
            Ok((server_config(&identity, verifier), material.accept()))
        })?;
        Ok(Self { config, verifies_clients: client_ca.is_some() })
    }

    /// Issues a certificate for `names` and for loopback, with the secret's CA. It accepts no client certificates.
    pub fn from_secret(secret: &Secret, names: &[HostName]) -> Self {
        let config = server_config(&secret.client_port(names), WebPkiClientVerifier::no_client_auth());
        Self { config: Reloading::fixed((config, None)), verifies_clients: false }
    }

    /// Returns the first expiry among the chain and the CAs, and whether reloading fails.
    pub fn status(&self) -> FileStatus {
        let (_, expiry) = *self.config.get();
        self.config.status(expiry)
    }

    pub(crate) fn config(&self) -> Arc<ServerConfig> {
        let (config, _) = &*self.config.get();
        Arc::clone(config)
    }

    pub(crate) fn verifies_clients(&self) -> bool {
        self.verifies_clients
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
