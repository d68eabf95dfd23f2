//! Requests that share a transaction, on real servers.

use bequest_harness::{Close, Proxy, ZooKeeperServer};
use bequest_recovery::bundle::BUNDLE_REQUESTS_MAX;
use bequest_recovery::keeper::{KeeperEvent, Outcome, Reason, Reply, Request, RequestId, Urgency};
use bequest_recovery::zookeeper::Config;

use crate::support::*;

/// A client whose only permitted bundle is in flight on a paused server. Further requests queue until the server
/// resumes.
async fn held_up(server: &ZooKeeperServer) -> (Rig, Proxy, RequestId) {
    let proxy = proxy(server.address()).await;
    let mut narrow = config(proxy.address());
    narrow.window_shared = 1;
    let rig = Rig::start(narrow);
    rig.wait_connected(1).await;
    assert_eq!(rig.multi([create("/ballot", b"")]).await, done());
    let before = proxy.requests_forwarded();
    server.pause().await.expect("it can be paused");
    let first = rig.submit_as(Urgency::Shared, Request::Multi(vec![create("/first", b"")]));
    eventually("the first request to be sent", async || proxy.requests_forwarded(), |count| *count > before).await;
    (rig, proxy, first)
}

fn append(rig: &Rig, after: &str, path: &str) -> RequestId {
    let ops = vec![check("/ballot", 0), check(after, 0), create(path, b"entries")];
    rig.submit_as(Urgency::Shared, Request::Multi(ops))
}

async fn transaction(rig: &Rig, path: &str) -> i64 {
    found(&rig.ask(get(path)).await).expect("it was created").1.czxid
}

#[tokio::test]
async fn appends_that_wait_share_a_transaction_in_which_each_sees_the_one_before() {
    for installation in installations() {
        let server = own_server(&installation).await;
        let (rig, _proxy, first) = held_up(&server).await;
        let mut ids = vec![first, append(&rig, "/first", "/n0")];
        for n in 1..BUNDLE_REQUESTS_MAX + 5 {
            ids.push(append(&rig, &format!("/n{}", n - 1), &format!("/n{n}")));
        }
        server.resume().expect("it can be resumed");
        assert_eq!(rig.outcomes(&ids).await, vec![done(); ids.len()]);
        let one = transaction(&rig, "/n0").await;
        assert_ne!(transaction(&rig, "/first").await, one, "what was sent is not shared any more");
        assert_eq!(transaction(&rig, &format!("/n{}", BUNDLE_REQUESTS_MAX - 1)).await, one);
        assert_ne!(transaction(&rig, &format!("/n{BUNDLE_REQUESTS_MAX}")).await, one, "a bundle has its limit");
        rig.assert_one_outcome_each();
    }
}

#[tokio::test]
async fn what_shares_a_transaction_with_a_refused_request_gets_an_answer_of_its_own() {
    for installation in installations() {
        let server = own_server(&installation).await;
        let (rig, proxy, first) = held_up(&server).await;
        let before = proxy.requests_forwarded();
        let fenced = |path| Request::Multi(vec![check("/first", 0), check("/ballot", 7), create(path, b"")]);
        let submitted = [
            (first, done()),
            (append(&rig, "/first", "/a0"), done()),
            (rig.submit_as(Urgency::Shared, fenced("/b0")), refused(1, Reason::BadVersion)),
            (append(&rig, "/a0", "/a1"), done()),
            (append(&rig, "/b0", "/b1"), refused(1, Reason::NoNode)),
            (append(&rig, "/a1", "/a0"), refused(2, Reason::NodeExists)),
            // This would succeed alone, so it must not be reported as refused.
            (rig.submit_as(Urgency::Shared, Request::Multi(vec![set("/first", b"", 0)])), done()),
        ];
        server.resume().expect("it can be resumed");
        for (id, outcome) in submitted {
            assert_eq!(rig.outcome(id).await, outcome, "{id:?}");
        }
        assert_eq!(proxy.requests_forwarded(), before + 1 + 5, "all together, and then all others by themselves");
        assert_eq!(rig.ask(get("/b0")).await, Outcome::Ok(Reply::Data(None)));
        rig.assert_one_outcome_each();
    }
}

#[tokio::test]
async fn whatever_shares_a_transaction_that_is_lost_is_unknown() {
    for installation in installations() {
        for cut in [true, false] {
            let zk = shared(&installation).await;
            let proxy = proxy(zk).await;
            let rig = Rig::connected(zk.via(&proxy)).await;
            assert_eq!(rig.multi([create("/ballot", b""), create("/first", b"")]).await, done());
            let before = proxy.requests_forwarded();
            proxy.swallow_replies();
            // Requests that are submitted without an `await` in between are all queued before the first is sent.
            let mut ids = vec![append(&rig, "/first", "/n0")];
            ids.extend((1..20).map(|n| append(&rig, &format!("/n{}", n - 1), &format!("/n{n}"))));
            let other = Rig::connected(zk).await;
            eventually("the first append", async || found(&other.ask(get("/n0")).await), Option::is_some).await;
            if cut {
                proxy.cut(Close::Reset);
            }
            // Without the cut, they become unknown at their deadline.
            for id in ids {
                assert!(matches!(rig.outcome(id).await, Outcome::Unknown(_)), "{id:?}");
            }
            assert_eq!(transaction(&other, "/n0").await, transaction(&other, "/n19").await);
            assert_eq!(proxy.requests_forwarded(), before + 1, "nothing is sent again by the keeper");
            rig.assert_one_outcome_each();
        }
    }
}

/// Submits `requests`, and returns their outcomes and the number of requests on the wire. All are queued before the
/// first is sent.
async fn sent_for(
    rig: &Rig,
    proxy: &Proxy,
    urgency: Urgency,
    requests: impl IntoIterator<Item = Request>,
) -> (Vec<Outcome>, u64) {
    let before = proxy.requests_forwarded();
    let ids: Vec<_> = requests.into_iter().map(|request| rig.submit_as(urgency, request)).collect();
    (rig.outcomes(&ids).await, proxy.requests_forwarded() - before)
}

#[tokio::test]
async fn reads_that_wait_are_one_request_while_they_are_small_and_each_gets_its_own_answer() {
    for installation in installations() {
        let zk = shared(&installation).await;
        let owner = format!("zk://somebody:secret@{zk}").parse().expect("an address");
        let owner = Rig::start(Config::new(owner));
        owner.wait_connected(1).await;
        assert_eq!(owner.multi([create("/mine", b"")]).await, done());
        let proxy = proxy(zk).await;
        let rig = Rig::connected(zk.via(&proxy)).await;
        assert_eq!(rig.multi([create("/a", b"a"), create("/b", b"b"), create("/large", &[7; 40_000])]).await, done());
        let sent_for =
            async |paths: &[&str]| sent_for(&rig, &proxy, Urgency::Normal, paths.iter().map(|path| get(path))).await;
        assert_eq!(sent_for(&["/a"; 10]).await.1, 10, "nobody knows yet that they are small");
        let (outcomes, requests) = sent_for(&["/a", "/missing", "/mine", "relative", "/b"]).await;
        let content = |of: &Outcome| found(of).map(|(data, stat)| (data, stat.data_length));
        assert_eq!((content(&outcomes[0]), content(&outcomes[4])), (Some(("a".into(), 1)), Some(("b".into(), 1))));
        let refused = [refused(0, Reason::NoAuth), refused(0, Reason::BadArguments)];
        assert_eq!((&outcomes[1], &outcomes[2..4]), (&Outcome::Ok(Reply::Data(None)), &refused[..]));
        assert_eq!(requests, 1);
        assert_eq!(sent_for(&["/a"; 20]).await.1, 1);
        assert_eq!(sent_for(&["/a"; 64]).await.1, 1);
        let (outcomes, requests) = sent_for(&["/a"; 65]).await;
        assert!(outcomes.iter().all(|outcome| content(outcome).is_some()), "{outcomes:?}");
        assert_eq!(requests, 2, "so many in one, and no more");
        assert_eq!(sent_for(&["/large"; 4]).await.1, 1, "nobody knows yet that they are not");
        assert_eq!(sent_for(&["/large"; 4]).await.1, 4);
        rig.assert_one_outcome_each();
    }
}

#[tokio::test]
async fn urgent_reads_behind_a_transaction_are_one_request_and_see_what_it_did() {
    for installation in installations() {
        let zk = shared(&installation).await;
        let proxy = proxy(zk).await;
        let rig = Rig::connected(zk.via(&proxy)).await;
        assert_eq!(rig.multi([create("/a", b""), create("/a/b", b"")]).await, done());
        let seal = Request::Multi(vec![set("/a", b"sealed", 0), create("/a/c", b"")]);
        let reads = [get("/a"), children("/a"), get("/missing"), children("/missing"), children("relative")];
        let (mut outcomes, requests) =
            sent_for(&rig, &proxy, Urgency::Urgent, [seal].into_iter().chain(reads.clone())).await;
        assert_eq!((requests, &outcomes[0]), (2, &done()));
        assert_eq!(found(&outcomes[1]).map(|(data, stat)| (data, stat.version)), Some(("sealed".into(), 1)));
        match &mut outcomes[2] {
            Outcome::Ok(Reply::Children(Some(names))) => names.sort_unstable(),
            other => panic!("{other:?}"),
        }
        assert_eq!(outcomes[2], Outcome::Ok(Reply::Children(Some(vec!["b".to_owned(), "c".to_owned()]))));
        assert_eq!(outcomes[3..5], [Outcome::Ok(Reply::Data(None)), Outcome::Ok(Reply::Children(None))]);
        assert_eq!(outcomes[5], refused(0, Reason::BadArguments));
        let (alone, requests) = sent_for(&rig, &proxy, Urgency::Urgent, reads).await;
        assert_eq!((requests, &alone[1..]), (4, &outcomes[2..]), "each is answered as soon as it can be");
        rig.assert_one_outcome_each();
    }
}

#[tokio::test]
async fn neither_appends_nor_other_requests_hold_each_other_up() {
    let zk = shared(&installations()[0]).await;
    let mut narrow = config(zk);
    (narrow.window, narrow.window_shared) = (2, 1);
    let rig = Rig::start(narrow);
    rig.wait_connected(1).await;
    assert_eq!(rig.multi([create("/ballot", b""), create("/first", b"")]).await, done());
    let mut ids = Vec::new();
    for n in 0..50 {
        ids.push(rig.submit(get("/first")));
        ids.push(append(&rig, "/first", &format!("/n{n}")));
    }
    let outcomes = rig.outcomes(&ids).await;
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Ok(_))), "{outcomes:?}");
    let told = rig.events().into_iter().filter_map(|event| match event {
        KeeperEvent::Outcome { id, .. } => Some(id),
        _ => None,
    });
    let told: Vec<_> = told.collect();
    let place = |id: RequestId| told.iter().position(|other| *other == id);
    assert!(place(ids[1]) < place(ids[40]), "an append waits for no later read: {told:?}");
    assert!(place(ids[2]) < place(ids[99]), "a read waits for no later append: {told:?}");
}
