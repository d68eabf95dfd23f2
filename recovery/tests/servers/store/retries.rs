//! What the client repeats, and how often.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bequest_recovery::pack;

use super::mock::{self, Answer, Mock, error};
use super::*;

const FOREVER: Duration = Duration::from_secs(3600);

/// The answer of a working server that has only `name(1, 0)`, and lists nothing.
fn success(head: &str) -> Answer {
    let body = match head.split(' ').next() {
        Some("post") => "<DeleteResult/>".into(),
        Some("get") if head.contains("list-type") => "<ListBucketResult/>".into(),
        Some("get") => pack::encode(name(1, 0), &chunks(10)),
        _ => Bytes::new(),
    };
    Answer::Full(200, body)
}

/// Fails the first `count` requests.
fn failing(count: usize, failure: fn() -> Answer) -> Mock {
    let calls = AtomicUsize::new(0);
    Mock::start(move |head, _| if calls.fetch_add(1, Relaxed) < count { failure() } else { success(head) })
}

async fn assert_all_succeed(client: impl Fn() -> Client) {
    let replies = join_all(all_kinds().map(async |request| client().execute(request).await)).await;
    assert_eq!(replies, [Reply::Done, Reply::Pack(chunks(10)), Reply::Done, Reply::Names(vec![]), Reply::Done]);
}

#[tokio::test]
async fn each_transient_failure_of_each_request_is_retried() {
    let failures: [fn() -> Answer; 12] = [
        || error(500, "InternalError"),
        || error(503, "SlowDown"),
        || error(429, ""),
        || error(400, "RequestTimeout"),
        || error(400, "BadDigest"),
        || error(400, "XAmzContentSHA256Mismatch"),
        || error(400, "KMS.ThrottlingException"),
        || error(409, "OperationAborted"),
        || error(200, "InternalError"),
        || Answer::Cut(String::new()),
        || Answer::Cut("HTTP/1.1 200 X\r\ncontent-length: 100\r\n\r\nhalf".to_owned()),
        || Answer::Cut("HTTP/1.1 404 X\r\ncontent-length: 100\r\n\r\n<Error>".to_owned()),
    ];
    join_all(failures.map(|failure| assert_all_succeed(move || failing(1, failure).client()))).await;
}

#[tokio::test]
async fn a_retry_time_outlasts_an_outage_but_not_a_wrong_setting() {
    assert_all_succeed(|| failing(5, || error(503, "SlowDown")).client().with_retry_time(FOREVER)).await;

    let refusing = Mock::start(|_, _| error(403, "AccessDenied"));
    assert_failed(&refusing.client().with_retry_time(FOREVER).execute(Request::List(GROUP)).await, "AccessDenied");
    assert_eq!(refusing.requests(), 1);
    let dir = tempfile::tempdir().expect("a directory");
    let unmounted = Location::parse(&format!("file://{}", dir.path().display())).expect("a URL");
    let client = Client::open(&unmounted, &Settings::new()).expect("a client").with_retry_time(FOREVER);
    assert_failed(&client.execute(Request::List(GROUP)).await, "marker file is missing");
}

#[tokio::test]
async fn an_object_is_not_uploaded_more_often_than_needed() {
    let uploads = |server: &Mock| server.seen.lock().expect("no panic").iter().filter(|h| h.starts_with("put")).count();
    let reads = AtomicUsize::new(0);
    let unreadable = Mock::start(move |head, _| match head.starts_with("get") && reads.fetch_add(1, Relaxed) < 5 {
        true => error(403, "AccessDenied"),
        false => success(head),
    });
    let overloaded = Mock::start(|_, _| error(503, "SlowDown"));
    let clients = [unreadable.client(), overloaded.client()];
    for client in clients.iter().cycle().take(10) {
        assert_failed(&put(client, name(1, 0), &chunks(10)).await, "the server answered");
    }
    assert_eq!(put(&clients[0], name(1, 0), &chunks(10)).await, Reply::Done);
    assert_eq!(uploads(&unreadable), 1);
    assert!(uploads(&overloaded) <= 3 + 5, "only the first request is retried");
}

#[tokio::test]
async fn a_deletion_repeats_only_the_keys_that_failed() {
    let names: Vec<_> = (0..1_200).map(|pack| name(1, pack)).collect();
    let objects = Arc::new(Mutex::new(BTreeSet::from_iter(names.iter().map(|name| format!("prefix/{name}")))));
    let stored = objects.clone();
    // Of each request, all but a tenth of the keys are deleted.
    let server = Mock::start(move |_, body| {
        let (body, mut result) = (String::from_utf8_lossy(&body), String::new());
        for (at, key) in (1..).zip(body.split("<Key>").skip(1).filter_map(|rest| rest.split('<').next())) {
            match at % 10 {
                0 => result += &format!("<Error><Key>{key}</Key><Code>InternalError</Code></Error>"),
                _ => drop(stored.lock().expect("no panic").remove(key)),
            }
        }
        Answer::Full(200, format!("<DeleteResult>{result}</DeleteResult>").into())
    });
    assert_eq!(server.client().execute(Request::Delete(names)).await, Reply::Done);
    assert_eq!(objects.lock().expect("no panic").len(), 0);

    let server = failing(4, || error(503, "SlowDown"));
    let client = mock::client(&server.settings().with_variable("AWS_DISABLE_BULK_DELETE", "true"));
    assert_eq!(client.execute(Request::Delete((0..30).map(|pack| name(1, pack)).collect())).await, Reply::Done);
    assert_eq!(server.requests(), 34);
}
