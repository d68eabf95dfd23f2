//! What a node says about itself and its peers, read from its HTTP responses.

use std::time::Duration;

use serde_json::Value;

/// A failover needs a silence of two timeouts, of at least 15 ms each. Before a transfer, heartbeats keep arriving.
const FAILOVER_SILENCE_MIN: Duration = Duration::from_millis(30);
/// The reason codes of faults that no other node shares, and that a new leader does not end.
const OWN_FAULTS: [&str; 3] = ["disk_stalled", "state_machine_stalled", "appends_failing"];
const UUID_DIGITS: usize = 32;
const QUOTED_CHARS_MAX: usize = 200;

/// The result of one poll.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) check: Check,
    /// `None` if the node does not run the group, or does not show its status to the gateway.
    pub(super) status: Option<Status>,
}

/// The response to `/health?balancer`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    Passes,
    /// The node has not started, has stopped, or has kept failing while a peer served.
    Fails,
    ShuttingDown,
}

/// Which group a node says that it runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Claim {
    Uuid(String),
    /// Its status has no field for the UUID, so this node runs an outdated release.
    Outdated(u64),
    /// Something answers, but does not show its status to the gateway.
    Hidden,
    /// It has not joined the group yet, or shuts down.
    #[default]
    Pending,
}

/// The parts of `/status` that the gateway uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Status {
    pub(super) id: u64,
    pub(super) claim: Claim,
    pub(super) term: u64,
    pub(super) members: Vec<u64>,
    pub(super) leads: bool,
    pub(super) serves: bool,
    /// It became the leader because it no longer heard the previous one, and not by a transfer.
    pub(super) took_over: bool,
    pub(super) has_own_fault: bool,
    pub(super) lacks_zookeeper: bool,
    pub(super) accepts_labels: bool,
    /// The IDs of the members that it has no working link to, or whose replicas have stopped.
    pub(super) lost: Vec<u64>,
}

/// Returns whether `body` says that the node shuts down. A closing port gives this response on every route.
pub(super) fn is_shutting_down(body: &[u8]) -> bool {
    body.trim_ascii() == b"shutting_down"
}

impl Claim {
    pub(super) fn uuid(&self) -> Option<&str> {
        match self {
            Self::Uuid(uuid) => Some(uuid),
            _ => None,
        }
    }

    fn parse(node: u64, group: &Value) -> Result<Self, String> {
        let is_uuid = |text: &str| text.len() == UUID_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        match group.get("group_uuid") {
            None => Ok(Self::Outdated(node)),
            Some(Value::Null) => Ok(Self::Pending),
            Some(Value::String(text)) if is_uuid(text) => Ok(Self::Uuid(text.to_ascii_lowercase())),
            Some(_) => Err(format!("its group_uuid is not {UUID_DIGITS} hexadecimal digits; check --endpoints")),
        }
    }
}

impl Check {
    pub(super) fn parse(code: u16, body: &[u8]) -> Result<Self, String> {
        match code {
            _ if is_shutting_down(body) => Ok(Self::ShuttingDown),
            200 => Ok(Self::Passes),
            503 => Ok(Self::Fails),
            _ => Err(unexpected(code, body)),
        }
    }
}

impl Status {
    /// Returns `None` if the node does not run the group yet, and an error if its operator must act.
    pub(super) fn parse(code: u16, body: &[u8]) -> Result<Option<Self>, String> {
        match code {
            200 => {}
            503 => return Ok(None),
            401 | 403 => return Err("the node needs valid credentials; pass --token-file, or --cert and --key".into()),
            _ => return Err(unexpected(code, body)),
        }
        let node: Value = serde_json::from_slice(body).unwrap_or_default();
        let id = node["node"].as_u64().ok_or("it is too large, or not a node's; check --group and --endpoints")?;
        let group = match node["groups"].as_array().map(Vec::as_slice) {
            None => &node,
            Some([]) => return Ok(None),
            Some([only]) => only,
            Some(_) => return Err("the node runs several groups; choose one with --group".into()),
        };
        let code = group["reason_code"].as_str().unwrap_or_default();
        let members = group["members"].as_array().into_iter().flatten();
        let peers = Vec::from_iter(members.clone().filter(|member| member["node"] != id));
        // A link that stalls still counts as connected, and the code does not say whose it is.
        let only_link_fails = code == "peer_unreachable" && peers.len() == 1;
        let is_lost = |peer: &&Value| only_link_fails || peer["connected"] == false || peer["stopped"].is_string();
        let silence = Duration::from_micros(group["succession"]["detect_us"].as_u64().unwrap_or(0));
        Ok(Some(Self {
            id,
            claim: Claim::parse(id, group)?,
            term: group["term"].as_u64().unwrap_or(0),
            members: members.filter_map(|member| member["node"].as_u64()).collect(),
            leads: group["role"] == "leader",
            serves: group["healthy"] == true,
            took_over: silence >= FAILOVER_SILENCE_MIN,
            has_own_fault: OWN_FAULTS.contains(&code),
            lacks_zookeeper: group["mode"] == "no-keeper",
            accepts_labels: node["accepts_labels"] == true,
            lost: peers.into_iter().filter(is_lost).filter_map(|peer| peer["node"].as_u64()).collect(),
        }))
    }

    /// Whether it has a working link to another member with this ID.
    pub(super) fn is_linked_to(&self, id: u64) -> bool {
        id != self.id && self.members.contains(&id) && !self.lost.contains(&id)
    }
}

fn unexpected(code: u16, body: &[u8]) -> String {
    if serde_json::from_slice::<Value>(body).is_ok_and(|body| body["error"] == "tls_required") {
        return "the node requires TLS; restart the gateway with --cacert".to_owned();
    }
    let text = String::from_utf8_lossy(body);
    let text: String = text.trim().chars().take(QUOTED_CHARS_MAX).collect();
    format!("unexpected response: status={code} body={text}; check --endpoints, --group and --cacert")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn lost(code: &str, peers: &[Value]) -> Vec<u64> {
        let members = [&[json!({ "node": 1, "connected": true })], peers].concat();
        let body = json!({ "node": 1, "groups": [{ "reason_code": code, "members": members }] }).to_string();
        Status::parse(200, body.as_bytes()).expect("a status").expect("a group").lost
    }

    #[test]
    fn a_missing_uuid_differs_from_one_that_is_not_known_yet() {
        let claim = |body: Value| Status::parse(200, body.to_string().as_bytes()).map(|it| it.expect("a group").claim);
        let uuid = "0123456789abcdef".repeat(2);
        assert_eq!(claim(json!({ "node": 1 })), Ok(Claim::Outdated(1)));
        assert_eq!(claim(json!({ "node": 1, "group_uuid": null })), Ok(Claim::Pending));
        assert_eq!(claim(json!({ "node": 1, "groups": [{ "group_uuid": uuid }] })), Ok(Claim::Uuid(uuid)));
        for wrong in [json!(""), json!(7), json!("\n".repeat(UUID_DIGITS))] {
            let error = claim(json!({ "node": 1, "group_uuid": wrong })).expect_err("no UUID");
            assert!(error.contains("32 hexadecimal digits"), "{error}");
        }
    }

    #[test]
    fn a_peer_is_lost_only_if_the_status_singles_it_out() {
        let linked = |node: u64| json!({ "node": node, "connected": true, "stopped": null, "unready": "is slow" });
        assert_eq!(lost("peer_not_ready", &[linked(2)]), [0; 0]);
        assert_eq!(lost("peer_unreachable", &[linked(2)]), [2]);
        assert_eq!(lost("peer_unreachable", &[linked(2), linked(3)]), [0; 0]);
        assert_eq!(lost("diverged", &[linked(2), json!({ "node": 3, "connected": false })]), [3]);
        assert_eq!(lost("peer_stopped", &[json!({ "node": 2, "connected": true, "stopped": "why" })]), [2]);
    }
}
