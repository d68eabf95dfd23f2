//! Creates the cluster and the groups that every run starts with, by the same transactions as an operator.

use bequest_recovery::genesis::{NewGroup, cluster_parents, cluster_record};
use bequest_recovery::keeper::{Op, Outcome, Request};
use bequest_recovery::model::ZooModel;
use bequest_recovery::path::GroupPaths;
use bequest_recovery::record::{self, Ballot, FORMAT, Limits, Uuid};

use crate::environment::store;
use crate::faults::mix::{Administration, Mix};

/// The cluster's uuid.
pub const CLUSTER: Uuid = Uuid([0xc1; 16]);

/// A group's name.
pub fn name(group: usize) -> String {
    format!("g{group}")
}

/// A group's uuid.
pub fn uuid(group: usize) -> Uuid {
    Uuid([0x60 + group as u8; 16])
}

/// Creates the cluster and its groups.
pub fn create(zoo: &mut ZooModel, mix: &Mix) {
    create_as(zoo, mix, uuid);
}

/// Like [`create`], with the groups' uuids taken from `uuid`.
pub fn create_as(zoo: &mut ZooModel, mix: &Mix, uuid: impl Fn(usize) -> Uuid) {
    let limits = Limits { wal_bytes: mix.wal_bytes, wal_segments: mix.wal_segments, state_bytes: 1 << 20 };
    let founders = if mix.administration == Administration::Off { mix.nodes } else { 2 };
    let voters: Vec<u64> = (1..=founders).collect();
    let mut cluster = vec![Op::Create { path: "/".to_owned(), data: cluster_record(CLUSTER), ephemeral: false }];
    cluster.extend(cluster_parents());
    let session = zoo.connect(0);
    let groups = (0..mix.groups).map(|number| {
        let mut group = NewGroup::new(uuid(number), &voters, limits.clone());
        group.config.snapshot_store = mix.store.map(|_| store::location().to_string()).unwrap_or_default();
        group.config.is_compressed = true;
        let mut ops = group.transaction(&name(number));
        if mix.administration != Administration::Off {
            store_at_level_1(&mut ops, &GroupPaths::new(&name(number)));
        }
        Request::Multi(ops)
    });
    for request in std::iter::once(Request::Multi(cluster)).chain(groups) {
        let outcome = zoo.execute(session, &request);
        assert!(matches!(outcome, Outcome::Ok(_)), "founding was refused: {outcome:?}");
    }
    zoo.expire(session);
    for server in 0..zoo.servers() {
        zoo.catch_up(server);
    }
}

/// Removes the configuration from a new group's ballot. Administrators then migrate the group while its nodes run, as a
/// join does beside a leader of 0.1.8. They also give it a store and compress it.
fn store_at_level_1(ops: &mut [Op], paths: &GroupPaths) {
    let created = ops.iter_mut().find(|op| op.path() == paths.ballot());
    let Some(Op::Create { data, .. }) = created else { panic!("no ballot is created") };
    let ballot: Ballot = record::open(data, None).expect("a ballot");
    *data = record::seal(&Ballot { format: FORMAT, config: None, ..ballot });
}
