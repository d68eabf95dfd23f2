//! Raises the version of the group's state machine through the log.

use bequest_recovery::planted;

use crate::command::Control;
use crate::replica::context::Context;
use crate::replica::group::protocol::state::Protocol;
use crate::replica::group::protocol::writes::batch::Caller;
use crate::replica::group::shared::Shared;
use crate::state_machine::version::FIRST_VERSION;

/// The highest version that this leader has logged. An entry that repeats a version has no effect.
#[derive(Debug, Default)]
pub(super) struct VersionRaiser {
    logged: u32,
}

impl VersionRaiser {
    /// Starts a new group at the lowest version that this node supports. The entry must precede every command.
    pub(super) fn start_group(&mut self, protocol: &mut Protocol) {
        let lowest = *protocol.apply.supported_versions().start();
        if lowest > FIRST_VERSION {
            self.logged = lowest;
            protocol.log.engine_mut().propose([Control::RaiseVersion(lowest).encode()]);
        }
    }

    /// Adds an entry that raises the version to the batch, once the running process of every member supports the new
    /// version and no operator holds it back.
    pub(super) fn advance(&mut self, shared: &mut Shared, cx: &Context<'_>) {
        let Shared { protocol, integrity, health } = shared;
        let current = self.logged.max(protocol.apply.version());
        let own = *protocol.apply.supported_versions().end();
        let own = own.min(integrity.version_hold().unwrap_or(own));
        if own <= current || protocol.apply.is_replaying() {
            return;
        }
        let unknown = if planted!(VersionIgnoresSilentPeers) { own } else { FIRST_VERSION };
        let peers = protocol.info.peers(cx.config.node);
        let common =
            peers.map(|peer| health.version_allowed(integrity, cx, peer).unwrap_or(unknown)).fold(own, u32::min);
        if common > current {
            self.logged = common;
            protocol.batch.push(cx.facts.sizes, Caller::Nobody, Control::RaiseVersion(common).encode());
        }
    }
}
