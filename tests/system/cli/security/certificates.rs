//! The expiry of whole chains, and the explanations of certificate errors.

use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use bequest::security::{ClientCredentials, ClientPort, ClientTls, FileStatus, PeerTls, SecurityError, ServerTls};
use bequest_harness::{Authority, Issued};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

use super::raw::assert_has;
use crate::support::wait::{eventually, require};

const START_OF_2098: Duration = Duration::from_secs(4_039_372_800);

/// A file made by OpenSSL 3.0. All certificates but the CA's have the key `key`, and are valid for 100 years.
pub(super) fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/system/cli/security/openssl/{name}.pem"))
}

fn join(to: PathBuf, parts: &[&Path]) -> PathBuf {
    let content: Vec<u8> = parts.iter().flat_map(|part| std::fs::read(part).expect("a file")).collect();
    std::fs::write(&to, content).expect("a writable directory");
    to
}

/// Loads a chain for each use. The years are the ends of its root, its intermediate, and another CA in the CA file.
fn load([root, intermediate, other]: [i32; 3]) -> [Result<FileStatus, SecurityError>; 3] {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name);
    let (root, other) = (Authority::create_until(path("root"), root), Authority::create_until(path("other"), other));
    let intermediate = root.intermediate_until(path("intermediate"), intermediate);
    let Issued { certificate, key, .. } = intermediate.issue_node(1, "127.0.0.1");
    let chain = join(path("chain"), &[&certificate, &intermediate.ca()]);
    let cas = join(path("cas"), &[&root.ca(), &other.ca()]);
    [
        PeerTls::load(1, &chain, &key, &cas).map(|tls| tls.status()),
        ServerTls::load(&chain, &key, Some(&cas)).map(|tls| tls.status()),
        ClientTls::load(&cas, Some((&chain, &key))).map(|tls| tls.status()),
    ]
}

#[test]
fn the_expiry_is_the_first_among_the_chain_and_the_trusted_cas() {
    for years in [[2098, 2200, 2200], [2200, 2098, 2200], [2200, 2200, 2098], [2098, 2200, 2001]] {
        for status in load(years) {
            assert_eq!(status.expect("valid").expiry, Some(UNIX_EPOCH + START_OF_2098), "{years:?}");
        }
    }
}

#[test]
fn an_expired_issuer_is_refused_with_its_file() {
    for (years, file) in
        [([2001, 2200, 2200], "cas: line 1:"), ([2200, 2001, 2200], "chain: line"), ([2001, 2200, 2001], "cas")]
    {
        for status in load(years) {
            assert_has(&status.expect_err(file).to_string(), &[file, "certificate expired at 2001-01-01"]);
        }
    }
}

#[tokio::test]
async fn a_clients_ca_is_reloaded_although_its_key_came_from_a_pipe() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = Authority::create_until(dir.path(), 2097);
    let (reader, mut writer) = std::io::pipe().expect("a pipe");
    writer.write_all(&std::fs::read(fixture("key")).expect("a file")).expect("it fits");
    drop(writer);
    let key = PathBuf::from(format!("/dev/fd/{}", reader.as_raw_fd()));
    let tls = ClientTls::load(ca.ca(), Some((&fixture("client_only"), &key))).expect("valid");
    Authority::create_until(dir.path(), 2098);
    let expiry = Some(UNIX_EPOCH + START_OF_2098);
    eventually("a reload", async || require(tls.status(), |status| status.expiry == expiry)).await;
}

/// Returns the error that the client sees.
async fn refusal(server: ServerTls, client: ClientTls) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let serve = async {
        let (stream, from) = listener.accept().await.expect("a client");
        assert!(ClientPort::default().with_tls(server).accept(stream, from).await.is_none());
    };
    let connect =
        async { ClientCredentials::default().with_tls(client).connect(&address, b"h2").await?.read_u8().await };
    tokio::join!(Box::pin(serve), Box::pin(connect)).1.expect_err("refused").to_string()
}

#[tokio::test]
async fn certificate_errors_name_their_remedy() {
    let error = ServerTls::load(fixture("version_1"), fixture("key"), None).expect_err("version 1");
    assert_has(&error.to_string(), &["version 1", "-extfile"]);
    let trusting = |own| ClientTls::load(fixture("ca"), own).expect("valid");
    for (name, remedy) in [
        ("marked_as_ca", "CA:FALSE"),
        ("sha1", "use SHA-256"),
        ("client_only", "extendedKeyUsage=serverAuth"),
        ("common_name_only", "add the name to its subjectAltName"),
    ] {
        let server = ServerTls::load(fixture(name), fixture("key"), None).expect(name);
        assert_has(&refusal(server, trusting(None)).await, &[remedy]);
    }

    let dir = tempfile::tempdir().expect("a directory");
    let (ca, expired) =
        (Authority::create(dir.path().join("ca")), Authority::create_until(dir.path().join("old"), 2001));
    let (issued, of_expired) = (ca.issue_node(1, "127.0.0.1"), expired.issue("app", &["app"]));
    let cas = join(dir.path().join("cas"), &[&expired.ca(), &ca.ca()]);
    let server = ServerTls::load(&issued.certificate, &issued.key, Some(&cas)).expect("valid");
    assert_has(&refusal(server.clone(), trusting(None)).await, &["add its issuer to the CA file"]);
    let client = ClientTls::load(ca.ca(), Some((&of_expired.certificate, &of_expired.key))).expect("valid");
    assert_has(&refusal(server, client).await, &["does not trust this side's certificate"]);
}
