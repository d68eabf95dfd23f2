//! TLS between nodes with raw public keys (RFC 7250), which each process publishes in its registration.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rcgen::{KeyPair, PKCS_ED25519, PublicKeyData};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, ServerConfig,
    SignatureScheme,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, TlsStream};

use crate::handshake;
use crate::material::provider;
use crate::refusal::{Refusal, Refusals};

/// The key pair of one process. It exists only in memory. Clones share it.
#[derive(Clone, Debug)]
pub struct PeerKey {
    key: Arc<CertifiedKey>,
    server: Arc<ServerConfig>,
    refusals: Arc<Refusals>,
}

impl PeerKey {
    /// Makes a new Ed25519 key pair.
    ///
    /// # Panics
    /// If the operating system provides no random numbers.
    pub fn generate() -> Self {
        let pair = KeyPair::generate_for(&PKCS_ED25519).expect("the system provides random numbers");
        let private = PrivateKeyDer::Pkcs8(pair.serialize_der().into());
        let signer = provider().key_provider.load_private_key(private).expect("the provider has Ed25519");
        let key = Arc::new(CertifiedKey::new(vec![pair.subject_public_key_info().into()], signer));
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("the provider has TLS 1.3")
            .with_client_cert_verifier(Verifier::new(None))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&key))));
        server.send_tls13_tickets = 0;
        Self { key, server: Arc::new(server), refusals: Arc::new(Refusals::new("peer")) }
    }

    /// Returns the public key, as a DER `SubjectPublicKeyInfo`.
    pub fn public(&self) -> &[u8] {
        &self.key.cert[0]
    }

    /// Returns the log of refused incoming connections.
    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// Starts TLS on an outgoing connection, and verifies that the other side has the key `expected`.
    ///
    /// # Errors
    /// If the connection or the handshake fails.
    pub async fn connect(&self, expected: &[u8], stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("the provider has TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Verifier::new(Some(expected.to_vec())))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&self.key))));
        config.resumption = Resumption::disabled();
        let name = ServerName::from(stream.peer_addr()?.ip());
        Ok(Box::pin(TlsConnector::from(Arc::new(config)).connect(name, stream)).await?.into())
    }

    /// Starts TLS on an incoming connection. That proves only that the other side has the key that it has presented, so
    /// the caller must still check [that key](Self::presented).
    pub async fn accept(&self, stream: TcpStream, from: SocketAddr) -> Option<TlsStream<TcpStream>> {
        let record = |error: &io::Error| match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            // A peer that still dials this node's previous process rejects the key.
            None | Some(Error::AlertReceived(_)) => {}
            Some(error) => self.refusals.record(&Refusal::of_tls(error), from),
        };
        handshake::accept(Arc::clone(&self.server), stream, record).await.map(Into::into)
    }

    /// Returns the other side's public key.
    pub fn presented(stream: &TlsStream<TcpStream>) -> Option<&[u8]> {
        stream.get_ref().1.peer_certificates()?.first().map(AsRef::as_ref)
    }
}

/// Checks that the other side holds its key.
#[derive(Debug)]
struct Verifier {
    /// The only key that a server may have. A listener learns who calls only after the handshake.
    server: Option<Vec<u8>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn new(server: Option<Vec<u8>>) -> Arc<Self> {
        Arc::new(Self { server, algorithms: provider().signature_verification_algorithms })
    }

    fn verify(&self, message: &[u8], key: &[u8], signed: &DigitallySignedStruct) -> Signed {
        verify_tls13_signature_with_raw_key(message, &key.into(), signed, &self.algorithms)
    }
}

type Signed = Result<HandshakeSignatureValid, Error>;

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.server.as_deref() == Some(key) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
    }

    fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Signed {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(&self, message: &[u8], key: &CertificateDer<'_>, by: &DigitallySignedStruct) -> Signed {
        self.verify(message, key, by)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Signed {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(&self, message: &[u8], key: &CertificateDer<'_>, by: &DigitallySignedStruct) -> Signed {
        self.verify(message, key, by)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
