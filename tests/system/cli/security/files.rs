//! Files and flags that a node refuses at startup, and properties of the two text formats.

use bequest::security::Access;
use bequest_harness::Authority;
use bequest_recovery::zookeeper::Identities;
use bequest_security::TokenTable;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::net::TcpListener;

use crate::support::processes::Member;
use crate::support::program::{bequest, check, command};

#[tokio::test(flavor = "multi_thread")]
async fn unusable_files_stop_a_node_at_startup_with_the_cause_and_no_secret() {
    let dir = tempfile::tempdir().expect("a directory");
    let (ca, other_ca) = (Authority::create(dir.path().join("ca")), Authority::create(dir.path().join("other")));
    ca.issue_node(1, "127.0.0.1");
    ca.issue_node(2, "127.0.0.1");
    ca.issue_until("expired", &["bequest-node-1"], 2001);
    other_ca.issue_node(1, "127.0.0.1");
    for (name, content) in [("short", "read-write s3cr3t\n"), ("empty", "\n"), ("bare", "ann:s3cr3t\n")] {
        std::fs::write(dir.path().join(name), content).expect("a writable directory");
    }
    let certificate = std::fs::read_to_string(dir.path().join("ca/node-1.pem")).expect("a certificate");
    for (name, content) in [
        ("long", format!("digest ann:{}\n", "s3cr3t".repeat(400))),
        ("many", "digest ann:s3cr3t\n".repeat(101)),
        ("chain.pem", certificate.repeat(200)),
    ] {
        std::fs::write(dir.path().join(name), content).expect("a writable directory");
    }
    let unused = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let zk = format!("zk://{}/unused", unused.local_addr().expect("it is bound"));
    let node = Member::new(1, &zk, dir.path());
    let peer = |certificate: &str, key: &str| {
        format!("--peer-cert {certificate}.pem --peer-key {key}.key --peer-ca ca/ca.pem")
    };
    for (flags, cause) in [
        (&*peer("ca/expired", "ca/expired"), "expired at 2001-01-01"),
        (&peer("ca/node-2", "ca/node-2"), "for another node"),
        (&peer("other/node-1", "other/node-1"), "not signed by a trusted CA"),
        (&peer("ca/node-1", "ca/node-2"), "does not belong to"),
        (&peer("ca/missing", "ca/node-1"), "path=ca/missing.pem"),
        ("--peer-cert ca/node-1.pem --peer-key ca/node-1.key", "--peer-cert needs --peer-ca"),
        ("--http-cert ca/node-1.key --http-key ca/node-1.key", "no certificate found"),
        ("--http-cert ca/node-1.pem --http-key ca/node-1.pem", "no private key found"),
        ("--http-client-ca ca/ca.pem", "needs --http-cert"),
        ("--http-tokens short", "line 1: the token has 6 characters"),
        ("--http-tokens empty", "the file is empty"),
        ("--http-tokens s3cr3t-0123456789", "may be a secret"),
        ("--zk-credentials ann:s3cr3t.x", "may be a secret"),
        ("--zk-credentials bare", "line 1: expected `digest USER:PASSWORD`"),
        ("--zk-credentials long", "line 1: the user and password are too long: bytes=2403 limit=2048"),
        ("--zk-credentials many", "line 101: too many entries"),
        ("--http-tokens /dev/zero", "limit of 4 MiB"),
        ("--http-cert chain.pem --http-key ca/node-1.key", "the chain is too long"),
        ("--zk-cert ca/node-1.pem --zk-key ca/node-1.key", "--zk-cert needs --zk-ca"),
    ] {
        let output = check(node.command().dir(dir.path()).args(flags.split(' ')), 1, cause).await;
        assert!(!output.contains("s3cr3t") && !output.contains("PRIVATE"), "{output}");
    }
    assert!(!node.data_dir.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_setting_is_refused_if_it_opens_access_and_reported_otherwise() {
    let dir = tempfile::tempdir().expect("a directory");
    let unused = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = unused.local_addr().expect("it is bound");
    let serve = Member::new(1, &format!("zk://{address}/p"), dir.path()).command().env("BEQUEST_LOG", "warn");
    for name in ["HTTP_TOKENS", "HTTP_CLIENT_CA", "ZK_CREDENTIALS"] {
        for value in ["", " \r", "\"\" # later"] {
            check(serve.clone().env(format!("BEQUEST_{name}"), value), 2, &format!("{name} is empty, so anyone")).await;
        }
    }
    for flag in ["--http-tokens", "--http-cert", "--zk-ca"] {
        check(serve.clone().args([flag, ""]), 2, &format!("{flag} is empty")).await;
    }
    check(command(&format!("zk://{address}/p"), "init --voters 1").env("BEQUEST_ZK_CREDENTIALS", ""), 2, "anyone")
        .await;

    // Each of these passes the check of the settings, and then fails for a missing file.
    let with_tokens = serve.args(["--http-tokens", "./missing"]);
    let run = bequest().args(["run", "--role", "r", "--endpoints", &address.to_string(), "--", "./missing"]);
    for (command, names) in [
        (&with_tokens, &["HTTP_CLIENT_CA", "HTTP_CERT", "HTTP_KEY", "ZK_CA", "ZK_CERT", "ZK_KEY"][..]),
        (&with_tokens, &["PEER_CERT", "PEER_KEY", "PEER_CA"]),
        (&run, &["CACERT", "CERT", "KEY", "TOKEN_FILE", "ZK_CREDENTIALS"]),
    ] {
        let command = names.iter().fold(command.clone(), |command, name| command.env(format!("BEQUEST_{name}"), ""));
        let output = check(command.env("BEQUEST_HTTP_TOKENS", ""), 1, "./missing").await;
        assert!(names.iter().all(|name| output.contains(&format!("BEQUEST_{name} is empty"))), "{output}");
        assert_eq!(output.matches("is empty").count(), names.len(), "{output}");
    }
}

/// Joins lines with the blanks, comments and line ends that editors leave.
fn layout(random: &mut StdRng, entries: impl IntoIterator<Item = (&'static str, String)>) -> String {
    let mut pick = |choices: &[&'static str]| *choices.choose(random).expect("there are choices");
    let mut text = pick(&["", "\u{feff}"]).to_owned();
    for (word, rest) in entries {
        text += pick(&["", "\n", "# read-write commented-s3cr3t-0123456789\n", "  # digest a:b\r\n"]);
        text += &[pick(&["", " "]), word, pick(&[" ", "\t", "   "]), &rest, pick(&["\n", "\r\n", " \n"])].concat();
    }
    text
}

fn visible(random: &mut StdRng, length: usize) -> String {
    (0..length).map(|_| random.random_range('!'..='~')).collect()
}

#[test]
fn exactly_the_listed_tokens_have_their_access_in_any_layout() {
    for seed in 0..500 {
        let random = &mut StdRng::seed_from_u64(seed);
        let levels = [("read-only", Access::ReadOnly), ("read-write", Access::ReadWrite)];
        let tokens: Vec<_> = (16..17 + seed as usize % 5)
            .map(|length| (levels[random.random_range(0..2)], visible(random, length)))
            .collect();
        let text = layout(random, tokens.iter().map(|((word, _), token)| (*word, token.clone())));
        let table = TokenTable::parse(&text).unwrap_or_else(|error| panic!("seed={seed}: {error}"));
        for ((_, access), token) in &tokens {
            assert_eq!(table.access(token.as_bytes()), Some(*access), "seed={seed}");
            for other in [&token[1..], &token[..token.len() - 1], &format!("{token} "), "commented-s3cr3t-0123456789"] {
                assert_eq!(table.access(other.as_bytes()), None, "seed={seed}");
            }
        }
        let error = TokenTable::parse(&format!("{text}read-write {}", tokens[0].1)).err().expect("a duplicate");
        assert!(error.contains("already on line") && !error.contains(&tokens[0].1), "seed={seed}: {error}");
    }
}

#[test]
fn passwords_are_read_literally_in_any_layout() {
    for seed in 0..500 {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut password = || format!("{} #:{}", visible(random, 5), visible(random, 5));
        let entries = [("digest", "ann", password()), ("sasl", "bob", password()), ("digest", "ann", password())];
        let text =
            layout(random, entries.iter().map(|(scheme, user, password)| (*scheme, format!("{user}:{password}"))));
        let identities = Identities::parse(&text).unwrap_or_else(|error| panic!("seed={seed}: {error}"));
        let found: Vec<_> =
            identities.digests.iter().chain(&identities.sasl).map(|one| (&*one.user, &one.password)).collect();
        assert_eq!(found, [0, 2, 1].map(|at| (entries[at].1, &entries[at].2)), "seed={seed}");
        assert!(entries.iter().all(|(.., password)| !format!("{identities:?}").contains(password)), "seed={seed}");
    }
}
