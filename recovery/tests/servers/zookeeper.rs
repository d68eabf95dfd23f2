//! The guarantees of the ZooKeeper client, on real servers.

use bequest_harness::{Close, ZooKeeperServer};
use bequest_recovery::address::Address;
use bequest_recovery::keeper::{Fault, KeeperEvent, Outcome, Reason, Reply, Request, Urgency};
use bequest_recovery::zookeeper::{Config, FRAME_BYTES_MAX, frame_bytes};
use bytes::Bytes;
use std::time::Duration;

use crate::support::*;

#[tokio::test]
async fn each_refusal_is_reported_with_its_reason_and_the_operation_that_failed() {
    for installation in installations() {
        let zk = shared(&installation).await;
        let rig = Rig::connected(zk).await;
        let made = rig.multi([create("/a", b"x"), create("/a/b", b""), ephemeral("/e"), check("/a", 0)]).await;
        assert_eq!(made, done());
        let cases = [
            (vec![check("/a", 0), check("/none", 0)], refused(1, Reason::NoNode)),
            (vec![check("/a", 0), create("/none/x", b"")], refused(1, Reason::NoNode)),
            (vec![set("/none", b"", 0)], refused(0, Reason::NoNode)),
            (vec![delete("/none", None)], refused(0, Reason::NoNode)),
            (vec![create("/a", b"")], refused(0, Reason::NodeExists)),
            (vec![set("/a", b"y", 0), set("/a", b"z", 1), check("/a", 1)], refused(2, Reason::BadVersion)),
            (vec![create("/c", b""), set("/a", b"", 7)], refused(1, Reason::BadVersion)),
            (vec![delete("/a/b", Some(3))], refused(0, Reason::BadVersion)),
            (vec![delete("/a", Some(0))], refused(0, Reason::NotEmpty)),
            (vec![create("/e/x", b"")], refused(0, Reason::NoChildrenForEphemerals)),
            (vec![create("/a//b", b"")], refused(0, Reason::BadArguments)),
            (vec![check("/a", 0), create("/a/..", b"")], refused(1, Reason::BadArguments)),
        ];
        for (ops, expected) in cases {
            assert_eq!(rig.multi(ops.clone()).await, expected, "{ops:?}");
        }
        // None of these requests took effect.
        let (data, stat) = found(&rig.ask(get("/a")).await).expect("it exists");
        assert_eq!((data, stat.version, stat.num_children), (Bytes::from("x"), 0, 1));
        rig.assert_one_outcome_each();
    }
}

#[tokio::test]
async fn an_acl_and_an_exhausted_quota_are_definite_refusals() {
    for installation in installations() {
        let builder = ZooKeeperServer::builder().installation(installation);
        let server = builder.setting("enforceQuota", "true").start().await.expect("the server starts");
        let address = server.address();
        let owner = Rig::start(Config::new(owner_address(address)));
        owner.wait_connected(1).await;
        assert_eq!(owner.multi([create("/mine", b""), create("/mine/a", b"")]).await, done());
        // Another session of the same user has the same access.
        let again = Rig::start(Config::new(owner_address(address)));
        again.wait_connected(1).await;
        assert_eq!(again.multi([set("/mine/a", b"1", 0)]).await, done());

        let other = Rig::connected(address).await;
        for ops in [
            vec![check("/mine/a", 1)],
            vec![set("/mine/a", b"", 1)],
            vec![create("/mine/b", b"")],
            vec![delete("/mine/a", None)],
        ] {
            assert_eq!(other.multi(ops.clone()).await, refused(0, Reason::NoAuth), "{ops:?}");
        }
        for request in [get("/mine/a"), children("/mine")] {
            assert_eq!(other.ask(request.clone()).await, refused(0, Reason::NoAuth), "{request:?}");
        }

        assert_eq!(other.multi([create("/narrow", b"")]).await, done());
        let raw = raw_client(address).await;
        raw.mkdir("/zookeeper/quota/narrow", &anyone()).await.expect("quotas are znodes");
        let limits = b"count=-1,bytes=-1=;byteHardLimit=10;countHardLimit=-1";
        raw.create("/zookeeper/quota/narrow/zookeeper_limits", limits, &anyone()).await.expect("quotas are znodes");
        raw.create("/zookeeper/quota/narrow/zookeeper_stats", b"count=1,bytes=0", &anyone()).await.expect("znodes");
        let refusal = other.multi([check("/narrow", 0), set("/narrow", b"more than ten bytes", 0)]).await;
        assert_eq!(refusal, refused(1, Reason::QuotaExceeded));
    }
}

#[tokio::test]
async fn a_server_that_refuses_who_we_are_is_told_as_trouble_and_tried_again() {
    for installation in installations() {
        let builder = ZooKeeperServer::builder().installation(installation);
        let builder = builder.setting("enforce.auth.enabled", "true").setting("enforce.auth.schemes", "digest");
        let server = builder.start().await.expect("the server starts");
        let known = Rig::start(Config::new(owner_address(server.address())));
        known.wait_connected(1).await;
        let rig = Rig::at(server.address());
        let outcome = rig.ask(get("/")).await;
        assert!(is_unknown(&outcome), "{outcome:?}");
        let trouble = |event: &KeeperEvent| {
            let KeeperEvent::Trouble(cause) = event else { return false };
            cause.fault == Some(Fault::Authentication) && cause.text.contains("enforce.auth requires credentials")
        };
        rig.wait_count(1, "trouble", trouble).await;
        let outcome = rig.ask(get("/")).await;
        assert!(is_unknown(&outcome), "{outcome:?}");
        let events = rig.events();
        assert!(!events.iter().any(|event| matches!(event, KeeperEvent::Connected { .. })), "{events:?}");
    }
}

#[tokio::test]
async fn what_cannot_be_sent_safely_is_refused_before_it_is_sent() {
    let zk = shared(&installations()[0]).await;
    let rig = Rig::connected(zk).await;
    assert_eq!(rig.multi([create("/a", b"")]).await, done());
    // Version -1 means "any" to ZooKeeper: a check that checks nothing.
    assert_eq!(rig.multi([check("/a", 0), check("/a", -1)]).await, refused(1, Reason::BadArguments));
    assert_eq!(rig.multi([set("/a", b"", -1)]).await, refused(0, Reason::BadArguments));
    assert_eq!(rig.multi([delete("/a", Some(-1))]).await, refused(0, Reason::BadArguments));
    assert_eq!(rig.multi([]).await, refused(0, Reason::BadArguments));
    assert_eq!(rig.ask(get("no slash")).await, refused(0, Reason::BadArguments));
    assert!(found(&rig.ask(get("/a")).await).is_some());
}

#[tokio::test]
async fn the_largest_request_passes_and_one_byte_more_is_refused_without_losing_the_connection() {
    for installation in installations() {
        let server = own_server(&installation).await;
        for chroot in ["", "/below/here"] {
            let raw = raw_client(server.address()).await;
            raw.mkdir(if chroot.is_empty() { "/x" } else { chroot }, &anyone()).await.expect("a plain create");
            let rig = Rig::start(below(server.address(), chroot));
            rig.wait_connected(1).await;
            let with = |bytes: usize| vec![check("/", 0), create("/big", &vec![7; bytes])];
            let limit = FRAME_BYTES_MAX - frame_bytes(chroot.len(), &with(0));
            assert_eq!(rig.multi(with(limit + 1)).await, refused(1, Reason::BadArguments));
            assert_eq!(rig.multi(with(limit)).await, done());
            let lost = |event: &KeeperEvent| matches!(event, KeeperEvent::Disconnected { .. });
            assert!(!rig.events().iter().any(lost), "{:?}", rig.events());
        }
    }
}

#[tokio::test]
async fn what_does_not_exist_is_read_as_none() {
    let zk = shared(&installations()[0]).await;
    let rig = Rig::connected(zk).await;
    for watch in [false, true] {
        let path = || "/none".to_owned();
        assert_eq!(rig.ask(Request::Get { path: path(), watch }).await, Outcome::Ok(Reply::Data(None)));
        assert_eq!(rig.ask(Request::Exists { path: path(), watch }).await, Outcome::Ok(Reply::Stat(None)));
        assert_eq!(rig.ask(Request::Children { path: path(), watch }).await, Outcome::Ok(Reply::Children(None)));
    }
}

#[tokio::test]
async fn a_multi_of_checks_alone_is_a_transaction_on_every_server() {
    for installation in installations() {
        let zk = shared(&installation).await;
        let rig = Rig::connected(zk).await;
        assert_eq!(rig.multi([create("/ballot", b"")]).await, done());
        assert_eq!(rig.multi([check("/ballot", 0)]).await, done());
        assert_eq!(rig.multi([check("/ballot", 1)]).await, refused(0, Reason::BadVersion));
    }
}

#[tokio::test]
async fn a_missing_chroot_reads_as_nothing_and_can_be_created_as_the_root() {
    let zk = shared(&installations()[0]).await;
    let rig = Rig::start(below(zk, "/cluster"));
    rig.wait_connected(1).await;
    assert_eq!(rig.ask(get("/")).await, Outcome::Ok(Reply::Data(None)));
    assert_eq!(rig.ask(children("/")).await, Outcome::Ok(Reply::Children(None)));
    assert_eq!(rig.multi([create("/nodes", b"")]).await, refused(0, Reason::NoNode));
    assert_eq!(rig.multi([create("/", b"record"), create("/nodes", b"")]).await, done());
    let (data, stat) = found(&rig.ask(get("/")).await).expect("it exists");
    assert_eq!((data, stat.version, stat.num_children), (Bytes::from("record"), 0, 1));
    assert_eq!(rig.ask(children("/")).await, Outcome::Ok(Reply::Children(Some(vec!["nodes".to_owned()]))));
    assert_eq!(rig.multi([check("/", 0), set("/", b"again", 0)]).await, done());
    let raw = raw_client(zk).await;
    assert_eq!(raw.get_data("/cluster").await.expect("it is there").0, b"again");
}

#[tokio::test]
async fn requests_take_effect_in_the_order_submitted_through_a_small_window() {
    let zk = shared(&installations()[0]).await;
    let mut small = config(zk);
    small.window = 3;
    let rig = Rig::start(small);
    // Each request depends on the previous one. All are submitted at once, before there is a session.
    let mut ids = vec![rig.submit(Request::Multi(vec![create("/n", b"0")]))];
    for version in 0..200 {
        ids.push(rig.submit(Request::Multi(vec![set("/n", b"x", version)])));
    }
    assert!(rig.outcomes(&ids).await.iter().all(|outcome| *outcome == done()));
    let reported = rig.events().into_iter().filter_map(|event| match event {
        KeeperEvent::Outcome { id, .. } => Some(id),
        _ => None,
    });
    assert_eq!(reported.collect::<Vec<_>>(), ids, "outcomes come in the order of the requests");
}

#[tokio::test]
async fn an_urgent_request_overtakes_what_is_queued_and_not_what_is_sent() {
    let server = own_server(&installations()[0]).await;
    let proxy = proxy(server.address()).await;
    let mut small = config(proxy.address());
    small.window = 2;
    let rig = Rig::start(small);
    rig.wait_connected(1).await;
    server.pause().await.expect("it can be paused");
    let create_empty = |path: &str| Request::Multi(vec![create(path, b"")]);
    let mut ids = vec![rig.submit(create_empty("/n0")), rig.submit(create_empty("/n1"))];
    // The first request of a session reads the member list.
    eventually("both requests to be sent", async || proxy.requests_forwarded(), |count| *count >= 3).await;
    ids.extend([rig.submit(create_empty("/n2")), rig.submit(create_empty("/n3"))]);
    ids.push(rig.submit_as(Urgency::Urgent, create_empty("/urgent")));
    server.resume().expect("it can be resumed");
    assert_eq!(rig.outcomes(&ids).await, vec![done(); 5]);
    let mut czxids = Vec::new();
    for path in ["/n0", "/n1", "/urgent", "/n2", "/n3"] {
        czxids.push(found(&rig.ask(get(path)).await).expect("created").1.czxid);
    }
    assert!(czxids.is_sorted(), "{czxids:?}");
}

#[tokio::test]
async fn a_session_that_finds_no_server_is_given_up_for_a_new_one() {
    // The session is ended by our client, or by the library after 1.4 session timeouts.
    let searches = [Duration::from_millis(50), TIMEOUT];
    for (installation, search) in
        installations().into_iter().flat_map(|one| searches.map(|search| (one.clone(), search)))
    {
        let mut server = own_server(&installation).await;
        let address = server.address();
        let mut config = config(address).session_timeout(Duration::from_secs(2));
        config.search = search;
        let rig = Rig::start(config);
        rig.wait_connected(1).await;
        assert_eq!(rig.multi([create("/a", b""), ephemeral("/e")]).await, done());
        let watch = Request::Get { path: "/a".to_owned(), watch: true };
        assert!(found(&rig.ask(watch).await).is_some());
        server.kill().await.expect("it can be killed");
        let carried = rig.submit(Request::Multi(vec![set("/a", b"", 0)]));
        let over = |event: &KeeperEvent| matches!(event, KeeperEvent::Expired { session } if session.0 == 1);
        rig.wait_count(1, "session 1 to end", over).await;
        assert!(is_unknown(&rig.outcome(carried).await));
        // Its watches are reported, since they can no longer be trusted.
        rig.wait_changed("/a", 1).await;
        let without = rig.ask(get("/a")).await;
        assert_eq!(without, Outcome::Unknown("there is no session".into()));
        let trouble = |event: &KeeperEvent| matches!(event, KeeperEvent::Trouble(cause) if cause.text.contains("no ZooKeeper server answers"));
        rig.wait_count(1, "trouble", trouble).await;
        server.restart().await.expect("it comes back");
        rig.wait_connected(2).await;
        assert!(found(&rig.ask(get("/a")).await).is_some());
        // The old session ends when its client reaches a server and closes it, or when the server expires it.
        eventually("the ephemeral znode to go", async || found(&rig.ask(get("/e")).await), Option::is_none).await;
        rig.assert_one_outcome_each();
    }
}

#[tokio::test]
async fn a_lost_connection_is_told_and_the_session_goes_on() {
    let zk = shared(&installations()[0]).await;
    let proxy = proxy(zk).await;
    let rig = Rig::searching(zk.via(&proxy), TIMEOUT).await;
    assert_eq!(rig.multi([ephemeral("/e")]).await, done());
    for cut in 1..=3 {
        proxy.cut(Close::Reset);
        rig.wait_count(cut, "a lost connection", |event| matches!(event, KeeperEvent::Disconnected { .. })).await;
        rig.wait_count(cut + 1, "a connection", |event| matches!(event, KeeperEvent::Connected { .. })).await;
    }
    assert!(found(&rig.ask(get("/e")).await).is_some(), "the session and its ephemeral znode live on");
    let sessions = rig.events().into_iter().filter_map(|event| match event {
        KeeperEvent::Connected { session, timeout_ms } => Some((session.0, timeout_ms)),
        _ => None,
    });
    assert_eq!(sessions.collect::<Vec<_>>(), vec![(1, 6000); 4]);
}

#[tokio::test]
async fn a_session_that_cannot_take_its_many_watches_along_is_given_up_at_once() {
    let zk = shared(&installations()[0]).await;
    let proxy = proxy(zk).await;
    let rig = Rig::start(config(zk.via(&proxy)).session_timeout(Duration::from_secs(10)));
    rig.wait_connected(1).await;
    // More watches than the library restores in one request.
    let watches = (0..1400).map(|number| Request::Exists { path: format!("/{number:0100}"), watch: true });
    let ids: Vec<_> = watches.map(|watch| rig.submit(watch)).collect();
    rig.outcomes(&ids).await;
    proxy.cut(Close::Reset);
    let answered = rig.ask_until_known(exists("/"));
    // The library alone would keep trying to restore them until it gives up the session, after 14 s.
    tokio::time::timeout(Duration::from_secs(7), answered).await.expect("a new session answers");
}

#[tokio::test]
async fn every_request_gets_exactly_one_outcome_whatever_breaks() {
    for installation in installations() {
        let server = own_server(&installation).await;
        let proxy = proxy(server.address()).await;
        let mut quick = config(proxy.address()).session_timeout(Duration::from_secs(1));
        quick.window = 8;
        quick.window_shared = 1;
        let rig = Rig::start(quick);
        rig.wait_connected(1).await;
        assert_eq!(rig.multi([create("/n", b"")]).await, done());
        let mut ids = Vec::new();
        for round in 0..8 {
            for n in 0..12 {
                let path = format!("/n/{round}-{n}");
                let urgency = if n % 2 == 0 { Urgency::Shared } else { Urgency::Normal };
                // Some requests are refused, and so is the bundle that holds them.
                let version = if n % 8 == 2 { 7 } else { 0 };
                ids.push(rig.submit_as(urgency, Request::Multi(vec![check("/n", version), create(&path, b"")])));
                ids.push(rig.submit_as(Urgency::Urgent, Request::Get { path, watch: n % 3 == 0 }));
            }
            match round {
                0 => proxy.cut(Close::Reset),
                1 => proxy.let_requests_through(3),
                2 => proxy.swallow_replies(),
                3 => proxy.silence(),
                4 => proxy.cut_client(Close::Fin),
                5 => {
                    proxy.refuse().await;
                    proxy.cut(Close::Fin);
                }
                6 => server.pause().await.expect("it can be paused"),
                _ => {}
            }
            for n in 0..4 {
                ids.push(rig.submit(Request::Multi(vec![create(&format!("/n/{round}-late-{n}"), b"")])));
            }
            // Every request has an outcome by its deadline at the latest.
            rig.outcomes(&ids).await;
            if server.is_paused() {
                server.resume().expect("it can be resumed");
            }
            proxy.cut(Close::Reset);
            proxy.resume().await;
        }
        // The client then recovers by itself.
        rig.ask_until_known(exists("/n")).await;
        rig.assert_one_outcome_each();
    }
}

#[tokio::test]
async fn a_deadline_is_kept_while_the_server_is_silent_and_the_late_answer_is_not_reported() {
    let zk = shared(&installations()[0]).await;
    let proxy = proxy(zk).await;
    let mut hasty = config(zk.via(&proxy));
    hasty.deadline = Duration::from_millis(200);
    let rig = Rig::start(hasty);
    rig.wait_connected(1).await;
    proxy.silence();
    let late = rig.submit(Request::Multi(vec![create("/late", b"")]));
    assert_eq!(rig.outcome(late).await, Outcome::Unknown("no answer until the deadline".into()));
    proxy.resume().await;
    // The request was still sent, and its response precedes that of the next one.
    assert!(found(&rig.ask_until_known(get("/late")).await).is_some());
    rig.assert_one_outcome_each();
}

#[tokio::test]
async fn dropping_the_keeper_reports_what_is_outstanding_as_unknown_and_ends_the_session() {
    let zk = shared(&installations()[0]).await;
    let proxy = proxy(zk).await;
    let mut rig = Rig::connected(zk.via(&proxy)).await;
    let raw = raw_client(zk).await;
    assert_eq!(rig.multi([ephemeral("/e")]).await, done());
    proxy.silence();
    let ids: Vec<_> = (0..300).map(|_| rig.submit(exists("/e"))).collect();
    rig.drop_keeper();
    assert!(rig.outcomes(&ids).await.iter().all(is_unknown));
    rig.assert_one_outcome_each();
    // The session is closed as soon as the server is reachable, without waiting for its timeout.
    let (stat, watcher) = raw.check_and_watch_stat("/e").await.expect("the server answers");
    if stat.is_some() {
        proxy.resume().await;
        tokio::time::timeout(TIMEOUT, watcher.changed()).await.expect("it is deleted");
    }
}

#[tokio::test]
async fn closing_the_keeper_waits_until_its_ephemeral_znodes_are_gone() {
    let zk = shared(&installations()[0]).await;
    let mut rig = Rig::connected(zk).await;
    let raw = raw_client(zk).await;
    assert_eq!(rig.multi([ephemeral("/e")]).await, done());
    rig.close().await;
    assert_eq!(raw.check_stat("/e").await.expect("the server answers"), None);
}

#[test]
fn the_end_of_the_runtime_leaves_no_request_without_an_outcome() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime can be made");
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a loopback port");
    let rig = runtime.block_on(async {
        let rig = Rig::at(silent.local_addr().expect("an address"));
        rig.submit(get("/"));
        rig
    });
    runtime.shutdown_background();
    rig.submit(get("/"));
    let other = tokio::runtime::Runtime::new().expect("a runtime can be made");
    let outcome = |event: &KeeperEvent| matches!(event, KeeperEvent::Outcome { .. });
    other.block_on(rig.wait_count(2, "outcomes", outcome));
    rig.assert_one_outcome_each();
}

#[tokio::test]
async fn too_many_requests_are_unknown_at_once_and_the_others_are_not_harmed() {
    let zk = shared(&installations()[0]).await;
    let mut narrow = config(zk);
    narrow.window = 4;
    narrow.queue_requests_max = 16;
    let rig = Rig::start(narrow);
    rig.wait_connected(1).await;
    let many: Vec<_> = (0..100).map(|n| rig.submit(Request::Multi(vec![create(&format!("/n{n}"), b"")]))).collect();
    let outcomes = rig.outcomes(&many).await;
    let too_many = Outcome::Unknown("too many requests are waiting".into());
    let kept = outcomes.iter().filter(|outcome| **outcome == done()).count();
    assert!(kept >= 20, "{kept} of the 20 that fit were carried");
    assert_eq!(outcomes.iter().filter(|outcome| **outcome == too_many).count(), 100 - kept, "{outcomes:?}");

    let mut light = config(zk);
    light.queue_bytes_max = 100_000;
    let rig = Rig::start(light);
    let heavy = || Request::Multi(vec![create("/heavy", &[0; 60_000])]);
    let (first, second) = (rig.submit(heavy()), rig.submit(heavy()));
    assert_eq!(rig.outcome(second).await, too_many);
    assert_eq!(rig.outcome(first).await, done());
}

#[tokio::test]
async fn a_server_that_is_away_at_first_is_found_when_it_comes() {
    let installation = &installations()[0];
    let mut server =
        ZooKeeperServer::builder().installation(installation.clone()).prepare().expect("the folder can be written");
    let rig = Rig::at(server.address());
    let early = rig.ask(get("/")).await;
    assert_eq!(early, Outcome::Unknown("there is no session".into()));
    server.restart().await.expect("the server starts");
    rig.wait_connected(1).await;
    assert!(found(&rig.ask(get("/")).await).is_some());
}

fn owner_address(address: std::net::SocketAddr) -> Address {
    format!("zk://ann:secret@{address}").parse().expect("a valid address")
}
