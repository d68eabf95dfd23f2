//! A group without an API label admits only one kind of state machine.

use bequest::admin::{AdminError, GroupBuilder, GroupKind};
use bequest::backup::{BackupJob, RestoreJob};
use bequest::limits::default_limits;
use bequest::{Client, JoinError, KvClient, Limits, Node, Typed, TypedStateMachine};
use serde::{Deserialize, Serialize};
use zookeeper_client::Error::NoNode;

use crate::support::TestResult;
use crate::support::counter::Counter;
use crate::support::embedded::{Cluster, GROUP, await_status, group_of, within};
use crate::support::program::{check, command, run_until};
use crate::support::wait::TIMEOUT;

const RECORD: &str = "/groups/orders/pins/kind";
const COMMAND_BYTES: usize = 16 << 10;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Count(u64);

impl TypedStateMachine for Count {
    type Command = String;
    type Answer = u64;
    type Query = ();
    type QueryAnswer = u64;

    fn apply(&mut self, _: String) -> u64 {
        self.0 += 1;
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Service {
    KeyValue,
    Typed,
    Bytes,
}

impl Service {
    const ALL: [Self; 3] = [Self::KeyValue, Self::Typed, Self::Bytes];

    fn kind(self) -> GroupKind {
        match self {
            Self::KeyValue => GroupKind::KeyValue,
            Self::Typed | Self::Bytes => GroupKind::Application,
        }
    }

    async fn join(self, node: &Node) -> Result<Client, JoinError> {
        let group = match self {
            Self::KeyValue => within(node.join_key_value(GROUP)).await,
            Self::Typed => within(node.join(GROUP, Typed::new(Count::default()))).await,
            Self::Bytes => within(node.join(GROUP, Counter::default())).await,
        };
        Ok(group?.client().with_timeout(TIMEOUT))
    }

    async fn write(self, client: &Client, commands: u64) -> TestResult {
        let padding = "x".repeat(COMMAND_BYTES);
        for number in 0..commands {
            match self {
                Self::KeyValue => drop(KvClient::new(client.clone()).put(number.to_string(), padding.clone()).await?),
                Self::Typed => drop(client.propose(Typed::<Count>::encode_command(&padding)?).await?),
                Self::Bytes => drop(client.propose(padding.clone()).await?),
            }
        }
        Ok(())
    }

    async fn assert_has(self, client: &Client, commands: u64) -> TestResult {
        match self {
            Self::KeyValue => assert!(KvClient::new(client.clone()).get((commands - 1).to_string()).await?.is_some()),
            Self::Typed => {
                let answer = client.read(Typed::<Count>::encode_query(&())?).await?;
                assert_eq!(Typed::<Count>::decode_query_answer(&answer)?, commands);
            }
            Self::Bytes => assert_eq!(client.read("").await?, (commands * COMMAND_BYTES as u64).to_string()),
        }
        Ok(())
    }

    async fn assert_others_are_refused(self, node: &Node) {
        self.assert_refuses(&Self::ALL, node).await;
    }

    async fn assert_refuses(self, others: &[Self], node: &Node) {
        for other in others.iter().filter(|other| other.kind() != self.kind()) {
            let error = other.join(node).await.expect_err("another kind");
            assert!(matches!(error, JoinError::OtherKind { found, .. } if found == self.kind()), "{other:?}: {error}");
        }
    }
}

/// Makes the group look as if only release 0.1.8 had run it.
async fn forget_kind(cluster: &Cluster) -> TestResult {
    match cluster.zookeeper_client().await?.delete(RECORD, None).await {
        Ok(()) | Err(NoNode) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_first_joins_exactly_one_is_admitted() -> TestResult {
    for _ in 0..4 {
        let cluster = Cluster::start().await?;
        let nodes = [cluster.open(1).await?, cluster.open(2).await?];
        let (winner, error) = match tokio::join!(Service::KeyValue.join(&nodes[0]), Service::Typed.join(&nodes[1])) {
            (Ok(_), Err(error)) => (GroupKind::KeyValue, error),
            (Err(error), Ok(_)) => (GroupKind::Application, error),
            results => panic!("{results:?}"),
        };
        assert!(matches!(error, JoinError::OtherKind { found, .. } if found == winner), "{error}");
        assert_eq!(cluster.admin().await?.kind(GROUP).await?, Some(winner));
    }
    Ok(())
}

/// Checks who may join a group without a record, and then the groups that are restored from its backups.
async fn check_data_decides(service: Service, commands: u64, has_store: bool) -> TestResult {
    let store = tempfile::tempdir()?;
    let mut group = group_of(&[1, 2]).limits(Limits { wal_bytes: 256 << 10, ..default_limits() });
    if has_store {
        group = group.snapshot_store(&format!("file://{}", store.path().display()));
    }
    let cluster = Cluster::start_with(group).await?;
    let admin = cluster.admin().await?;
    let one = cluster.open(1).await?;
    let client = service.join(&one).await?;
    service.write(&client, commands).await?;
    if commands > 16 {
        await_status(&client, "a snapshot", |status| status.snapshot_index > 0).await;
    }
    let file = cluster.scratch.path().join("backup");
    assert_eq!(BackupJob::new(GROUP, &file).run(&admin).await?.kind, Some(service.kind()));
    forget_kind(&cluster).await?;
    if !has_store {
        assert_eq!(admin.kind(GROUP).await?, Some(service.kind()));
    }
    // Key-value commands could be those of a state machine on bytes.
    let contradicted: &[_] = if commands > 16 { &Service::ALL } else { &[Service::KeyValue, Service::Typed] };
    let two = cluster.open(2).await?;
    service.assert_refuses(contradicted, &two).await;
    service.assert_has(&service.join(&two).await?, commands).await?;
    assert!(cluster.zookeeper_client().await?.check_stat(RECORD).await?.is_some());
    drop((one, two));

    let restored = Cluster::empty().await;
    RestoreJob::new(&file, 1).run(&restored.admin().await?).await?;
    assert!(restored.zookeeper_client().await?.check_stat(RECORD).await?.is_some());
    let node = restored.open(1).await?;
    service.assert_others_are_refused(&node).await;
    forget_kind(&restored).await?;
    service.assert_refuses(contradicted, &node).await;
    service.assert_has(&service.join(&node).await?, commands).await
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_record_the_log_decides() -> TestResult {
    for service in Service::ALL {
        Box::pin(check_data_decides(service, 2, false)).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_record_a_snapshot_decides() -> TestResult {
    for service in Service::ALL {
        Box::pin(check_data_decides(service, 40, false)).await?;
        Box::pin(check_data_decides(service, 40, true)).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_whose_commands_look_like_puts_keeps_its_group() -> TestResult {
    let cluster = Cluster::start().await?;
    let one = cluster.open(1).await?;
    Service::Bytes.join(&one).await?.propose(bequest::storage::KvCommand::put("key", "value")).await?;
    one.shutdown().await?;
    forget_kind(&cluster).await?;
    let admin = cluster.admin().await?;
    let file = cluster.scratch.path().join("backup");
    assert_eq!(BackupJob::new(GROUP, &file).run(&admin).await?.kind, None);
    let restored = Cluster::empty().await;
    RestoreJob::new(&file, 1).rehearsal().run(&restored.admin().await?).await?;
    let node = restored.open(1).await?;
    assert_eq!(Service::Bytes.join(&node).await?.read("").await?, "14");

    // Only the node that has run the group before records the kind.
    let nodes = [cluster.open(2).await?, cluster.open(1).await?];
    for (node, is_recorded) in nodes.iter().zip([false, true]) {
        assert_eq!(Service::Bytes.join(node).await?.read("").await?, "14");
        assert_eq!(cluster.zookeeper_client().await?.check_stat(RECORD).await?.is_some(), is_recorded);
    }
    assert_eq!(admin.kind(GROUP).await?, Some(GroupKind::Application));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_of_an_older_node_overrules_the_record_of_a_wrong_first_join() -> TestResult {
    let cluster = Cluster::start().await?;
    let zookeeper = cluster.zookeeper_client().await?;
    let two = cluster.open(2).await?;
    Service::KeyValue.join(&two).await?;
    two.leave(GROUP).await?;
    let (wrong_record, _) = zookeeper.get_data(RECORD).await?;
    forget_kind(&cluster).await?;
    let one = cluster.open(1).await?;
    Service::Typed.write(&Service::Typed.join(&one).await?, 1).await?;
    for record in [&wrong_record[..], b"corrupt"] {
        zookeeper.set_data(RECORD, record, None).await?;
        assert_eq!(cluster.admin().await?.kind(GROUP).await?, Some(GroupKind::Application));
        Service::Typed.assert_others_are_refused(&two).await;
        Service::Typed.assert_has(&Service::Typed.join(&two).await?, 1).await?;
        assert_ne!(zookeeper.get_data(RECORD).await?.0, record);
        two.leave(GROUP).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_corrects_the_kind_after_the_wrong_one_has_joined_first() -> TestResult {
    for has_written in [false, true] {
        let cluster = Cluster::start().await?;
        let bequest = |line: &str| command(&cluster.url, line);
        let correct = "group kind application --group orders";
        check(bequest("group list"), 0, "api=unknown").await;
        let wrong = cluster.open(2).await?;
        let client = Service::KeyValue.join(&wrong).await?;
        Service::KeyValue.write(&client, has_written.into()).await?;
        check(bequest("group list"), 0, "api=kv").await;
        let one = cluster.open(1).await?;
        let refusal = Service::Typed.join(&one).await.expect_err("the other kind").to_string();
        assert!(refusal.contains(&format!("`bequest {correct}`")), "{refusal}");
        check(bequest(correct), 1, "members still run the group").await;

        wrong.shutdown().await?;
        if has_written {
            run_until(bequest(correct), |code, output| code == Some(1) && output.contains("found=kv")).await;
            check(bequest(&format!("{correct} --force")), 0, "kind application").await;
        } else {
            run_until(bequest(correct), |code, _| code == Some(0)).await;
        }
        let two = cluster.open(2).await?;
        Service::Typed.assert_others_are_refused(&two).await;
        let clients = [Service::Typed.join(&one).await?, Service::Typed.join(&two).await?];
        Service::Typed.write(&clients[0], 3).await?;
        Service::Typed.assert_has(&clients[1], 3).await?;
        check(bequest("group list"), 0, "api=application").await;
        check(bequest("status"), 0, "api=application").await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kind_lasts_through_a_change_of_members_and_ends_with_its_group() -> TestResult {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin().await?;
    assert!(admin.set_kind(GROUP, GroupKind::Application).await?);
    assert!(!admin.set_kind(GROUP, GroupKind::Application).await?);
    admin.add_member(GROUP, 3).await?;
    let node = cluster.open(3).await?;
    Service::Typed.assert_others_are_refused(&node).await;
    for service in [Service::Typed, Service::Bytes] {
        service.join(&node).await?;
        node.leave(GROUP).await?;
    }
    admin.delete_group(GROUP, admin.group(GROUP).await?.uuid).await?;
    cluster.create(group_of(&[3])).await?;
    Service::KeyValue.join(&node).await?;
    assert_eq!(admin.kind(GROUP).await?, Some(GroupKind::KeyValue));

    cluster.create(GroupBuilder::new("labelled", &[3]).api("ledger")).await?;
    let refusal = admin.force_kind("labelled", GroupKind::KeyValue).await;
    assert!(matches!(refusal, Err(AdminError::Labelled { .. })), "{refusal:?}");
    Ok(())
}
