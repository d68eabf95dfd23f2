//! A cluster's secret, and the certificates and tokens that derive from it.
//!
//! The secret is the private key of the cluster's CA. Every holder signs its own copy of the CA's certificate. The copies
//! have the same subject and key, so they are interchangeable, and nothing has to be exchanged or renewed.

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use rustls::RootCertStore;
use rustls::pki_types::PrivateKeyDer;

use crate::SecurityError;
use crate::files::{BYTE_ORDER_MARK, Files};
use crate::material::Identity;
use crate::names::HostName;
use crate::tokens::Access;

const DEDICATED_PREFIX: &str = "bequest-dedicated-";
const SHARED_PREFIX: &str = "bequest-shared-";
/// Every server's certificate has these, for gateways and for tools on its own host.
const LOOPBACK_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
const FINGERPRINT_DIGITS: usize = 16;
const READABLE_BY_ALL: u32 = 0o004;

/// How a [`Secret`] protects a cluster's data in ZooKeeper.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EnsembleKind {
    /// The ensemble is the cluster's own. Its servers have certificates from the secret, and admit nobody without one.
    Dedicated,
    /// The ensemble has other users. The cluster's znodes are private to a digest password from the secret.
    Shared,
}

impl EnsembleKind {
    fn prefix(self) -> &'static str {
        match self {
            Self::Dedicated => DEDICATED_PREFIX,
            Self::Shared => SHARED_PREFIX,
        }
    }
}

/// The one secret of a cluster: a line of text, from which its certificates, tokens and ZooKeeper credentials derive.
///
/// Give it to nodes and operators. Clients need only the [CA's certificate](Self::ca_pem) and a [token](Self::token),
/// which do not open ZooKeeper. Nothing that derives from it expires. `Debug` shows only its fingerprint.
#[derive(Clone)]
pub struct Secret(Arc<AssertUnwindSafe<Authority>>);

/// It never changes, so a panic cannot leave it inconsistent.
struct Authority {
    kind: EnsembleKind,
    fingerprint: String,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

/// A certificate of the cluster's CA, and its new key.
pub(crate) struct Issued {
    certificate: Certificate,
    key: KeyPair,
}

impl Secret {
    /// Makes a new secret.
    ///
    /// # Panics
    /// If the operating system provides no random numbers.
    pub fn generate(kind: EnsembleKind) -> Self {
        Self::with_key(kind, new_key())
    }

    /// Reads a file that holds only the secret. Unlike other security files, it is not reloaded.
    ///
    /// # Errors
    /// If the file is unreadable, or holds anything else.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, SecurityError> {
        let path = path.as_ref();
        let secret = Files::read(&[path.to_owned()])?.parse(path, Self::parse)?;
        if path.metadata().is_ok_and(|file| file.is_file() && file.mode() & READABLE_BY_ALL != 0) {
            tracing::warn!(path = %path.display(), "every user of this host may read the secret; run `chmod o-r` on it");
        }
        Ok(secret)
    }

    /// Parses the text of a secret. White space is ignored, because a terminal or an email may wrap the line.
    ///
    /// # Errors
    /// The problem and its remedy. It never quotes the text.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text: String = text.chars().filter(|c| !c.is_whitespace() && *c != BYTE_ORDER_MARK).collect();
        if text.is_empty() {
            return Err("there is no secret; copy the cluster's, or make one with `bequest secret new`".to_owned());
        }
        let kinds = [EnsembleKind::Dedicated, EnsembleKind::Shared];
        let found = kinds.into_iter().find_map(|kind| Some((kind, text.strip_prefix(kind.prefix())?)));
        let (kind, encoded) = found.ok_or(format!(
            "not a secret: expected only a line that starts with {DEDICATED_PREFIX} or {SHARED_PREFIX}; copy it again"
        ))?;
        // The encoding holds both halves of the key, and they must match, so no mistyped secret is valid.
        let key = URL_SAFE_NO_PAD.decode(encoded).ok().and_then(|der| {
            KeyPair::from_pkcs8_der_and_sign_algo(&der.as_slice().into(), &PKCS_ECDSA_P256_SHA256).ok()
        });
        let key = key.ok_or("the secret is incomplete or mistyped; copy the whole line again")?;
        Ok(Self::with_key(kind, key))
    }

    fn with_key(kind: EnsembleKind, key: KeyPair) -> Self {
        let hash = blake3::Hasher::new().update(kind.prefix().as_bytes()).update(key.public_key_raw()).finalize();
        let fingerprint = hash.to_hex()[..FINGERPRINT_DIGITS].to_owned();
        let mut parameters = CertificateParams::default();
        // A trust store keeps one CA for each subject, so every secret needs its own.
        parameters.distinguished_name.push(DnType::CommonName, format!("bequest CA {fingerprint}"));
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let issuer = CertifiedIssuer::self_signed(parameters, key).expect("the parameters are valid");
        Self(Arc::new(AssertUnwindSafe(Authority { kind, fingerprint, issuer })))
    }

    /// Returns the secret as its one line of text.
    pub fn reveal(&self) -> String {
        format!("{}{}", self.0.kind.prefix(), URL_SAFE_NO_PAD.encode(self.key_bytes()))
    }

    /// Returns the kind of ensemble that the secret is for.
    pub fn ensemble(&self) -> EnsembleKind {
        self.0.kind
    }

    /// Returns 16 hexadecimal digits that identify the secret. They are public: every certificate's issuer has them.
    pub fn fingerprint(&self) -> &str {
        &self.0.fingerprint
    }

    /// Returns the certificate with which clients verify the nodes, as PEM. It is public.
    pub fn ca_pem(&self) -> String {
        self.0.issuer.pem()
    }

    /// Returns the bearer token that grants `access` on the nodes' client ports.
    pub fn token(&self, access: Access) -> String {
        self.derive(match access {
            Access::ReadOnly => "bequest 2027-01-06 read-only token",
            Access::ReadWrite => "bequest 2027-01-06 read-write token",
        })
    }

    /// Returns the user and the password of the digest identity for a shared ensemble.
    #[doc(hidden)]
    pub fn zookeeper_digest(&self) -> (&'static str, String) {
        ("bequest", self.derive("bequest 2027-01-06 zookeeper digest password"))
    }

    /// Returns the key store of a ZooKeeper server with these names, as PEM. It opens all ports of the ensemble.
    #[doc(hidden)]
    pub fn zookeeper_server_pem(&self, names: &[HostName]) -> String {
        let usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let Issued { certificate, key } = self.issue("bequest zookeeper server", names, usages);
        key.serialize_pem() + &certificate.pem()
    }

    pub(crate) fn zookeeper_client(&self) -> Identity {
        self.issue("bequest", &[], vec![ExtendedKeyUsagePurpose::ClientAuth]).into_identity()
    }

    pub(crate) fn client_port(&self, names: &[HostName]) -> Identity {
        self.issue("bequest node", names, vec![ExtendedKeyUsagePurpose::ServerAuth]).into_identity()
    }

    pub(crate) fn roots(&self) -> Arc<RootCertStore> {
        let mut roots = RootCertStore::empty();
        roots.add(self.0.issuer.der().clone()).expect("the certificate is well-formed");
        Arc::new(roots)
    }

    fn issue(&self, subject: &str, names: &[HostName], usages: Vec<ExtendedKeyUsagePurpose>) -> Issued {
        let mut all: Vec<String> = names.iter().map(HostName::to_string).collect();
        if usages.contains(&ExtendedKeyUsagePurpose::ServerAuth) {
            all.extend(LOOPBACK_NAMES.map(str::to_owned));
        }
        all.sort_unstable();
        all.dedup();
        let mut parameters = CertificateParams::new(all).expect("host names are ASCII");
        parameters.distinguished_name.push(DnType::CommonName, subject);
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = usages;
        // Strict verifiers, such as Python's since 3.13, require it.
        parameters.use_authority_key_identifier_extension = true;
        let key = new_key();
        let certificate = parameters.signed_by(&key, &self.0.issuer).expect("the parameters are valid");
        Issued { certificate, key }
    }

    fn derive(&self, context: &str) -> String {
        blake3::Hash::from(blake3::derive_key(context, self.key_bytes())).to_hex().to_string()
    }

    fn key_bytes(&self) -> &[u8] {
        self.0.issuer.key().serialized_der()
    }
}

impl Issued {
    fn into_identity(self) -> Identity {
        Identity::generated(self.certificate.der().clone(), PrivateKeyDer::Pkcs8(self.key.serialize_der().into()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Secret").field("fingerprint", &self.fingerprint()).finish_non_exhaustive()
    }
}

/// ZooKeeper's PEM reader does not support Ed25519.
fn new_key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("the system provides random numbers")
}
