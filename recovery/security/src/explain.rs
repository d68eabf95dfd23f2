//! TLS errors in words, each with its remedy.

use std::time::{Duration, UNIX_EPOCH};

use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};

use crate::cause::Cause;

pub(crate) const SUPPORTED_KEYS: &str = "ECDSA P-256 or P-384, Ed25519, or RSA of 2048 to 4096 bits";
/// Bounds text that can quote a stranger's certificate.
const QUOTE_CHARS_MAX: usize = 300;

/// Returns the cause of `error`, and the text that follows the cause's own.
pub(crate) fn explain(error: &Error) -> (Cause, String) {
    let text = match error {
        Error::InvalidCertificate(error) => return certificate(error),
        Error::NoCertificatesPresented => {
            return (Cause::NoCertificate, "give the other side a certificate".to_owned());
        }
        Error::AlertReceived(alert) => format!("the other side {} (alert {alert:?})", rejection(*alert)),
        Error::InvalidMessage(_) => {
            "the other side does not use TLS; check the port, and enable TLS on both".to_owned()
        }
        Error::NoApplicationProtocol => "the other side offers neither HTTP/1.1 nor HTTP/2; check the port".to_owned(),
        Error::PeerIncompatible(
            PeerIncompatible::NoSignatureSchemesInCommon
            | PeerIncompatible::NoCertificateRequestSignatureSchemesInCommon,
        ) => format!("the two sides have no key type in common; use {SUPPORTED_KEYS}"),
        Error::PeerIncompatible(
            PeerIncompatible::IncorrectCertificateTypeExtension | PeerIncompatible::UnsolicitedCertificateTypeExtension,
        ) => "only one side has a peer certificate; give every node one, or none".to_owned(),
        Error::PeerIncompatible(why) => {
            format!("the two sides have no TLS version or cipher in common; enable TLS 1.3 on the other side ({why:?})")
        }
        other => quote(other),
    };
    (Cause::Handshake, text)
}

fn certificate(error: &CertificateError) -> (Cause, String) {
    use CertificateError as Bad;
    const CHAIN: &str = "it or an intermediate";
    match error {
        Bad::UnknownIssuer => (
            Cause::UnknownCa,
            "add its issuer to the CA file, or append the intermediate certificates to its own file. A CA file that \
             was made from a secret fits only that secret"
                .to_owned(),
        ),
        Bad::ApplicationVerificationFailure => (Cause::UnknownKey, "another process answers".to_owned()),
        Bad::BadSignature => (
            Cause::UnknownCa,
            "its issuer only has the name of a trusted CA, or an RSA key is below 2048 bits; update the CA file, or \
             replace the key"
                .to_owned(),
        ),
        Bad::ExpiredContext { not_after, .. } => {
            (Cause::Expired, format!("{CHAIN} expired at {}; renew it", date(*not_after)))
        }
        Bad::NotValidYetContext { not_before, .. } => {
            (Cause::Expired, format!("{CHAIN} is not valid before {}; check both clocks", date(*not_before)))
        }
        Bad::Expired | Bad::NotValidYet => (Cause::Expired, "renew it, and check both clocks".to_owned()),
        Bad::NotValidForName | Bad::NotValidForNameContext { .. } => (
            Cause::WrongName,
            format!(
                "{}; add the name to its subjectAltName, as the common name (CN) does not count. For a node with a \
                 secret, use --http-names",
                quote(error)
            ),
        ),
        Bad::InvalidPurpose | Bad::InvalidPurposeContext { .. } => {
            (Cause::Handshake, format!("{}; issue it with extendedKeyUsage=serverAuth,clientAuth", quote(error)))
        }
        Bad::UnsupportedSignatureAlgorithmContext { .. }
        | Bad::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => (
            Cause::Handshake,
            format!("the certificate has an unsupported signature, such as SHA-1; use SHA-256, and {SUPPORTED_KEYS}"),
        ),
        Bad::Other(other) => (Cause::Handshake, other.0.downcast_ref().map_or_else(|| quote(other), defect)),
        other => (Cause::Handshake, format!("the certificate is malformed; issue it again ({})", quote(other))),
    }
}

fn defect(error: &webpki::Error) -> String {
    use webpki::Error as Bad;
    let text = match error {
        Bad::UnsupportedCertVersion => {
            "the certificate is X.509 version 1, and version 3 is required; issue it with an extension such as \
             subjectAltName (`openssl x509 -req -extfile FILE`)"
        }
        Bad::CaUsedAsEndEntity => {
            "the certificate is marked as a CA, as `openssl req -x509` marks self-signed ones; issue it with `-addext \
             basicConstraints=critical,CA:FALSE`"
        }
        Bad::EndEntityUsedAsCa => {
            "an intermediate certificate is not marked as a CA; issue it with basicConstraints=critical,CA:TRUE"
        }
        Bad::PathLenConstraintViolated | Bad::MaximumPathDepthExceeded => {
            "the chain has more intermediates than allowed; shorten it, or raise the pathlen of its CAs"
        }
        Bad::NameConstraintViolation => {
            "the certificate has a name that its CA's nameConstraints forbid; remove the name, or use another CA"
        }
        Bad::UnsupportedCriticalExtension => {
            "the certificate has an unknown critical extension; issue it without `critical` on that extension"
        }
        other => return format!("the certificate is malformed; issue it again ({})", quote(other)),
    };
    text.to_owned()
}

/// Describes the other side's alert, with a remedy. An alert names only the kind of problem.
fn rejection(alert: AlertDescription) -> &'static str {
    use AlertDescription as Alert;
    match alert {
        Alert::CertificateRequired => "requires a client certificate; configure one, with its key",
        Alert::UnknownCA | Alert::DecryptError => {
            "does not trust this side's certificate; add the issuer to its CA file, or append the intermediates here"
        }
        Alert::CertificateExpired => "finds this side's certificate out of date; renew it, and check both clocks",
        Alert::UnsupportedCertificate => {
            "rejects the usage of this side's certificate; issue it with extendedKeyUsage=serverAuth,clientAuth"
        }
        Alert::BadCertificate | Alert::CertificateUnknown => {
            "rejects this side's certificate, or misses it; check its issuer, its names and that it has CA:FALSE, and \
             see the other side's log"
        }
        Alert::ProtocolVersion => "supports no TLS version of this side; enable TLS 1.3 there",
        _ => "refuses the connection; check that it needs no other certificate or cipher, and see its log",
    }
}

fn date(time: UnixTime) -> humantime::Rfc3339Timestamp {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(time.as_secs()))
}

fn quote(text: &impl ToString) -> String {
    text.to_string().chars().filter(|c| !c.is_control()).take(QUOTE_CHARS_MAX).collect()
}
