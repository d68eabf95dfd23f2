//! The record of whom a cluster admits, and what registrations say about their protection.

use bequest_recovery::access::ClusterAccess::{Closed, Insecure};
use bequest_recovery::record::Cluster;

use super::*;

fn keyed(is_exposed: bool) -> Registration {
    let key = [hex::decode("302a300506032b6570032100").expect("hex"), vec![7; 32]].concat();
    Registration { release: "0.2.0".into(), peer_key: key.into(), is_exposed, ..own_registration(true) }
}

fn unrecorded() -> Zoo {
    let zoo = Zoo::new();
    zoo.put("/".into(), fixture("unrecorded cluster"));
    zoo
}

#[test]
fn the_records_of_access_match_their_fixtures() {
    assert_matches_fixture(Cluster::new(UUID, Closed), "closed cluster");
    assert_matches_fixture(Cluster::new(UUID, Insecure), "insecure cluster");
    assert_matches_fixture(keyed(true), "exposed registration");
    assert_eq!(ready(admin::access(&unrecorded())), Ok(None));
    assert_eq!(Cluster { access: 3, ..Cluster::default() }.recorded_access(), Some(Closed));
}

#[test]
fn a_cluster_closes_only_once_no_running_node_is_exposed_or_keyless() {
    let zoo = unrecorded();
    zoo.put(path::node(1), record::seal(&keyed(true)));
    zoo.put(path::node(2), fixture("release registration"));
    // This one has stopped.
    zoo.put(path::node(3), fixture("release registration"));
    zoo.put(path::live(1), Bytes::new());
    zoo.put(path::live(2), Bytes::new());
    for (node, expected) in [(1, vec![1, 2]), (2, vec![2])] {
        let refusal = ready(admin::set_access(&zoo, Closed));
        assert!(matches!(&refusal, Err(AdminError::NodesExposed { nodes, .. }) if *nodes == expected), "{refusal:?}");
        assert_eq!(ready(admin::access(&zoo)), Ok(None));
        zoo.put(path::node(node), record::seal(&keyed(false)));
    }
    for (access, is_change) in [(Closed, true), (Closed, false), (Insecure, true)] {
        assert_eq!(ready(admin::set_access(&zoo, access)), Ok(is_change));
        assert_eq!(ready(admin::access(&zoo)), Ok(Some(access)));
    }
}

#[test]
fn a_change_of_access_survives_a_lost_request_or_reply_and_keeps_the_uuid() {
    for is_applied in [false, true] {
        let zoo = unrecorded();
        let is_first = Cell::new(true);
        let via = Via(|request: Request| {
            let sets = matches!(&request, Request::Multi(ops) if matches!(ops[0], Op::Set { .. }));
            if !sets || !is_first.take() {
                return Ok(zoo.execute(&request));
            }
            if is_applied {
                zoo.write(request);
            }
            Ok(Outcome::Unknown("lost".into()))
        });
        assert_eq!(ready(admin::set_access(&via, Insecure)), Ok(true));
        let stored = zoo.execute(&Request::Get { path: "/".into(), watch: false });
        assert!(matches!(stored, Outcome::Ok(Reply::Data(Some((data, _)))) if data == fixture("insecure cluster")));
    }
}
