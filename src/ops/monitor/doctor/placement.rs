//! Reports where ZooKeeper's leader is.

use super::report::{Check, Finding};
use super::server::Answers;

pub(super) fn zookeeper_leader(servers: &[(String, &Answers)]) -> Finding {
    let check = Check::new("zookeeper_leader");
    match servers.iter().find(|(_, answers)| matches!(answers.mode(), Some("leader" | "standalone"))) {
        Some((name, _)) => check.server(name).ok("every transaction goes through this server"),
        None if servers.iter().any(|(_, answers)| answers.mode().is_none()) => {
            check.unchecked("cannot see which server leads", "add srvr or mntr to 4lw.commands.whitelist")
        }
        None => check.unchecked(
            "none of the servers that answered leads",
            "list every server in the address, and run this again once they all serve",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::facts::Facts;
    use super::*;

    #[test]
    fn the_leader_is_found_by_either_command_and_never_guessed() {
        let found = |srvr, mntr| {
            let first = Answers { srvr: Facts::parse("Mode: follower"), ..Answers::default() };
            let second = Answers { srvr: Facts::parse(srvr), mntr: Facts::parse(mntr), ..Answers::default() };
            let finding = zookeeper_leader(&[("a".to_owned(), &first), ("b".to_owned(), &second)]);
            finding.server.unwrap_or(finding.message)
        };
        assert_eq!(found("Mode: leader", ""), "b");
        assert_eq!(found("", "zk_server_state\tleader"), "b");
        assert_eq!(found("", ""), "cannot see which server leads");
        assert_eq!(found("Mode: follower", ""), "none of the servers that answered leads");
    }
}
