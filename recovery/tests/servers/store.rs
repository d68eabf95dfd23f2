//! What the client promises on every kind of store.

mod directory;
mod mock;
mod retries;
mod s3;
mod settings;

use bequest_harness::TestStore;
use bequest_recovery::entry::{Entry, Position};
use bequest_recovery::pack::{LogPack, ObjectName, PACK_BYTES, Pack, UploadId};
use bequest_recovery::record::Uuid;
use bequest_recovery::store::{Client, Location, Reply, Request, Settings};
use bytes::Bytes;
use futures::future::join_all;

const GROUP: Uuid = Uuid([7; 16]);

fn name(upload: u64, pack: u32) -> ObjectName {
    ObjectName { group: GROUP, upload: UploadId { term: 3, nonce: 0xabc, number: upload }, pack }
}

fn chunks(bytes: usize) -> Pack {
    Pack::Chunks(vec![b"0123456789abcdefg".repeat(bytes.div_ceil(17)).into()])
}

async fn put(client: &Client, name: ObjectName, pack: &Pack) -> Reply {
    client.execute(Request::Put(name, pack.clone())).await
}

/// One request of each kind.
fn all_kinds() -> [Request; 5] {
    [
        Request::Put(name(1, 0), chunks(10)),
        Request::Get(name(1, 0)),
        Request::Peek(name(1, 0)),
        Request::List(GROUP),
        Request::Delete(vec![name(1, 0)]),
    ]
}

#[track_caller]
fn assert_failed(reply: &Reply, expected: &str) {
    assert!(matches!(reply, Reply::Failed(why) if why.contains(expected)), "expected {expected:?}: {reply:?}");
}

async fn keeps_the_contract(client: &Client) {
    client.probe().await.expect("the store works");
    assert_eq!(client.execute(Request::List(GROUP)).await, Reply::Names(vec![]));
    assert_eq!(client.execute(Request::Get(name(1, 0))).await, Reply::Missing);

    let entry = Entry { index: 1, term: 1, data: Bytes::from_static(b"command"), ..Entry::default() };
    let prev = Position::default();
    let log = Pack::Log(LogPack { prev, end: prev.next(&entry), entries: vec![entry] });
    let before = client.traffic();
    for (name, pack) in [(name(1, 0), chunks(PACK_BYTES as usize)), (name(1, 1), log.clone()), (name(1, 1), log)] {
        assert_eq!(put(client, name, &pack).await, Reply::Done);
        assert_eq!(client.execute(Request::Get(name)).await, Reply::Pack(pack));
    }
    let after = client.traffic();
    assert_eq!((after.sent_bytes - before.sent_bytes) / PACK_BYTES, 1);
    assert_eq!((after.received_bytes - before.received_bytes) / PACK_BYTES, 2, "a write is read back");
    for (pack, expected) in [(0, Reply::Done), (1, Reply::Done), (2, Reply::Missing)] {
        assert_eq!(client.execute(Request::Peek(name(1, pack))).await, expected);
    }
    assert!(client.traffic().received_bytes - after.received_bytes < 1_000, "a large object is downloaded");

    // More than the client has in flight at once, and an object of another group.
    let (many, small): (Vec<_>, _) = ((0..40).map(|pack| name(2, pack)).collect(), chunks(10));
    let other = ObjectName { group: Uuid([8; 16]), ..name(1, 0) };
    let replies = join_all(many.iter().chain([&other]).map(|name| put(client, *name, &small))).await;
    assert_eq!(replies, vec![Reply::Done; 41]);
    let all = [&[name(1, 0), name(1, 1)], &many[..]].concat();
    assert_eq!(client.execute(Request::List(GROUP)).await, Reply::Names(all));

    for names in [vec![], [&many[..], &[name(1, 0), name(9, 9)]].concat(), vec![name(1, 0)]] {
        assert_eq!(client.execute(Request::Delete(names)).await, Reply::Done);
    }
    assert_eq!(client.execute(Request::List(GROUP)).await, Reply::Names(vec![name(1, 1)]));
    assert_eq!(client.execute(Request::Get(name(1, 0))).await, Reply::Missing);
    assert_eq!(client.execute(Request::Get(other)).await, Reply::Pack(small));
}

#[tokio::test]
async fn a_real_store_keeps_the_contract_and_its_faults_are_told_apart() {
    let store = TestStore::shared().await.expect("a store");
    let environment = store.environment().into_iter();
    let settings = environment.fold(Settings::new(), |settings, (name, value)| settings.with_variable(name, value));
    let open = |url: &str, settings: &Settings| {
        Client::open(&Location::parse(url).expect("a URL"), settings).expect("valid settings")
    };
    keeps_the_contract(&open(&format!("{}/a b+c/100%25/é=%23", store.url()), &settings)).await;

    let client = open(&store.url(), &settings);
    client.probe().await.expect("the store works");
    assert_eq!(put(&client, name(1, 0), &chunks(1000)).await, Reply::Done);
    store.write(&format!("{GROUP}/notes.txt"), "foreign".into()).await.expect("written");
    store.corrupt(&name(1, 0).to_string()).await.expect("corrupted");
    assert_eq!(client.execute(Request::List(GROUP)).await, Reply::Names(vec![name(1, 0)]));
    let reply = client.execute(Request::Get(name(1, 0))).await;
    assert!(matches!(&reply, Reply::Corrupt(why) if why.contains("checksum")), "{reply:?}");

    if store.address().is_some() {
        let wrong_key = open(&store.url(), &settings.clone().with_variable("AWS_SECRET_ACCESS_KEY", "wrong"));
        for request in all_kinds() {
            assert_failed(&wrong_key.execute(request.clone()).await, "check AWS_ACCESS_KEY_ID");
            assert_failed(&open("s3://no-such-bucket", &settings).execute(request).await, "HTTP 40");
        }
    }
    store.stop().await.expect("stopped");
    for request in all_kinds() {
        assert_failed(&client.execute(request).await, "");
    }
    store.restart().await.expect("restarted");
    assert_eq!(client.execute(Request::Get(name(5, 0))).await, Reply::Missing);
}
