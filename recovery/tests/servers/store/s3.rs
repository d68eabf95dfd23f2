//! S3 servers that misbehave.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::mock::{self, Answer, KEY, Mock, TOKEN, error};
use super::*;

#[tokio::test]
async fn only_no_such_key_means_missing_and_no_error_quotes_a_credential() {
    let reply = Mock::start(|_, _| error(404, "NoSuchKey")).client().execute(Request::Get(name(1, 0))).await;
    assert_eq!(reply, Reply::Missing);
    for (status, code, expected) in [
        (404, "NoSuchBucket", "HTTP 404 NoSuchBucket; create the bucket"),
        (404, "", "HTTP 404; check that AWS_ENDPOINT_URL"),
        (403, "AccessDenied", "ListBucket"),
        (403, "SignatureDoesNotMatch", "AWS_SECRET_ACCESS_KEY"),
        (301, "PermanentRedirect", "AWS_REGION"),
        (400, "IllegalLocationConstraintException", "set AWS_REGION"),
        (400, "InvalidArgument", "the encryption settings fit the bucket; its message: *** ***"),
        (503, "SlowDown", "HTTP 503 SlowDown"),
    ] {
        let client = Mock::start(move |_, _| error(status, code)).client();
        for reply in join_all(all_kinds().map(|request| client.execute(request))).await {
            assert_failed(&reply, expected);
            assert!(!format!("{reply:?} {client:?}").contains("hunter2"), "{reply:?}");
        }
    }
}

#[tokio::test]
async fn every_kind_of_request_keeps_the_servers_message_as_one_short_line() {
    let message = format!("The &apos;x&#39;\n\x1bheader is wrong.{}", " More.".repeat(1_000));
    let document = format!("<Error><Code>InvalidArgument</Code><Message>{message}</Message></Error>");
    let client = Mock::start(move |_, _| Answer::Full(400, document.clone().into())).client();
    for reply in join_all(all_kinds().map(|request| client.execute(request))).await {
        assert_failed(&reply, "its message: The 'x' header is wrong. More.");
        assert!(format!("{reply:?}").len() < 700, "{reply:?}");
    }
}

#[tokio::test]
async fn the_settings_that_a_bad_request_names_end_it() {
    let server = Mock::start(|head, _| {
        if head.starts_with("get") {
            Answer::Full(200, bequest_recovery::pack::encode(name(1, 0), &chunks(10)))
        } else if !head.contains("/af-south-1/s3/") {
            error(400, "IllegalLocationConstraintException")
        } else if !head.contains("x-amz-checksum-sha256:") {
            error(400, "InvalidRequest")
        } else {
            Answer::Full(200, "".into())
        }
    });
    let mut settings = server.settings();
    for (variable, value) in [("AWS_REGION", "af-south-1"), ("AWS_CHECKSUM_ALGORITHM", "sha256")] {
        let reply = mock::client(&settings).execute(Request::Put(name(1, 0), chunks(10))).await;
        assert_failed(&reply, &format!("set {variable}"));
        settings = settings.with_variable(variable, value);
    }
    let reply = mock::client(&settings).execute(Request::Put(name(1, 0), chunks(10))).await;
    assert_eq!(reply, Reply::Done);
}

#[tokio::test]
async fn a_failure_inside_a_successful_delete_response_is_a_failure() {
    let key = format!("<Key>prefix/{}</Key>", name(1, 0));
    let refused = format!("<Error>{key}<Code>AccessDenied</Code><Message>{KEY}\n{TOKEN}</Message></Error>");
    let server = Mock::start(move |_, _| Answer::Full(200, format!("<DeleteResult>{refused}</DeleteResult>").into()));
    let reply = server.client().execute(Request::Delete(vec![name(1, 0)])).await;
    assert_failed(&reply, "cannot delete 1 objects: the server answered HTTP 200 AccessDenied; check the credentials");
    assert!(server.requests() == 1 && !format!("{reply:?}").contains("hunter2"), "{reply:?}");
}

#[tokio::test]
async fn every_request_with_a_body_states_its_length() {
    let server = Mock::start(|_, _| error(403, "AccessDenied"));
    let location = Location::parse(&format!("s3://bucket/{}", "p".repeat(700))).expect("a URL");
    let client = Client::open(&location, &server.settings()).expect("valid settings");
    let puts = [0, 128 << 10, 1 << 20].map(|bytes| Request::Put(name(1, 0), chunks(bytes)));
    let deletes = [1, 1_000, 2_500].map(|count| Request::Delete((0..count).map(|pack| name(1, pack)).collect()));
    for request in puts.into_iter().chain(deletes) {
        assert_failed(&client.execute(request).await, "AccessDenied");
    }
    assert_eq!(server.requests(), 6);
    for head in server.seen.lock().expect("no panic").iter() {
        assert!(head.matches("content-length: ").count() == 1 && !head.contains("chunked"), "{head}");
    }
}

#[tokio::test]
async fn only_a_whole_listing_says_that_a_group_has_no_objects() {
    let list = async |body: &'static str| {
        Mock::start(move |_, _| Answer::Full(200, body.into())).client().execute(Request::List(GROUP)).await
    };
    let bodies = [
        "",
        "<html></html>",
        "<Error><Code>InternalError</Code></Error>",
        "<ListAllMyBucketsResult></ListAllMyBucketsResult>",
        "<ListBucketResult><Name>bucket</Name>",
        "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
    ];
    join_all(bodies.map(list)).await.iter().for_each(|reply| assert_failed(reply, ""));
    for body in
        ["<?xml version=\"1.0\"?>\n<ListBucketResult xmlns=\"a/b\"/>", " <ListBucketResult></ListBucketResult>\n"]
    {
        assert_eq!(list(body).await, Reply::Names(vec![]));
    }
}

#[tokio::test]
async fn a_web_page_is_not_taken_for_a_corrupt_object() {
    let page = "HTTP/1.1 200 X\r\ncontent-type: text/html; charset=utf-8\r\ncontent-length: 6\r\n\r\n<html>";
    let server = Mock::start(move |_, _| Answer::Raw(page.to_owned()));
    assert_failed(&server.client().execute(Request::Get(name(1, 0))).await, "web page");
}

#[tokio::test]
async fn a_redirect_is_not_followed() {
    let elsewhere = Mock::start(|_, _| error(404, "NoSuchKey"));
    let redirect = format!("HTTP/1.1 307 X\r\nlocation: {}/\r\ncontent-length: 0\r\n\r\n", elsewhere.endpoint);
    let server = Mock::start(move |_, _| Answer::Raw(redirect.clone()));
    assert_failed(&server.client().execute(Request::Get(name(1, 0))).await, "HTTP 307");
    assert_eq!(elsewhere.requests(), 0);
}

#[tokio::test]
async fn a_write_that_cannot_be_read_back_has_failed() {
    for (status, body, expected) in [(200, "other", "is corrupt"), (404, "<Code>NoSuchKey</Code>", "is missing")] {
        let server = Mock::start(move |head, _| match head.starts_with("put") {
            true => Answer::Full(200, Bytes::new()),
            false => Answer::Full(status, body.into()),
        });
        assert_failed(&put(&server.client(), name(1, 0), &chunks(10)).await, expected);
    }
}

#[tokio::test]
async fn a_huge_response_is_not_downloaded() {
    let server = Mock::start(|_, _| Answer::Raw("HTTP/1.1 200 X\r\ncontent-length: 1000000000000\r\n\r\n".to_owned()));
    let reply = server.client().execute(Request::Get(name(1, 0))).await;
    assert!(matches!(&reply, Reply::Corrupt(why) if why.contains("too large: bytes=1000000000000")), "{reply:?}");
    assert_failed(&server.client().execute(Request::List(GROUP)).await, "too large");
}

#[tokio::test]
async fn a_refused_connection_fails_without_waiting_for_the_timeout() {
    // Bound, so that nobody else takes the port, but not listening.
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    let endpoint = format!("http://{}", socket.local_addr().expect("bound"));
    let settings = Settings::new().with_endpoint(endpoint).with_credentials("key", "secret");
    let client = mock::client(&settings.with_timeout(Duration::from_secs(3600)));
    assert_failed(&client.execute(Request::List(GROUP)).await, "cannot connect: Connection refused");
}

#[tokio::test]
async fn a_silent_server_fails_the_requests_in_flight_and_those_queued_behind_them() {
    for start in ["", "HTTP/1.1 200 X\r\ncontent-length: 100\r\n\r\nhalf"] {
        let server = Mock::start(move |_, _| Answer::Raw(start.to_owned()));
        let client = mock::client(&server.settings().with_timeout(Duration::from_secs(1)));
        let requests = all_kinds().into_iter().cycle().take(200);
        for reply in join_all(requests.map(|request| client.execute(request))).await {
            assert_failed(&reply, "has not responded for 1s");
        }
        assert!(server.requests() <= 32, "the queue was sent: {}", server.requests());
    }
}

#[tokio::test]
async fn a_transfer_may_take_longer_than_the_timeout_while_it_makes_progress() {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let (stored, began) = (Mutex::new(Bytes::new()), Instant::now());
    // 7.2 s in each direction, of which the socket's buffer hides up to 1.2 s.
    let server = Mock::paced(Duration::from_millis(75), move |head, body| {
        let mut stored = stored.lock().expect("no panic");
        if head.starts_with("put") {
            *stored = body;
            return Answer::Full(200, Bytes::new());
        }
        Answer::Full(200, stored.clone())
    });
    let client = mock::client(&server.settings().with_timeout(TIMEOUT));
    assert_eq!(put(&client, name(1, 0), &chunks(24 << 20)).await, Reply::Done);
    assert!(began.elapsed() > 2 * TIMEOUT && server.requests() == 2);
}
