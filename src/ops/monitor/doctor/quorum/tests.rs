use super::super::facts::Facts;
use super::*;

const THREE: &str = "server.1=a:1:2:participant\nserver.2=b:1:2:participant\nserver.3=c:1:2:participant";

/// An ensemble with a server on each host in `listed`, of which those in `down` do not answer.
fn ensemble(members: &str, listed: &str, down: &str) -> Ensemble {
    let server = |host: char| {
        let id = u64::from(host) - u64::from('a') + 1;
        let answers = Answers::of(&format!("{members}\nserverId={id}\nMode: follower"));
        let found = if down.contains(host) { Err("refused".to_owned()) } else { Ok(answers) };
        (Server { host: host.to_string(), port: 2181 }, found)
    };
    Ensemble { servers: listed.chars().map(server).collect() }
}

fn answers(ensemble: &mut Ensemble, at: usize) -> &mut Answers {
    ensemble.servers[at].1.as_mut().expect("it serves")
}

fn without(ensemble: &Ensemble, host: &str) -> String {
    ensemble.obstacles(|hosts| hosts.iter().any(|name| name == host)).join("\n")
}

#[test]
fn a_server_may_stop_only_while_all_other_voters_serve_and_form_a_quorum() {
    let observed = format!("{THREE}\nserver.4=d:1:2:observer");
    let five = format!("{THREE}\nserver.4=d:1:2\nserver.5=e:1:2");
    let two_vote = THREE.replace("c:1:2:participant", "c:1:2:observer");
    let shared_host = THREE.replace("=b:1:2", "=a:3:4");
    for (members, listed, down, host, expected) in [
        (THREE, "abc", "", "a", ""),
        (THREE, "abc", "a", "a", ""),
        (THREE, "bc", "", "a", ""),
        (THREE, "abc", "b", "z", ""),
        (THREE, "abc", "b", "a", "server.2 on b does not serve: b:2181 (refused)"),
        (THREE, "abc", "b", "a", "voters=3 needed=2 left=1"),
        (THREE, "abc", "abc", "a", "no ZooKeeper server serves"),
        (THREE, "ab", "", "a", "server.3 on c is not among the servers that answered"),
        (&five, "abc", "", "a", "voters=5 needed=3 left=2"),
        (&five, "abcde", "e", "a", "server.5 on e does not serve"),
        (&observed, "abcd", "d", "a", ""),
        (&observed, "abcd", "", "d", ""),
        (&observed, "abcd", "b", "a", "voters=3 needed=2 left=1"),
        (&two_vote, "abc", "", "a", "voters=2 needed=2 left=1"),
        (&shared_host, "abc", "", "a", "voters=3 needed=2 left=1"),
        (&format!("{THREE}\ngroup.1=1:2:3"), "abc", "", "a", "hierarchical"),
        ("", "abc", "", "a", "cannot read the members"),
    ] {
        let found = without(&ensemble(members, listed, down), host);
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{members} {down}: {found}");
    }
}

#[test]
fn a_server_that_is_listed_under_two_names_counts_once() {
    let mut found = ensemble(THREE, "abc", "");
    answers(&mut found, 2).conf = Facts::parse(&format!("{THREE}\nserverId=2"));
    assert!(without(&found, "a").contains("left=1"));
}

#[test]
fn without_conf_a_server_is_identified_only_by_a_host_of_its_own() {
    for (members, is_safe) in [(THREE.to_owned(), true), (THREE.replace("=c:1:2", "=b:3:4"), false)] {
        let mut found = ensemble(&members, "abc", "");
        for at in 0..3 {
            answers(&mut found, at).conf = Facts::default();
        }
        assert_eq!(without(&found, "a").is_empty(), is_safe, "{members}");
    }
}

#[test]
fn a_standalone_server_must_not_stop() {
    let mut found = ensemble("", "a", "");
    *answers(&mut found, 0) = Answers::of("Mode: standalone\nserverId=0");
    assert!(without(&found, "a").contains("voters=1 needed=1 left=0"));
    assert_eq!(without(&found, "b"), "");
}

#[test]
fn the_remaining_servers_must_be_in_sync_and_able_to_follow_each_other() {
    for (at, counters, expected) in [
        (0, "zk_synced_followers\t2", ""),
        (0, "zk_synced_followers\t1", "only 1 of 2 ZooKeeper followers"),
        (1, "zk_server_1_reachable\t0", ""),
        (1, "zk_server_3_reachable\t0", "server b:2181: it cannot reach server.3"),
    ] {
        let mut found = ensemble(THREE, "abc", "");
        answers(&mut found, at).mntr = Facts::parse(counters);
        let found = without(&found, "a");
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{counters}: {found}");
    }
    let mut found = ensemble(THREE, "abc", "");
    answers(&mut found, 1).conf = Facts::parse(&format!("{}\nserverId=2", THREE.replace("=c:", "=x:")));
    assert!(without(&found, "a").contains("different members"));
    assert_eq!(without(&found, "b"), "", "the restart that corrects its list");
}

#[test]
fn only_a_member_that_serves_elsewhere_remains_and_only_where_it_listens() {
    let remaining = |found: &Ensemble| {
        let endpoints = found.remaining(|hosts| hosts.iter().any(|name| name == "a"));
        let hosts = endpoints.iter().flat_map(|endpoint| endpoint.hosts.iter().cloned());
        String::from_iter(std::collections::BTreeSet::from_iter(hosts))
    };
    let two_networks = THREE.replace("=b:", "=x:");
    for (members, down, expected) in [
        (THREE, "", "bc"),
        (THREE, "c", "b"),
        (&two_networks, "", "bcx"),
        (&two_networks.replace("\nserver.3", ";0.0.0.0:2181\nserver.3"), "", "bcx"),
        (&two_networks.replace("\nserver.3", ";y:2181\nserver.3"), "", "bcy"),
    ] {
        assert_eq!(remaining(&ensemble(members, "abc", down)), expected, "{members} {down}");
    }
    let mut found = ensemble(THREE, "zabc", "");
    *answers(&mut found, 0) = Answers::of("server.2=z:1:2:participant\nserverId=2\nMode: follower");
    assert_eq!(remaining(&found), "bc", "a server of another ensemble");
}
