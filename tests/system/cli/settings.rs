//! Flags and environment variables, as people type them.

use crate::support::http::get_until;
use crate::support::program::{address, bequest, check, command, init, run};
use crate::support::wait::TIMEOUT;
use crate::support::zookeeper::ZooKeeper;

#[tokio::test(flavor = "multi_thread")]
async fn every_variable_of_an_env_file_with_quotes_and_crlf_takes_effect() {
    let (zookeeper, dir) = (ZooKeeper::shared().await, tempfile::tempdir().expect("a directory"));
    let (http, peer) = (address(), address());
    let file = [
        ("ZK", zookeeper.url()),
        ("GROUP", "Orders".to_owned()),
        ("VOTERS", "1, 2".to_owned()),
        ("STATE_BYTES", "1.5 mib".to_owned()),
        ("WAL_BYTES", "8M".to_owned()),
        ("WAL_SEGMENTS", "2,000".to_owned()),
        ("ZK_HEAP", String::new()),
        ("NODE", "2".to_owned()),
        ("LISTEN", peer.to_string()),
        ("ADVERTISE", String::new()),
        ("HTTP", format!("localhost:{}", http.port())),
        ("HTTP_ADVERTISE", format!("http://localhost:{}/", http.port())),
        ("DATA_DIR", dir.path().join("my data").display().to_string()),
        ("BEAT", "50 MS".to_owned()),
        ("ELECTION_TIMEOUT", "0.5s".to_owned()),
        ("SESSION_TIMEOUT", "6 seconds".to_owned()),
        ("SYNC_DISK", "Yes".to_owned()),
        ("LOG", "WARNING".to_owned()),
        ("LOG_FORMAT", "JSON".to_owned()),
        ("HEARTBEAT", "1s".to_owned()),
    ];
    let command = file.iter().fold(bequest(), |command, (name, value)| {
        command.env(format!("BEQUEST_{name}"), format!(" \"{value}\" # comment\r"))
    });
    let output = check(command.clone().arg("init"), 0, "group Orders is created, with nodes [1, 2]").await;
    assert!(output.contains("--state-bytes 1536KiB --wal-bytes 8MiB --wal-segments 2000"), "{output}");

    let serve = command.arg("serve").env("BEQUEST_STATE_BYTES", "2MiB").log(dir.path().join("log"));
    let node = serve.spawn().expect("the node starts");
    let status = get_until(http, "/status", |status| status.json()["role"] == "leader").await.json();
    let leader = serde_json::json!({ "node": 2, "http": format!("localhost:{}", http.port()), "peer": peer });
    assert_eq!((&status["leader"], status["state"]["limit"].as_u64()), (&leader, Some(1536 << 10)));
    assert!(dir.path().join("my data").is_dir());
    for warning in ["did you mean BEQUEST_BEAT?", "ignoring BEQUEST_STATE_BYTES", "\"level\":\"WARN\""] {
        node.wait_for_log(warning, TIMEOUT).await.expect("a warning");
    }
    assert!(!node.log_tail().contains("INFO"), "{}", node.log_tail());
}

#[tokio::test(flavor = "multi_thread")]
async fn init_creates_nothing_from_a_misspelt_or_ambiguous_setting() {
    let zookeeper = ZooKeeper::shared().await;
    let init = || init(&zookeeper.url(), "1,2");
    for name in ["BEQUEST_STATE_BYTE", "bequest_state_bytes", "BEQEUST_STATEBYTES", "\u{feff}BEQUEST_STATE_BYTES "] {
        // The harness starts programs through a shell, which drops variables with invalid names.
        check(init().prefix(["env", &format!("{name}=1MiB")]), 2, "rename it to BEQUEST_STATE_BYTES").await;
    }
    check(init().env("BEQUEST_WAL_BYTES", "1,500MB"), 2, "the value comes from BEQUEST_WAL_BYTES").await;
    check(init().env("BEQUEST_LOG", "inof"), 2, "matches nothing").await;
    check(bequest().arg("init").env("BEQUEST_ZK_URL", "x"), 2, "did you mean BEQUEST_ZK?").await;

    let foreign = ["BEQUEST_SERVICE_HOST", "BEQUEST_PORT_8101_TCP", "REQUEST_LOG"];
    let output = check(foreign.iter().fold(init(), |init, name| init.env(name, "1")), 0, "is created").await;
    assert!(foreign.iter().all(|name| !output.contains(name)), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn init_prints_the_heap_and_derives_limits_that_fit() {
    let zookeeper = ZooKeeper::shared().await;
    let init = |path: &str| init(&format!("{}-{path}", zookeeper.url()), "1,2");
    let heap = bequest::limits::zookeeper_heap_bytes(&bequest::limits::default_limits()) >> 20;
    check(init("default"), 0, &format!("-Xmx{heap}m")).await;
    check(
        init("default").args(["--zk-heap", "1GiB"]),
        1,
        &format!("existing group needs a ZooKeeper heap of {heap} MiB"),
    )
    .await;

    check(init("small").args(["--zk-heap", "64m"]), 1, "too small").await;
    check(init("small").args(["--zk-heap", "1GiB", "--state-bytes", "512MiB"]), 1, "do not fit").await;
    let output = check(init("small").args(["--zk-heap", "1GiB"]), 0, "is created").await;
    let derived = bequest::limits::limits_for_zookeeper_heap(1 << 30).expect("limits");
    let admin = bequest::Admin::connect(&format!("{}-small", zookeeper.url())).await.expect("a session");
    assert_eq!(admin.group("kv").await.expect("the group").limits, derived);
    check(init("small").env("BEQUEST_ZK_HEAP", "1g"), 0, "nothing changed").await;
    let flags = output.lines().find_map(|line| line.strip_prefix("limits: ")).expect("the limits");
    check(init("small").args(flags.split(' ')), 0, "nothing changed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn small_groups_get_small_wals_and_share_the_heap() {
    let zookeeper = ZooKeeper::own().await;
    let zk = &zookeeper.url();
    let init =
        |group: &str, state: &str| command(zk, "init --voters 1,2").args(["--group", group, "--state-bytes", state]);
    for group in 1..=8 {
        let output = check(init(&group.to_string(), "16MiB"), 0, "--wal-bytes 16MiB --wal-segments 16384").await;
        assert!(!output.contains("store") && !output.contains("quota"), "{output}");
    }
    check(init("8", "16MiB"), 0, "whole cluster: 1952 MiB").await;
    check(init("8", "17MiB"), 1, "other limits").await;
    check(bequest().args(["doctor", "--zk", zk]), 0, "can need 1952 MiB").await;
    check(init("9", "16MiB").args(["--zk-heap", "2GiB"]), 0, "exceeds --zk-heap 2GiB").await;
    check(init("large", "65MiB"), 0, "Use --snapshot-store").await;

    // Earlier releases gave these limits to such a group, and their startup scripts repeat the command.
    check(init("old", "16MiB").args(["--wal-bytes", "256MiB", "--wal-segments", "100000"]), 0, "is created").await;
    check(init("old", "16MiB"), 0, "nothing changed").await;
}

/// Every command lacks a required option, so none gets past the parser.
#[tokio::test(flavor = "multi_thread")]
async fn no_usage_error_or_help_shows_a_password() {
    const URL: &str = "zk://app:Xq7/Rb9=@zk.invalid/prod";
    let mut commands = vec![
        bequest().arg(URL),
        bequest().args(["help", URL]),
        bequest().args(["member", URL]),
        bequest().args(["member", "add", URL]),
        bequest().args(["member", "add", "--help"]).env("BEQUEST_ZK", URL),
        bequest().args(["group", "delete", URL]),
        bequest().args(["leader", &format!("--watch={URL}")]),
        bequest().args(["init", URL]),
        bequest().args(["init", "--", URL]),
        bequest().args(["init", &format!("--zk {URL}")]),
        bequest().args(["init", &format!("--zookeeper={URL}")]),
        bequest().args(["init", &format!("--help={URL}")]),
        bequest().args(["init", "--zk", URL, "--zk", URL]),
        bequest().args(["init", "--zk", "zk://app:one", "Xq7", "Rb9@zk.invalid/prod"]),
        bequest().args(["init", "--zk", "app:one", "--Xq7", "Rb9@zk.invalid/prod"]),
        bequest().args(["init", "app:Xq7", "Rb9@zk.invalid/prod"]),
        bequest().args(["init", "--zk app:Xq7=@zk.invalid/prod"]),
    ];
    for subcommand in ["init", "serve"] {
        let help = check(bequest().args([subcommand, "--help"]), 0, "--zk <URL>").await;
        let flags = help.lines().filter_map(|line| line.trim().strip_prefix("--")?.split(' ').next());
        for flag in flags {
            let variable = format!("BEQUEST_{}", flag.to_uppercase().replace('-', "_"));
            assert!(help.contains(&format!("[env: {variable}]")), "--{flag} has no variable: {help}");
            commands.push(bequest().args([subcommand, &format!("--{flag}"), URL]));
            commands.push(bequest().arg(subcommand).env(&variable, URL));
            commands.push(bequest().args([subcommand, "--help"]).env(&variable, URL));
        }
    }
    assert!(commands.len() > 60, "the flags were not found in the help");
    for command in commands {
        let (_, output) = run(command.clone()).await;
        assert!(
            output.contains("--help") && !output.contains("Xq7") && !output.contains("Rb9"),
            "{command:?}: {output}"
        );
    }
}
