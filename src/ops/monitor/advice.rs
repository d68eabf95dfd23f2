//! The conclusions and remedies that the status page, the doctor and the programs share.

/// What to do about a stopped replica.
pub(crate) const STOPPED_REMEDY: &str = "fix the cause, then restart the node or join the group again; if its state is corrupt, move its data away first; if \
     the node is retired, remove the member";

/// What to do about diverged replicas.
pub const DIVERGED_REMEDY: &str = "only the state that led serves, so restart no node. Decide which replica is wrong, and \
    rebuild that one with `bequest rebuild ID` or Client::rebuild. If the report stays, `bequest doctor` names the next step";

/// What to do about a replica that runs, but could not serve.
pub(crate) const UNREADY_REMEDY: &str =
    "do not stop another node until this has ended; if it lasts, read that node's log";

/// What to do about members that hold the group's version back.
pub const HELD_BACK_REMEDY: &str = "run the newer state machine on those nodes, or remove them from the group";

/// What to do about a node whose client address does not serve the operator's routes.
pub const NO_ROUTES_REMEDY: &str = "if the node embeds the library, open it with NodeBuilder::http (feature `http`) \
    and keep that port as its client address. Otherwise check that it runs, and its release, its address and the TLS options";

/// Returns the members that keep a group at `version` although another member supports more.
///
/// `members` has each one's id and highest version. A member whose version is unknown holds the group back too.
pub(crate) fn holding_back(version: u32, members: impl Iterator<Item = (u64, Option<u32>)>) -> Vec<u64> {
    let (newer, others): (Vec<_>, Vec<_>) = members.partition(|(_, highest)| *highest > Some(version));
    if newer.is_empty() {
        return Vec::new();
    }
    others.into_iter().map(|(node, _)| node).collect()
}

/// What to do if the members that may lead are all down.
pub const ONLY_COPIES_REMEDY: &str =
    "start a member that may lead, or promote a copy with `bequest member priority ID 1`";
