//! The certificates in a file, with the fields that expiry checks need. `rustls` exposes none of them.
//!
//! `x509-cert` refuses a date before 1970, which the test `a_ca_may_be_valid_since_before_1970` needs. `x509-parser`
//! would add about twenty crates to `node-lite`.

use std::ops::RangeInclusive;
use std::time::SystemTime;

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode, Reader, SliceReader, Tagged};
use humantime::format_rfc3339_seconds;
use rustls::pki_types::CertificateDer;

use crate::pem::Block;

pub(crate) struct Certificate {
    /// Where it starts in its file.
    pub(crate) line: usize,
    pub(crate) der: CertificateDer<'static>,
    pub(crate) issuer: Vec<u8>,
    pub(crate) subject: Vec<u8>,
    pub(crate) public_key: Vec<u8>,
    validity: RangeInclusive<SystemTime>,
}

impl Certificate {
    /// Returns the certificates among `blocks`, at least one. Other blocks that were meant to have an effect are
    /// errors, or are added to `warnings`.
    pub(crate) fn all(blocks: &[Block], warnings: &mut Vec<String>) -> Result<Vec<Self>, String> {
        let mut certificates = Vec::new();
        for block @ Block { line, label, .. } in blocks {
            let parse = |problem| Self::parse(*line, &block.decode()?).ok_or(format!("line {line}: {problem}"));
            match label.as_str() {
                "CERTIFICATE" | "X509 CERTIFICATE" => {
                    certificates.push(parse("the certificate is corrupt; copy the file again")?);
                }
                // OpenSSL's trust settings follow the certificate, and may forbid its use.
                "TRUSTED CERTIFICATE" => certificates.push(parse(
                    "a TRUSTED CERTIFICATE's settings are not supported; remove them with `openssl x509`",
                )?),
                "PKCS7" | "CMS" => {
                    return Err(format!("line {line}: a PKCS#7 bundle; convert it with `openssl pkcs7 -print_certs`"));
                }
                // One file may serve as both the certificate and the key.
                _ if label.ends_with("PRIVATE KEY") || label.ends_with("PARAMETERS") => {}
                _ => warnings.push(format!("line {line}: ignoring the {label}; only certificates are supported")),
            }
        }
        if certificates.is_empty() {
            return Err("no certificate found; expected PEM with BEGIN CERTIFICATE".to_owned());
        }
        Ok(certificates)
    }

    /// Reads X.509 of any version (RFC 5280, section 4.1), and verifies nothing.
    fn parse(line: usize, der: &[u8]) -> Option<Self> {
        let signed = elements(*elements(AnyRef::from_der(der).ok()?)?.first()?)?;
        let has_version = signed.first()?.tag().is_context_specific();
        let [_serial, _algorithm, issuer, validity, subject, public_key, ..] = signed[has_version.into()..] else {
            return None;
        };
        let [start, end] = elements(validity)?[..] else { return None };
        Some(Self {
            line,
            der: der.to_vec().into(),
            issuer: issuer.value().to_vec(),
            subject: subject.value().to_vec(),
            public_key: public_key.value().to_vec(),
            // The parser has no dates before 1970.
            validity: time(start).unwrap_or(SystemTime::UNIX_EPOCH)..=time(end)?,
        })
    }

    pub(crate) fn expiry(&self) -> SystemTime {
        *self.validity.end()
    }

    /// Returns why the certificate is not valid at `now`, as the end of a sentence about it.
    pub(crate) fn invalidity(&self, now: SystemTime) -> Option<String> {
        if now > self.expiry() {
            return Some(format!("expired at {}; renew it", format_rfc3339_seconds(self.expiry())));
        }
        let start = *self.validity.start();
        (now < start).then(|| format!("is not valid before {}; check the clock", format_rfc3339_seconds(start)))
    }
}

fn elements(sequence: AnyRef<'_>) -> Option<Vec<AnyRef<'_>>> {
    let mut reader = SliceReader::new(sequence.value()).ok()?;
    let mut elements = Vec::new();
    while !reader.is_finished() {
        elements.push(reader.decode().ok()?);
    }
    Some(elements)
}

fn time(value: AnyRef<'_>) -> Option<SystemTime> {
    let short = value.decode_as::<UtcTime>().map(|time| time.to_system_time());
    short.or_else(|_| value.decode_as::<GeneralizedTime>().map(|time| time.to_system_time())).ok()
}
