//! Commands that need a newer version, and holds for groups that do not exist yet.

use std::ops::RangeInclusive;
use std::time::Duration;

use bequest::admin::{AdminError, GroupBuilder};
use bequest::session::Producer;
use bequest::testkit::Cluster;
use bequest::{ProposeError, Typed, TypedClient, TypedError, TypedStateMachine};
use serde::{Deserialize, Serialize};

use crate::TestResult;
use crate::wait::{TIMEOUT, eventually, require};

/// Counts commands. Each is the version that it needs, and stops a release that is older.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Release<const MAX: u32>(u64);

impl<const MAX: u32> TypedStateMachine for Release<MAX> {
    type Command = u32;
    type Answer = u64;
    type Query = ();
    type QueryAnswer = u64;

    fn apply(&mut self, version: u32) -> u64 {
        assert!(version <= MAX, "an unknown command");
        self.0 += 1;
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }

    fn supported_versions(&self) -> RangeInclusive<u32> {
        1..=MAX
    }

    fn version_of(version: &u32) -> u32 {
        *version
    }
}

fn is_too_low(error: &TypedError) -> bool {
    matches!(error, TypedError::Propose(ProposeError::VersionTooLow { needed: 2, version: 1, .. }))
}

#[tokio::test]
async fn a_new_command_is_refused_until_the_last_member_is_upgraded() -> TestResult {
    let mut cluster = Cluster::builder(|_, _| Typed::new(Release::<1>::default())).start().await?;
    cluster.upgrade(1, |_, _| Typed::new(Release::<2>::default())).await?;
    let new = TypedClient::<Release<2>>::new(cluster.client(1)?.with_timeout(TIMEOUT)).await?;
    let session = new.open_session().await?;
    for error in [new.propose(2).await.unwrap_err(), session.propose(2).await.unwrap_err()] {
        assert!(is_too_low(&error) && !error.may_have_applied() && !error.is_retryable(), "{error}");
    }
    let encoded = Typed::<Release<2>>::encode_command(&2)?;
    assert!(is_too_low(&new.client().group().propose(encoded).await.unwrap_err().into()));
    assert_eq!(new.propose(1).await?.answer, 1);
    assert_eq!(cluster.typed_client(2)?.read(()).await?, 1, "the old replica runs");

    cluster.upgrade(2, |_, _| Typed::new(Release::<2>::default())).await?;
    eventually("the rise", async || require(new.status().version, |version| *version == 2)).await;
    assert_eq!(session.propose(2).await?.answer, 2);
    Ok(())
}

#[tokio::test]
async fn a_hold_covers_the_later_groups_of_its_label_and_no_others() -> TestResult {
    let release = |_, _: &_| Typed::new(Release::<2>::default());
    let cluster = Cluster::builder(release).host("held", release).host("free", release).start().await?;
    let admin = cluster.admin();
    let create = async |name: &str, api: &str| -> Result<_, Box<dyn std::error::Error>> {
        admin.create(GroupBuilder::new(name, &[1, 2]).api(api)).await?;
        let client = cluster.hosted(api, 2)?.get(name).await?;
        Ok(TypedClient::<Release<2>>::new(client.with_timeout(TIMEOUT)).await?)
    };
    admin.create(GroupBuilder::new("earlier", &[3]).api("held")).await?;
    assert_eq!(admin.hold_versions(Some("held"), 1).await, Ok(true));
    assert_eq!(admin.hold_versions(Some("held"), 1).await, Ok(false));
    assert_eq!(admin.hold_version("earlier", 1).await, Ok(false), "it has the hold");
    assert!(matches!(admin.hold_versions(Some("a/b"), 1).await, Err(AdminError::Api { .. })));

    assert_eq!(create("other", "free").await?.propose(2).await?.answer, 1, "a new group waits for its rise");
    assert!(is_too_low(&create("later", "held").await?.propose(2).await.unwrap_err()));
    admin.delete_group("earlier", admin.group("earlier").await?.uuid).await?;
    let reused = create("earlier", "held").await?;
    assert!(is_too_low(&reused.propose(2).await.unwrap_err()));

    assert_eq!(admin.hold_versions(Some("held"), None).await, Ok(true));
    assert_eq!(eventually("the rise", async || reused.propose(2).await).await.answer, 1);
    assert_eq!(create("last", "held").await?.propose(2).await?.answer, 1);
    Ok(())
}

#[tokio::test]
async fn a_producer_knows_that_its_command_had_no_effect_while_a_member_keeps_a_new_group_from_rising() -> TestResult {
    let release = |_, _: &_| Typed::new(Release::<2>::default());
    let cluster = Cluster::builder(release).host("new", release).start().await?;
    cluster.admin().create(GroupBuilder::new("a", &[1, 3]).api("new")).await?;
    let client = TypedClient::<Release<2>>::new(cluster.hosted("new", 1)?.get("a").await?).await?;
    let transport = move |_, request| {
        let client = client.clone();
        async move { Ok(client.answer_producer(request).await) }
    };
    let producer = Producer::<Release<2>>::new(["1"], transport).with_timeout(TIMEOUT);
    assert_eq!(producer.propose(1).await?.answer, 1);
    let error = producer.clone().with_timeout(Duration::from_secs(2)).propose(2).await.unwrap_err();
    assert!(!error.may_have_applied() && error.to_string().contains("start every member"), "{error}");
    cluster.admin().remove_member("a", 3).await?;
    assert_eq!(producer.propose(2).await?.answer, 2);
    Ok(())
}
