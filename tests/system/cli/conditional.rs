//! Conditional requests, and headers that would change the meaning of a write.

use tokio::task::JoinSet;

use crate::support::http::{Answer, send};
use crate::support::processes::ProcessCluster;

fn tag(response: &Answer) -> String {
    response.header("etag").unwrap_or_else(|| panic!("no ETag: {}", response.head)).to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn preconditions_follow_rfc_9110() {
    let single = ProcessCluster::single(&[]).await;
    let http = single.http();
    // Headers, then the status of: a write and a read of an existing key, and a write of an absent one.
    let cases: [(&[&str], u16, u16, u16); 14] = [
        (&["If-Match: TAG"], 200, 200, 412),
        (&["If-Match: \"a,b\", TAG"], 200, 200, 412),
        (&["If-Match: \"other\"", "if-match: TAG"], 200, 200, 412),
        (&["If-Match: \"other\""], 412, 412, 412),
        (&["If-Match: W/TAG"], 412, 412, 412),
        (&["If-Match: *"], 200, 200, 412),
        (&["If-None-Match: *"], 412, 304, 200),
        (&["If-None-Match: W/TAG"], 412, 304, 200),
        (&["If-None-Match: \"other\""], 200, 200, 200),
        (&["If-Match: \"other\"", "If-None-Match: TAG"], 412, 412, 412),
        (&["If-Match: TAG", "If-None-Match: *"], 412, 304, 412),
        (&["If-Match: TAG", "If-Unmodified-Since: Sat, 01 Jan 2000 00:00:00 GMT"], 200, 200, 412),
        (&["If-Match: unquoted"], 400, 400, 400),
        (&["If-None-Match:"], 400, 400, 400),
    ];
    let old = tag(&send(http, "PUT", "/kv/x", &[], b"old").await);
    for (headers, write, read, create) in cases {
        let headers: Vec<String> = headers.iter().map(|line| line.replace("TAG", &old)).collect();
        let headers: Vec<&str> = headers.iter().map(String::as_str).collect();
        for (setup, before, method, status, after) in [
            ("PUT", Some("old"), "GET", read, Some("old")),
            ("PUT", Some("old"), "HEAD", read, Some("old")),
            ("PUT", Some("old"), "PUT", write, Some("new")),
            ("PUT", Some("old"), "DELETE", write, None),
            ("DELETE", None, "PUT", create, Some("new")),
        ] {
            assert_eq!(send(http, setup, "/kv/x", &[], before.unwrap_or_default().as_bytes()).await.status, 200);
            let response = send(http, method, "/kv/x", &headers, if method == "PUT" { b"new" } else { b"" }).await;
            assert_eq!(response.status, status, "{method} {headers:?} on {before:?}: {}", response.text());
            let stored = send(http, "GET", "/kv/x", &[], b"").await;
            let value = (stored.status == 200).then(|| stored.text());
            assert_eq!(value.as_deref(), if status == 200 { after } else { before }, "{method} {headers:?}");
            if status != 400 {
                assert_eq!(response.header("etag"), stored.header("etag"), "{method} {headers:?}");
            }
            if status == 304 {
                assert!(response.body.is_empty() && response.header("content-length") != Some("0"), "{response:?}");
            }
        }
    }

    let index = send(http, "PUT", "/kv/x", &[], b"old").await.json()["index"].to_string();
    let absent = send(http, "GET", "/kv/absent?stale=true", &["If-Match: *"], b"").await;
    assert_eq!((absent.status, absent.header("bequest-index")), (404, Some(index.as_str())));

    let page = format!("If-None-Match: {}", tag(&send(http, "GET", "/kv", &[], b"").await));
    assert_eq!(send(http, "GET", "/kv", &[&page], b"").await.status, 304);
    for (expect, header, status) in
        [("no", "If-Match: *", 412), ("old", "If-None-Match: *", 412), ("old", "If-Match: *", 200)]
    {
        assert_eq!(send(http, "PUT", &format!("/kv/x?expect={expect}"), &[header], b"new").await.status, status);
    }
    assert_eq!(send(http, "GET", "/kv", &[&page], b"").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn exactly_one_of_concurrent_conditional_writes_succeeds() {
    let single = ProcessCluster::single(&[]).await;
    let http = single.http();
    let race = async |round: u32, header: &str| {
        let writers = (0..8).map(|writer| {
            let (header, value) = (header.to_owned(), format!("{round}.{writer}"));
            async move { send(http, "PUT", "/kv/x", &[&header], value.as_bytes()).await }
        });
        let mut responses = writers.collect::<JoinSet<_>>().join_all().await;
        responses.sort_by_key(|response| response.status);
        (responses.iter().map(|response| response.status).collect::<Vec<_>>(), tag(&responses[0]))
    };
    let mut header = "If-None-Match: *".to_owned();
    for round in 0..20 {
        let (statuses, winner) = race(round, &header).await;
        assert_eq!(statuses, [200, 412, 412, 412, 412, 412, 412, 412], "round {round}");
        header = format!("If-Match: {winner}");
    }
    assert_eq!(race(20, "If-Match: *").await.0, [200; 8], "a condition that stays true never fails");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_cannot_be_done_as_asked_changes_nothing() {
    let single = ProcessCluster::single(&[]).await;
    let http = single.http();
    let (large, other) = (vec![b'a'; 500 << 10], vec![b'b'; 500 << 10]);
    let unchanged = format!("If-Match: {}", tag(&send(http, "PUT", "/kv/x", &["If-None-Match: *"], &large).await));
    assert_eq!(send(http, "PUT", "/kv/x", &["If-Match: \"other\""], &other).await.status, 412);
    let response = send(http, "PUT", "/kv/x", &[&unchanged], &other).await;
    assert!(response.status == 413 && response.text().contains("value together"), "{}", response.text());

    for (name, value, status) in [
        ("content-range", "bytes 0-0/10", 400),
        ("range", "bytes=0-0", 400),
        ("if-unmodified-since", "Sat, 01 Jan 2000 00:00:00 GMT", 400),
        ("if-not-match", "*", 400),
        ("if", "([\"a\"])", 400),
        ("idempotency-key", "1", 400),
        ("content-md5", "AAAA", 400),
        ("x-http-method-override", "PATCH", 400),
        ("content-encoding", "gzip", 415),
        ("expect", "old", 417),
    ] {
        for method in ["PUT", "DELETE"] {
            let response = send(http, method, "/kv/x", &[&format!("{name}: {value}")], b"").await;
            let body = response.json();
            assert_eq!((response.status, body["header"].as_str()), (status, Some(name)), "{method}: {body}");
        }
    }
    let harmless = [&unchanged, "Content-Encoding: Identity", "Content-Type: text/plain", "X-Request-Id: 1"];
    assert_eq!(send(http, "DELETE", "/kv/x", &harmless, b"").await.status, 200);
}
