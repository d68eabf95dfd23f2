//! The cluster's secret, the token file, the file of ZooKeeper credentials, PEM, and host names.

use std::path::Path;

use bequest_recovery::zookeeper::Identities;
use bequest_security::{HostName, Secret, TokenTable, parse_authorities};

/// No error may contain this, wherever it stands in a file.
const SECRET: &str = "s3cr3t";

/// Returns whether a parser accepts the text.
pub fn secrets(data: &[u8]) -> bool {
    let text = &*String::from_utf8_lossy(data);
    let tokens = TokenTable::parse(text).map(|table| {
        assert_eq!(table.access(b""), None);
        for line in text.split(['\n', '\r', '\u{feff}']) {
            if let ["read-only" | "read-write", token] = line.split_whitespace().collect::<Vec<_>>()[..] {
                assert!(table.access(token.as_bytes()).is_some(), "a listed token is unknown");
            }
        }
    });
    let identities = Identities::parse(text).map(|identities| {
        let all: Vec<_> = identities.digests.iter().chain(&identities.sasl).collect();
        assert!(!all.is_empty(), "new znodes would be open");
        assert!(all.iter().all(|one| text.contains(&format!("{}:{}", one.user, one.password))));
    });
    let authorities = parse_authorities(Path::new("bundle"), data).map_err(|error| error.to_string());
    let authorities = authorities.map(|found| assert!(!found.is_empty(), "nobody would be trusted"));
    let secret = Secret::parse(text).map(|secret| {
        let again = Secret::parse(&secret.reveal()).expect("a revealed secret is valid");
        assert_eq!(again.fingerprint(), secret.fingerprint());
    });
    for name in text.parse::<HostName>().into_iter().chain(HostName::of_address(text)) {
        assert!(name.as_str().is_ascii(), "a certificate could not hold it");
        assert_eq!(name.as_str().parse().as_ref(), Ok(&name));
    }
    let results = [tokens, identities, authorities, secret];
    assert!(results.iter().filter_map(|result| result.as_ref().err()).all(|error| !error.contains(SECRET)));
    results.iter().any(Result::is_ok)
}

/// A valid and an invalid file of each kind.
pub fn secret_seeds() -> Vec<Vec<u8>> {
    let texts = [
        "\u{feff}# services\r\nread-write s3cr3t-0123456789\r\n\r\nread-only\ts3cr3t-9876543210\n",
        "s3cr3t-0123456789 read-only\n",
        "digest ann:s3cr3t: #x\ndigest bob:s3cr3t\nsasl bequest:s3cr3t\n",
        "sasl ann:s3cr3t\nsasl bob:s3cr3t\n",
        include_str!("../../../../tests/system/cli/security/openssl/ca.pem"),
        "\u{feff}-----BEGIN CERTIFICATE-----\r\ns3cr3t\r\n-----END CERTIFICATE----------BEGIN s3cr3t-----",
        include_str!("../../../../tests/system/cli/security/fixtures/secret"),
        "bequest-shared-s3cr3t\n",
        "https://Node-1.example.:8101/",
    ];
    texts.map(Vec::from).into()
}
