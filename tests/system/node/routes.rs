//! The parts that the module `http` has for a service's own routes.

use axum::Router;
use axum::body::to_bytes;
use axum::extract::State;
use axum::response::IntoResponse;
use axum::routing::post;
use bequest::admin::GroupBuilder;
use bequest::config::HttpPort;
use bequest::http::{ClientSlot, HttpError};
use bequest::testkit::Cluster;
use bequest::{Admin, KvClientError, Node, ProposeError, ReadError, Typed, TypedClient, TypedError, TypedStateMachine};

use crate::support::TestResult;
use crate::support::http::send;
use crate::support::zookeeper::ZooKeeper;

#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct Calls(u64);

impl TypedStateMachine for Calls {
    type Command = ();
    type Answer = u64;
    type Query = ();
    type QueryAnswer = ();

    fn apply(&mut self, (): ()) -> u64 {
        self.0 += 1;
        self.0
    }

    fn query(&self, (): ()) {}
}

#[tokio::test]
async fn a_status_says_whether_the_write_may_have_taken_effect() -> TestResult {
    let (cause, session, sequence) = (Typed::<Calls>::decode_answer(b"").expect_err("no bytes"), 1, 2);
    let propose = |error: ProposeError| HttpError::from(TypedError::from(error));
    for (error, status, retry_after) in [
        (propose(ProposeError::Unknown), 504, false),
        (propose(ProposeError::NotLeader { leader: None }), 503, false),
        (propose(ProposeError::ShuttingDown), 503, false),
        (propose(ProposeError::Busy { reason: "a test" }), 503, true),
        (propose(ProposeError::SessionGone { session }), 409, false),
        (propose(ProposeError::Superseded { session, sequence }), 409, false),
        (propose(ProposeError::SequenceReused { session, sequence }), 409, false),
        (propose(ProposeError::BadSessionRequest { field: "sequence" }), 400, false),
        (propose(ProposeError::ProposalTooLarge { size: 2, limit: 1 }), 413, false),
        (TypedError::AnswerLost { index: 7, cause: cause.clone() }.into(), 500, false),
        (TypedError::Codec(cause).into(), 400, false),
        (TypedError::from(ReadError::Busy { reason: "a test" }).into(), 503, true),
        (ReadError::Unreadable { message: "a test".into() }.into(), 503, false),
        (ReadError::Query { message: "<script>".into() }.into(), 400, false),
        (KvClientError::from(ProposeError::Unknown).into(), 504, false),
        (KvClientError::Conflict { current: None }.into(), 412, false),
        (KvClientError::StateFull { bytes: 2, limit: 1 }.into(), 507, false),
    ] {
        let (text, (head, body)) = (format!("{error}\n"), error.into_response().into_parts());
        assert_eq!((head.status.as_u16(), head.headers.contains_key("retry-after")), (status, retry_after), "{text}");
        assert_eq!(head.headers["content-type"], "text/plain; charset=utf-8");
        assert_eq!(to_bytes(body, usize::MAX).await?, text);
    }
    Ok(())
}

#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct Panicking;

impl TypedStateMachine for Panicking {
    type Command = ();
    type Answer = ();
    type Query = ();
    type QueryAnswer = ();

    fn apply(&mut self, (): ()) {
        panic!("secret: of the state");
    }

    fn query(&self, (): ()) {
        panic!("secret: of the state");
    }
}

#[tokio::test]
async fn a_panic_is_a_server_error_without_its_text() -> TestResult {
    let cluster = Cluster::builder(|_, _: &_| Typed::new(Panicking)).members(&[1]).start().await?;
    let client = cluster.typed_client(1)?;
    let error = HttpError::from(client.read(()).await.expect_err("the query panics"));
    assert_eq!((error.status().as_u16(), &*error.to_string()), (500, "state machine panicked in query"));

    client.propose(()).await.expect_err("the command panics");
    let error = HttpError::from(client.read(()).await.expect_err("the replica has stopped"));
    assert_eq!((error.status().as_u16(), &*error.to_string()), (503, "group stopped: state machine panicked in apply"));
    Ok(())
}

async fn count(slot: State<ClientSlot<TypedClient<Calls>>>) -> Result<String, HttpError> {
    Ok(slot.get()?.propose(()).await?.answer.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn routes_refuse_before_the_join_and_use_the_client_of_the_latest() -> TestResult {
    let (server, dir, slot) = (ZooKeeper::shared().await, tempfile::tempdir()?, ClientSlot::new());
    let zk = &server.url();
    Admin::connect(zk).await?.create(GroupBuilder::new("calls", &[1])).await?;
    let own = Router::new().route("/count", post(count)).with_state(slot.clone());
    let port = HttpPort::new("127.0.0.1:0").routes(move |operator| operator.merge(own.clone()));
    let node = Node::builder(1).zookeeper(zk).listen("127.0.0.1:0").data_dir(dir.path()).http(port).open().await?;
    let address = node.http_address().ok_or("no port")?;
    let call = async || send(address, "POST", "/count", &[], b"").await;

    let early = call().await;
    assert_eq!((early.status, early.header("retry-after")), (503, Some("1")));
    for expected in ["1", "2"] {
        slot.set(node.join_typed("calls", Calls(0)).await?);
        assert_eq!(call().await.text(), expected);
        node.leave("calls").await?;
        assert_eq!(call().await.status, 503);
    }
    Ok(node.shutdown().await?)
}

#[tokio::test]
async fn a_services_own_port_has_the_limits_of_a_nodes() -> TestResult {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(bequest::http::serve(listener, Router::new().route("/echo", post(async |body: String| body))));
    assert_eq!(send(address, "POST", "/echo", &[], b"text").await.text(), "text");
    let cookie = format!("Cookie: {}", "x".repeat(128 << 10));
    assert_eq!(send(address, "POST", "/echo", &[&cookie], b"text").await.status, 431);
    Ok(())
}
