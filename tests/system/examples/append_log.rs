//! Runs the state machine and the routes of `examples/append_log` on the test kit.

#[path = "../../../examples/append_log/service.rs"]
mod service;
#[path = "../../../examples/append_log/store.rs"]
mod store;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use bequest::durable::{Durable, DurableClient, DurableStateMachine};
use bequest::limits::default_limits;
use bequest::testkit::{Cluster, check_state_machine};
use bequest::{Limits, Stamp};
use serde_bytes::ByteBuf;

use crate::support::TestResult;
use crate::support::http::send;
use crate::support::wait::{TIMEOUT, eventually, require};
use service::RECORD_BYTES;
use store::{Append, Log, Outcome};

fn open(dir: &Path) -> Durable<Log> {
    Durable::new(Log::open(&dir.join("log")).expect("a readable file"), dir)
}

fn append(sequence: u64) -> Append {
    Append { producer: "a".to_owned(), sequence, record: ByteBuf::from([0xff; 1000]) }
}

async fn serve(log: DurableClient<Log>, timeout: Duration) -> TestResult<SocketAddr> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let replica = service::Replica::new();
    replica.set(log.with_timeout(timeout));
    tokio::spawn(async move { axum::serve(listener, service::routes(replica)).await });
    Ok(address)
}

#[tokio::test(flavor = "multi_thread")]
async fn records_keep_their_order_through_a_failover_and_a_rebirth() -> TestResult {
    // The records are three times the WAL's limit, so the rebirth needs a snapshot.
    let (count, limits) = (192, Limits { wal_bytes: 256 << 10, ..default_limits() });
    let data: Vec<u8> = (0..count * RECORD_BYTES).map(|at| (at % 251) as u8).collect();
    let post = async |node, path| send(node, "POST", path, &[], &data).await;
    let upload = async |node| {
        let attempt = async || require(post(node, "/producers/a/0").await, |response| response.status == 200);
        assert_eq!(eventually("the upload", attempt).await.text(), "records=192\n");
    };
    let assert_has_data = async |node| {
        for (offset, record) in data.chunks(RECORD_BYTES).enumerate() {
            assert!(send(node, "GET", &format!("/records/{offset}"), &[], b"").await.body == record, "offset={offset}");
        }
        assert_eq!(send(node, "GET", &format!("/records/{count}"), &[], b"").await.status, 404);
    };

    let mut cluster = Cluster::builder(|_, dir| open(dir)).limits(limits).start().await?;
    let leader = cluster.leader().await?;
    let log = cluster.durable_client(3 - leader)?;
    let survivor = serve(log.clone(), TIMEOUT).await?;
    tokio::join!(upload(survivor), async {
        eventually("the first record", async || log.read(0).await.ok().flatten().map(drop).ok_or("none")).await;
        cluster.kill(leader).await;
    });
    assert_has_data(survivor).await;

    cluster.wipe(1).await?;
    cluster.wipe(2).await?;
    cluster.restart(leader).await?;
    let reborn = serve(cluster.durable_client(leader)?, TIMEOUT).await?;
    assert_has_data(reborn).await;

    // A repeated request, one that skips a number and a refused one all append nothing.
    upload(reborn).await;
    let gap = post(reborn, "/producers/a/193").await;
    assert_eq!((gap.status, gap.text().as_str()), (409, "expected sequence=192\n"));
    let hasty = serve(cluster.durable_client(leader)?, Duration::ZERO).await?;
    let refused = async || require(post(hasty, "/producers/b/0").await, |response| response.status == 429);
    assert_eq!(eventually("a refusal", refused).await.header("retry-after"), Some("1"));
    assert_has_data(reborn).await;

    // Without snapshots, the WAL fills in the middle of a request.
    let log = cluster.durable_client(leader)?;
    log.client().wait_for_status(|status| status.wal_bytes < 200 << 10).await;
    log.client().report_corruption("a test");
    assert_eq!(post(serve(log, Duration::from_secs(5)).await?, "/producers/b/0").await.status, 504);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_routes_keep_the_limits_and_report_corruption() -> TestResult {
    let (dirs, limits) = (tempfile::tempdir()?, Limits { state_bytes: 4 << 20, ..default_limits() });
    let [one, two] = [1, 2].map(|node| dirs.path().join(node.to_string()));
    [&one, &two].into_iter().try_for_each(std::fs::create_dir)?;
    let file = one.join("log");
    let cluster =
        Cluster::builder(move |node, _| open(if node == 1 { &one } else { &two })).limits(limits).start().await?;
    let (log, photo) = (cluster.durable_client(1)?, vec![7; 3 << 20]);
    let node = serve(log.clone(), TIMEOUT).await?;
    for (producer, status, mebibytes) in [("a", 200, 3), ("a", 200, 3), ("b", 200, 6), ("c", 507, 6)] {
        assert_eq!(send(node, "POST", &format!("/producers/{producer}/0"), &[], &photo).await.status, status);
        log.client().wait_for_status(|status| status.state_bytes > Some(mebibytes << 20)).await;
    }

    let mut bytes = std::fs::read(&file)?;
    let first = bytes.windows(100).position(|window| window == [7; 100]).ok_or("no record")?;
    bytes[first] = 0;
    std::os::unix::fs::FileExt::write_all_at(&std::fs::File::options().write(true).open(file)?, &bytes, 0)?;
    let read = async || send(node, "GET", "/records/0", &[], b"").await;
    assert!(read().await.text().contains("corrupt frame"));
    eventually("the rebuild", async || require(read().await.body, |body| body[..] == photo[..RECORD_BYTES])).await;
    Ok(())
}

#[test]
fn the_log_conforms_and_encodes_records_compactly() -> TestResult {
    let commands = [1, 0, 0, 1, 2].map(|sequence| Durable::<Log>::encode_command(&append(sequence)).expect("encodes"));
    assert!(commands[0].len() < 1100, "{} bytes", commands[0].len());
    let queries = [0, 1, 2, 3].map(|offset| Durable::<Log>::encode_query(&offset).expect("encodes"));
    assert!(check_state_machine(open, &commands, &queries)?.is_durable);
    Ok(())
}

#[test]
fn a_bad_last_frame_is_dropped_with_its_rows_and_fails_verification() -> bequest::durable::Result<()> {
    let (dir, stamp) = (tempfile::tempdir()?, Stamp::new(std::time::UNIX_EPOCH, 0));
    let path = dir.path().join("log");
    let mut log = Log::open(&path)?;
    for sequence in 0..2 {
        log.apply(sequence, append(sequence), stamp)?;
        log.commit(&[("row".into(), Some(sequence.to_string().into()))])?;
    }
    let whole = std::fs::read(&path)?;
    let (first, torn) = (&whole[..whole.len() / 2], &whole[..whole.len() - 1]);
    for bytes in [torn.to_vec(), [torn, b"x"].concat(), [first, &[0; 100]].concat()] {
        std::fs::write(&path, bytes)?;
        assert!(Log::verify_copy(&path).is_err_and(|error| error.to_string().contains("corrupt frame")));
        let mut log = Log::open(&path)?;
        assert_eq!((log.rows()?, log.query(1)?), (vec![(b"row".to_vec(), b"0".to_vec())], None));
        assert_eq!(log.apply(2, append(2), stamp)?, Outcome::OutOfOrder { expected: 1 });
        Log::verify_copy(&path)?;
    }
    Ok(())
}
