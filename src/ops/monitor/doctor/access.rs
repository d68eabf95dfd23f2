//! Checks whom the cluster admits, against what its operator has recorded.

use bequest_recovery::address::Address;
use bequest_recovery::admin;
use bequest_recovery::zookeeper::acl;
use tokio::time::timeout;

use super::cluster::{RETRY, TIMEOUT};
use super::report::{Check, Finding};
use super::server::{Answers, Reached};
use crate::ops::admin::AdminError;
use crate::security::ClusterAccess;

/// Returns the findings `access` and `acl`. `address` names the `servers`, of which there is at least one.
pub(super) async fn check(address: &Address, servers: &[Reached]) -> [Finding; 2] {
    let zk = servers[0].connection.operation();
    let access = admin::access(&zk).await;
    let is_closed = access == Ok(Some(ClusterAccess::Closed));
    let exposed = if is_closed { admin::exposed_nodes(&zk).await } else { Ok(Vec::new()) };
    [record(access, exposed), acls(address, servers, is_closed).await]
}

fn record(access: Result<Option<ClusterAccess>, AdminError>, exposed: Result<Vec<u64>, AdminError>) -> Finding {
    let check = Check::new("access");
    match (access, exposed) {
        (Err(error), _) | (_, Err(error)) => check.unchecked(error.to_string(), RETRY),
        (Ok(None), _) => check.error(
            "an earlier release created this cluster, and nobody has recorded whether strangers may use it",
            "close it as docs/guides/security.md shows, and run `bequest access closed`; or run `bequest access insecure`",
        ),
        (Ok(Some(ClusterAccess::Insecure)), _) => check.ok("recorded as insecure: nodes may serve without protection"),
        (Ok(Some(_)), Ok(nodes)) if nodes.is_empty() => check.ok("recorded as closed, and no running node is exposed"),
        (Ok(Some(_)), Ok(nodes)) => check.error(
            format!("the cluster is closed, but nodes {nodes:?} lack protection, or run release 0.1.8"),
            "restart them with the cluster's secret; or run `bequest access insecure`",
        ),
    }
}

async fn acls(address: &Address, servers: &[Reached], is_closed: bool) -> Finding {
    let check = Check::new("acl");
    let security = &servers[0].connection.credentials().for_zookeeper();
    // A server without a plaintext port reports -1.
    let plaintext = servers.iter().find(|server| server.answers.conf.number("clientPort").is_some());
    let needs_certificate = security.has_certificate() && plaintext.is_none();
    let is_at_risk = is_closed && !address.is_loopback() && !needs_certificate;
    let open = match timeout(TIMEOUT, acl::inspect(address, security)).await {
        Ok(Ok(None)) => return check.ok("none of the znodes sampled (up to 256) is open to anyone"),
        Ok(Ok(Some(path))) => path,
        Ok(Err(path)) => {
            return check
                .unchecked(format!("cannot read the ACL of {path}"), "run this with credentials that may read it");
        }
        Err(_) => return check.unchecked("timed out reading the ACLs", RETRY),
    };
    if security.has_credentials(address) {
        return check
            .error(format!("anyone can read or modify {open} despite the credentials"), "run `bequest secure`");
    }
    let (message, remedy) = match plaintext {
        _ if !security.is_for_dedicated_ensemble() => (
            format!("anyone who reaches ZooKeeper can modify {open}"),
            "give the nodes ZooKeeper credentials, and run `bequest secure`",
        ),
        Some(Reached { server, .. }) => (
            format!("{server} also admits clients without the secret, who can modify {open}"),
            "replace its clientPort with secureClientPort, as `bequest-setup --secure` does",
        ),
        None if servers.iter().any(|server| server.answers.conf.number("secureClientPort").is_none()) => {
            return check.unchecked("a server does not show its ports", "add conf to its 4lw.commands.whitelist");
        }
        None => {
            let servers = servers.iter().map(|reached| (reached.server.to_string(), &reached.answers));
            return quorum_ports(&check, servers, is_closed && !address.is_loopback());
        }
    };
    if is_at_risk { check.error(message, remedy) } else { check.warning(message, remedy) }
}

/// Judges a dedicated ensemble whose client ports need the secret. Only the launcher tells about the other two ports.
fn quorum_ports<'a>(check: &Check, servers: impl Iterator<Item = (String, &'a Answers)>, is_at_risk: bool) -> Finding {
    let mut are_all_known = true;
    for (server, answers) in servers {
        match answers.mntr.number("zk_quorum_plaintext") {
            Some(0) => {}
            None => are_all_known = false,
            Some(_) => {
                let message = format!("{server} admits servers without the secret, which can copy all znodes");
                let remedy = "set sslQuorum=true and portUnification=false, as `bequest-setup --secure` does";
                return if is_at_risk { check.error(message, remedy) } else { check.warning(message, remedy) };
            }
        }
    }
    if are_all_known {
        return check.ok("the servers admit only the holders of the cluster's secret");
    }
    check.ok("the client ports admit only the holders of the cluster's secret")
}

#[cfg(test)]
mod tests {
    use super::super::report::Severity;
    use super::*;

    #[test]
    fn a_quorum_port_that_admits_plaintext_is_reported() {
        let (closed, open) = ("zk_quorum_plaintext\t0", "zk_quorum_plaintext\t1");
        for (answers, is_at_risk, severity, start) in [
            ([closed, closed], true, Severity::Ok, "the servers admit only"),
            ([closed, ""], true, Severity::Ok, "the client ports admit only"),
            (["", open], true, Severity::Error, "second admits servers"),
            ([open, closed], false, Severity::Warning, "first admits servers"),
        ] {
            let answers = answers.map(Answers::of);
            let servers = ["first", "second"].map(String::from).into_iter().zip(&answers);
            let finding = quorum_ports(&Check::new("acl"), servers, is_at_risk);
            assert_eq!(finding.severity, severity);
            assert!(finding.message.starts_with(start), "{}", finding.message);
        }
    }
}
