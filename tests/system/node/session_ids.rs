//! The IDs of client sessions, in groups that replace each other and beside release 0.1.8.

use bequest::ProposeError;
use bequest::session::SessionRequest;
use bequest::storage::KvCommand;
use bequest_recovery::path;
use bequest_recovery::record::{self, Registration};

use crate::support::TestResult;
use crate::support::embedded::{Cluster, GROUP, group_of, within};
use crate::support::wait::{TIMEOUT, eventually, require};

fn first_request(session: u64) -> SessionRequest {
    SessionRequest { session, sequence: 1, lowest_open: 1 }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_reuses_a_name_knows_no_earlier_session() -> TestResult {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin().await?;
    let (node, old) = cluster.join(1).await?;
    let mut earlier = Vec::new();
    for _ in 0..5 {
        earlier.push(old.open_session().await?.id());
    }
    assert!(earlier.iter().all(|id| *id < 1 << 53), "{earlier:?}");
    admin.delete_group(GROUP, admin.group(GROUP).await?.uuid).await?;
    within(old.ended()).await;
    admin.create(group_of(&[1, 2])).await?;

    let new = node.join_key_value(GROUP).await?.client().with_timeout(TIMEOUT);
    for _ in 0..5 {
        new.open_session().await?.propose(KvCommand::put("key", "value")).await?;
    }
    // Release 0.1.8 has issued indexes.
    for session in earlier.into_iter().chain(1..20) {
        let sent = new.propose_in_session(first_request(session), KvCommand::put("key", "value")).await;
        assert_eq!(sent, Err(ProposeError::SessionGone { session }));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn ids_are_indexes_until_the_last_member_is_upgraded_and_those_sessions_stay_open() -> TestResult {
    let cluster = Cluster::start().await?;
    cluster.open(2).await?.shutdown().await?;
    let zookeeper = cluster.zookeeper_client().await?;
    let own: Registration = record::open(&zookeeper.get_data(&path::node(2)).await?.0.into(), None)?;
    let released = Registration { peer_key: Default::default(), ..own };
    zookeeper.set_data(&path::node(2), &record::seal(&released), None).await?;

    let (_one, first) = cluster.join(1).await?;
    let session = first.open_session().await?.id();
    let written = first.propose_in_session(first_request(session), KvCommand::put("key", "value")).await?;
    assert!(session < written.index, "{session}");

    let (_two, second) = cluster.join(2).await?;
    for client in [first, second] {
        let open = async || client.open_session().await.expect("a session").id();
        eventually("a random ID", async || require(open().await, |id| *id >= 1 << 51)).await;
        let retried = client.propose_in_session(first_request(session), KvCommand::put("key", "value")).await?;
        assert_eq!(retried.answer, written.answer);
    }
    Ok(())
}
