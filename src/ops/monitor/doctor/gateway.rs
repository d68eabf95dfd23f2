//! Judges where the addresses that clients use lead. Nothing here does I/O.

use bequest_recovery::admin::MemberInfo;

use super::report::{ASK_AGAIN, Check, Diagnosis, Finding};
use crate::ops::admin::GroupInfo;

/// What has answered a request for a group's status.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Destination {
    /// A node of a group with that name.
    Node {
        /// Its ID.
        node: u64,
        /// The UUID of its group, once it has joined that.
        uuid: Option<String>,
    },
    /// Something that demands other credentials, with its response.
    Denied(String),
    /// Nothing, or no node of such a group, with the cause.
    Nowhere(String),
}

/// An address, and what has answered there.
type Asked<'a> = (&'a str, Destination);

/// Adds the findings about a gateway's own address, and about its endpoints. Either may be absent.
pub fn add_gateway(diagnosis: &mut Diagnosis, group: &GroupInfo, gateway: Option<&Asked>, endpoints: &[Asked]) {
    let uuid = group.uuid.to_string();
    let expected = Expected { check: Check::new("gateway").group(&group.name), uuid: &uuid, members: &group.members };
    diagnosis.findings.extend(gateway.map(|asked| expected.judge("the gateway", asked)));
    diagnosis.findings.extend(endpoints.iter().map(|asked| expected.judge("the endpoint", asked)));
    diagnosis.findings.extend(expected.missing_nodes(endpoints));
    diagnosis.sort();
}

/// Adds an error for a member at whose client address a node of the group `uuid` answers.
pub fn add_foreign_node(diagnosis: &mut Diagnosis, group: &str, member: &MemberInfo, uuid: &str) {
    let address = member.addresses.as_ref().map_or("", |addresses| &addresses.client);
    diagnosis.findings.push(Check::new("members").group(group).error(
        format!("the address {address:?} of node {} leads to another group, with the UUID {uuid}", member.node),
        "restart the node with its own address in --http or --http-advertise",
    ));
    diagnosis.sort();
}

struct Expected<'a> {
    check: Check,
    uuid: &'a str,
    members: &'a [u64],
}

impl Expected<'_> {
    fn judge(&self, what: &str, (address, destination): &Asked) -> Finding {
        let correct = "list this group's nodes in the gateway's --endpoints, and restart it";
        match destination {
            Destination::Node { uuid: Some(uuid), .. } if uuid != self.uuid => self.check.error(
                format!("{what} {address} leads to another group, with the UUID {uuid} instead of {}", self.uuid),
                correct,
            ),
            Destination::Node { node, .. } if !self.members.contains(node) => {
                self.check.error(format!("{what} {address} leads to node {node}, which is not a member"), correct)
            }
            Destination::Node { node, uuid: Some(_) } => {
                self.check.ok(format!("{what} {address} leads to node {node}"))
            }
            Destination::Node { node, uuid: None } => self.check.unchecked(
                format!("{what} {address} leads to a node {node} that names no group UUID"),
                "wait until that node has joined the group, and run this again",
            ),
            Destination::Denied(cause) => {
                self.check.unchecked(format!("cannot see where {what} {address} leads: {cause}"), ASK_AGAIN)
            }
            Destination::Nowhere(cause) => self.check.error(
                format!("{what} {address} does not lead to the group: {cause}"),
                format!("check that the gateway and the nodes run, the firewall, and the TLS options; or {correct}"),
            ),
        }
    }

    /// Returns a warning if some member certainly has no endpoint.
    ///
    /// An endpoint that did not name its node has its own finding, and may be any one of the members.
    fn missing_nodes(&self, endpoints: &[Asked]) -> Option<Finding> {
        let mut missing = self.members.to_vec();
        let mut unnamed = 0;
        for (_, destination) in endpoints {
            match destination {
                Destination::Node { node, .. } => missing.retain(|member| member != node),
                Destination::Denied(_) | Destination::Nowhere(_) => unnamed += 1,
            }
        }
        (!endpoints.is_empty() && missing.len() > unnamed).then(|| {
            self.check.warning(
                format!(
                    "no endpoint is known to lead to nodes {missing:?}, so the gateway could not fail over to them"
                ),
                "give each node its own address in the gateway's --endpoints, and restart it",
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::report::Severity;
    use super::*;

    fn expected() -> Expected<'static> {
        Expected { check: Check::new("gateway"), uuid: "ours", members: &[2, 3] }
    }

    fn node(node: u64, uuid: Option<&str>) -> Asked<'static> {
        ("a:1", Destination::Node { node, uuid: uuid.map(str::to_owned) })
    }

    #[test]
    fn only_a_member_with_the_groups_uuid_passes() {
        for (asked, severity) in [
            (node(2, Some("ours")), Severity::Ok),
            (node(2, Some("theirs")), Severity::Error),
            (node(1, Some("ours")), Severity::Error),
            (node(1, None), Severity::Error),
            (node(2, None), Severity::Unchecked),
            (("a:1", Destination::Denied("401".to_owned())), Severity::Unchecked),
            (("a:1", Destination::Nowhere("refused".to_owned())), Severity::Error),
        ] {
            assert_eq!(expected().judge("the gateway", &asked).severity, severity, "{asked:?}");
        }
    }

    #[test]
    fn every_member_needs_its_own_endpoint() {
        let denied = || ("a:1", Destination::Denied("401".to_owned()));
        for (endpoints, is_missing) in [
            (vec![], false),
            (vec![node(2, None), node(3, None)], false),
            (vec![node(2, None), denied()], false),
            (vec![node(2, None)], true),
            (vec![node(2, None), node(2, None)], true),
            (vec![denied()], true),
        ] {
            assert_eq!(expected().missing_nodes(&endpoints).is_some(), is_missing, "{endpoints:?}");
        }
    }
}
