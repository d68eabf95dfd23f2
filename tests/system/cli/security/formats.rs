//! PEM, token and credentials files as editors, shells and other tools write them.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bequest::security::{Access, ClientCredentials, ServerTls, Tokens};
use bequest_harness::Authority;
use bequest_recovery::zookeeper::Identities;
use bequest_security::parse_authorities;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;

use super::certificates::fixture;
use super::raw::assert_has;
use super::setup::{READER, WRITER};
use crate::support::wait::{eventually, require};

fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(path).expect("a text file")
}

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(unit).collect()
}

fn encodings(text: &str) -> [Vec<u8>; 4] {
    [text.into(), format!("\u{feff}{text}").into(), utf16(text, u16::to_le_bytes), utf16(text, u16::to_be_bytes)]
}

fn parse(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    parse_authorities(Path::new("bundle"), bytes).map_err(|error| error.to_string())
}

/// Three CAs, as PEM and as `rustls` reads them.
fn authorities() -> ([String; 3], Vec<CertificateDer<'static>>) {
    let dir = tempfile::tempdir().expect("a directory");
    let texts = ["a", "b", "c"].map(|name| read(Authority::create(dir.path().join(name)).ca()));
    let certificates = texts.iter().map(|text| CertificateDer::from_pem_slice(text.as_bytes()).expect("PEM")).collect();
    (texts, certificates)
}

#[test]
fn every_ca_of_a_bundle_is_read_in_any_layout_and_encoding() {
    let (texts, expected) = authorities();
    let disabled: String = read(fixture("ca")).lines().map(|line| format!("# {line}\n")).collect();
    for seed in 0..300 {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut bundle = Vec::new();
        for text in &texts {
            let mut pick = |choices: &[&'static str]| *choices.choose(random).expect("there are choices");
            let label = pick(&[" CERTIFICATE", " X509 CERTIFICATE", " TRUSTED CERTIFICATE"]);
            let text = text.trim_end().replace(" CERTIFICATE", label);
            let text = text.replace('\n', pick(&["\n", "\r\n", "\r", "\n    ", " \n\t", "\n\n", " ", "\n\u{a0}"]));
            let before = pick(&["", "  ", "subject=CN = Főtanúsítvány\n", "Bag Attributes\n--------\n"]);
            let (after, comment) = (pick(&["", "\n", "\r\n"]), pick(&["", "\n"]));
            let comment = if comment.is_empty() { String::new() } else { format!("\n{disabled}") };
            bundle.extend(encodings(&[&comment, before, &text, after].concat()).choose(random).expect("some"));
        }
        assert_eq!(parse(&bundle), Ok(expected.clone()), "seed={seed}");
    }
}

#[test]
fn pem_libraries_lose_a_ca_silently() {
    let ([first, second, _], expected) = authorities();
    let joined = format!("\u{feff}{first}{second}");
    assert_eq!(CertificateDer::pem_slice_iter(joined.as_bytes()).count(), 1);
    assert_eq!(parse(joined.as_bytes()), Ok(expected[..2].to_vec()));

    let cut = format!("{first}{}", &second[..200]);
    assert_eq!(pem::parse_many(&cut).map(|blocks| blocks.len()), Ok(1));
    assert_has(&parse(cut.as_bytes()).expect_err("incomplete"), &["BEGIN has no matching END"]);
}

#[test]
fn a_ca_may_be_valid_since_before_1970() {
    const UTC_TIME: [u8; 2] = [0x17, 13];
    let mut der = CertificateDer::from_pem_file(fixture("ca")).expect("PEM").to_vec();
    // The first time is the start of the validity. A root's own signature is not verified.
    let year = der.windows(2).position(|header| header == UTC_TIME).expect("a time") + UTC_TIME.len();
    der[year..year + 2].copy_from_slice(b"50");
    let text = pem::encode(&pem::Pem::new("CERTIFICATE", der.clone()));
    assert_eq!(parse(text.as_bytes()), Ok(vec![der.into()]));
}

#[test]
fn a_bundle_that_lost_some_bytes_is_refused_or_keeps_every_ca() {
    let bundle = authorities().0.concat().into_bytes();
    for seed in 0..2000 {
        let random = &mut StdRng::seed_from_u64(seed);
        let (mut damaged, start) = (bundle.clone(), random.random_range(0..bundle.len()));
        damaged.drain(start..bundle.len().min(start + random.random_range(1..200)));
        match parse(&damaged) {
            Ok(found) => assert_eq!(found.len(), 3, "seed={seed}"),
            Err(error) => assert!(error.contains("line "), "seed={seed}: {error}"),
        }
    }
}

#[test]
fn a_ca_in_another_format_is_refused_with_its_line_and_the_conversion() {
    let ([first, second, _], binary) = authorities();
    let line = format!("line {}: ", first.lines().count() + 1);
    for (appended, remedy) in [
        (binary[1].to_vec(), "openssl x509 -inform der"),
        (STANDARD.encode(&second).into(), "base64 -d"),
        (second.replace('\n', "\\n").into(), "not valid Base64"),
        (second.replace("CERTIFICATE", "PKCS7").into(), "openssl pkcs7"),
        (read(fixture("distrusted")).into(), "remove them with `openssl x509`"),
    ] {
        let error = parse(&[first.as_bytes(), &appended].concat()).expect_err(remedy);
        assert_has(&error, &[remedy]);
        assert!(error.contains(&line) || remedy.contains("der"), "{error}");
    }
}

#[test]
fn a_key_is_read_in_any_encoding_unless_it_is_encrypted() {
    let dir = tempfile::tempdir().expect("a directory");
    let (certificate, both) = (fixture("client_only"), dir.path().join("both"));
    for content in encodings(&[read(fixture("key")).trim_end(), &read(&certificate)].concat()) {
        std::fs::write(&both, content).expect("a writable directory");
        assert!(ServerTls::load(&both, &both, None).expect("valid").status().expiry.is_some());
    }
    for key in ["encrypted", "encrypted_sec1"] {
        let error = ServerTls::load(&certificate, fixture(key), None).expect_err(key);
        assert_has(&error.to_string(), &["the key is encrypted", "openssl pkey"]);
    }
}

#[test]
fn tokens_and_passwords_are_read_in_any_encoding_and_from_joined_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let write = |content: &[u8]| {
        std::fs::write(dir.path().join("file"), content).expect("a writable directory");
        dir.path().join("file")
    };
    for end in ["\n", "\r\n", "\r", "\n\u{feff}", "\u{feff}"] {
        for content in encodings(&format!("# Zoë{end}read-only {READER}{end}read-write {WRITER}{end}")) {
            let tokens = Tokens::load(write(&content)).expect(end);
            let access = [READER, WRITER].map(|token| tokens.access(token.as_bytes()));
            assert_eq!(access, [Some(Access::ReadOnly), Some(Access::ReadWrite)], "{end:?}");
        }
        for content in encodings(&format!(" {WRITER}{end}")) {
            let credentials = ClientCredentials::default().with_token_file(write(&content)).expect(end);
            assert_eq!(credentials.current_token().as_deref(), Some(WRITER));
        }
        let digests = Identities::parse(&format!("digest ann:a{end}digest bob:b{end}")).expect(end).digests;
        assert_eq!(digests.iter().map(|digest| &digest.password).collect::<Vec<_>>(), ["a", "b"]);
    }
    let [narrow, _, wide, _] = encodings(&format!("read-only {READER}\n# end\r\n"));
    for mixed in [[&narrow[..], &wide].concat(), [&wide[..], &narrow].concat(), wide[2..].to_vec()] {
        assert_has(&Tokens::load(write(&mixed)).expect_err("mixed").to_string(), &["save it as UTF-8"]);
    }
    assert_has(&Identities::parse("digest ann:adigest bob:b").expect_err("joined"), &["line break"]);
}

#[tokio::test]
async fn a_file_without_a_token_is_refused_and_revokes_the_previous_tokens() {
    let dir = tempfile::tempdir().expect("a directory");
    for (number, content) in ["", " \r\n", "\u{feff}", "# read-write disabled-0123456789\n"].into_iter().enumerate() {
        let path = dir.path().join(number.to_string());
        std::fs::write(&path, format!("read-write {WRITER}")).expect("a writable directory");
        let tokens = Tokens::load(&path).expect("valid");
        std::fs::write(&path, content).expect("a writable directory");
        assert_has(&Tokens::load(&path).expect_err(content).to_string(), &["the file is empty"]);
        ClientCredentials::default().with_token_file(&path).expect_err(content);
        eventually("a failed reload", async || require(tokens.status(), |status| status.is_reload_failing)).await;
        assert_eq!(tokens.access(WRITER.as_bytes()), None);
    }
}

#[tokio::test]
async fn an_invalid_file_revokes_what_it_no_longer_lists_until_it_is_repaired() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("tokens");
    let names = ["kept", "demoted", "removed", "added"].map(|name| format!("{name}-0123456789abcdef"));
    let [kept, demoted, removed, added] = &names;
    let valid = format!("read-write {kept}\nread-write {demoted}\nread-write {removed}\n");
    std::fs::write(&path, &valid).expect("a writable directory");
    let tokens = Tokens::load(&path).expect("valid");
    let invalid = format!("read-write {kept}\nreadonly {demoted}\n# read-write {removed}\nread-write {added}\n");
    let latin_1 = [b"# J\xfcrgen has left\nread-write ", kept.as_bytes()].concat();
    let (read, write) = (Some(Access::ReadOnly), Some(Access::ReadWrite));
    for (content, expected) in [
        (invalid.into_bytes(), [write, read, None, None]),
        (latin_1, [write, None, None, None]),
        (valid.into_bytes(), [write, write, write, None]),
    ] {
        std::fs::write(&path, content).expect("a writable directory");
        let granted = || names.each_ref().map(|token| tokens.access(token.as_bytes()));
        eventually("a reload", async || require(granted(), |granted| *granted == expected)).await;
    }
}
