//! The test store, on SeaweedFS if it is installed, and in a directory.

use bequest_harness::{HttpClient, Method, Process, StatusCode, StoreKind, TestStore};
use bytes::Bytes;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn listing(store: &TestStore) -> Vec<(String, u64)> {
    store.objects().await.expect("a listing").into_iter().map(|object| (object.name, object.bytes)).collect()
}

async fn objects_survive_an_outage(store: &TestStore) {
    assert_eq!(listing(store).await, []);
    let large = Bytes::from((0..5_000_000_u32).map(|at| (at % 251) as u8).collect::<Vec<_>>());
    store.write("a/b/0", large.clone()).await.expect("written");
    store.write("a/c d", Bytes::from_static(b"abc")).await.expect("written");
    assert_eq!(listing(store).await, [("a/b/0".to_owned(), 5_000_000), ("a/c d".to_owned(), 3)]);
    store.corrupt("a/c d").await.expect("corrupted");

    store.stop().await.expect("stopped");
    assert!(store.objects().await.is_err() && store.delete("a/b/0").await.is_err());
    store.restart().await.expect("restarted");
    store.pause().await.expect("paused");
    let paused = tokio::time::timeout(Duration::from_millis(100), store.read("a/c d")).await;
    assert!(!matches!(paused, Ok(Ok(_))), "{paused:?}");
    store.resume().await.expect("resumed");

    assert!(store.read("a/b/0").await.expect("read") == large);
    assert_eq!(store.read("a/c d").await.expect("read"), "acc");
    for _ in 0..2 {
        store.delete("a/b/0").await.expect("deleted");
    }
    assert!(store.read("a/b/0").await.is_err());
    assert_eq!(listing(store).await, [("a/c d".to_owned(), 3)]);
}

#[tokio::test]
async fn a_directory_keeps_its_objects_through_an_outage() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = TestStore::start_in(StoreKind::File, &dir.path().join("a b")).await.expect("started");
    assert!(store.url().starts_with("file:///") && store.url().contains("/a%20b/"), "{}", store.url());
    objects_survive_an_outage(&store).await;
}

#[tokio::test]
async fn the_default_store_keeps_its_objects_and_requires_credentials() {
    let store = TestStore::start().await.expect("started");
    objects_survive_an_outage(&store).await;
    let Some(address) = store.address() else { return };
    assert!(address.ip().is_loopback());
    let path = format!("{}/unsigned", store.url().trim_start_matches("s3:/"));
    let answer = HttpClient::new(TIMEOUT).exchange(Method::PUT, address, &path, "x".to_owned()).await;
    assert_eq!(answer.expect("an answer").status, StatusCode::FORBIDDEN);

    let command = store.configure(Process::builder("printenv").arg("AWS_SECRET_ACCESS_KEY"));
    let (_, secret) = command.run(TIMEOUT).await.expect("printenv runs");
    assert!(secret.trim().len() == 40 && !format!("{store:?}").contains(secret.trim()));
}

#[tokio::test]
async fn shared_stores_have_their_own_objects_and_faults() {
    let first = TestStore::shared().await.expect("started");
    let second = TestStore::shared().await.expect("started");
    first.write("a", Bytes::from_static(b"a")).await.expect("written");
    first.stop().await.expect("stopped");
    assert_eq!(listing(&second).await, []);
    let (Some(stopped), Some(running)) = (first.address(), second.address()) else { return };
    let answers = |address| async move {
        HttpClient::new(TIMEOUT).exchange(Method::GET, address, "/", String::new()).await.is_ok()
    };
    assert!(!answers(stopped).await && answers(running).await);
    first.restart().await.expect("restarted");
    assert!(answers(stopped).await);
}
