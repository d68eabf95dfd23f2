//! The queue through which ZooKeeper, peers, the disk and state machines report to the event loop.
//!
//! The channel is unbounded, so no sender ever waits for the Raft thread and the threads cannot deadlock. Its content is
//! bounded because each source is:
//! - Peer messages hold a permit of their link. A link without permits leaves data in its socket.
//! - ZooKeeper yields one outcome per request, one event per watch and a few per session. The core bounds its requests.
//! - The disk and state machines yield one response per effect. The core bounds entries and snapshot chunks in flight.
//! - Snapshot stores yield one reply per request. The core bounds the packs in flight.
//! - Links yield a few events per attempt to connect, which backs off, and there is one link per peer.
//!
//! The event loop handles these events before client calls, so load does not make a leader look dead.

use std::time::Duration;

use tokio::sync::mpsc::{unbounded_channel, UnboundedReceiver, UnboundedSender};
use tokio::sync::OwnedSemaphorePermit;

use crate::error::{GroupError, NodeError};
use crate::replica::event::{Event, GroupNumber, MachineEvent, NodeId};
use crate::replica::input::MachineReport;
use crate::replica::link_setup::LinkProgress;

/// A report to the event loop.
pub(crate) enum Input {
    /// An event for the core.
    Event(Event),
    /// A peer's message. The link's permit is released once the core has processed it.
    Message { peer: NodeId, message: bytes::Bytes, permit: OwnedSemaphorePermit },
    /// A step towards a link.
    LinkProgress(NodeId, LinkProgress),
    /// The typed cause of a state machine failure. The core receives only its text.
    MachineFailed(GroupNumber, GroupError),
    /// A state machine has applied the first entry of a term that this node led.
    CaughtUp { group: GroupNumber, term: u64, first_index: u64 },
    /// The group time until a state machine's next deadline has changed.
    Deadline(GroupNumber, Option<Duration>),
    /// A state machine's version or digests.
    Machine(GroupNumber, MachineReport),
    /// The reply to a request to a snapshot store.
    #[cfg(feature = "object-store")]
    Store { id: u64, reply: bequest_recovery::store::Reply },
    /// A failure outside the core that stops the node.
    Fatal(NodeError),
}

/// The sending side of the queue.
#[derive(Clone)]
pub(crate) struct Inbox(UnboundedSender<Input>);

pub(crate) fn inbox() -> (Inbox, UnboundedReceiver<Input>) {
    let (sender, receiver) = unbounded_channel();
    (Inbox(sender), receiver)
}

impl Inbox {
    /// Queues an input. Drops it and returns `false` if the event loop has exited.
    pub(crate) fn put(&self, input: Input) -> bool {
        self.0.send(input).is_ok()
    }

    /// Queues an event for the core, unless the event loop has exited.
    pub(crate) fn event(&self, event: Event) {
        self.put(Input::Event(event));
    }

    /// Stops a group, because its state machine has failed.
    pub(crate) fn machine_failed(&self, group: GroupNumber, error: GroupError) {
        let message = error.to_string();
        self.put(Input::MachineFailed(group, error));
        self.event(Event::Machine(group, MachineEvent::Failed { message }));
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::RefCell;
    use std::time::Duration;

    use super::*;

    /// The receiving end of the inbox, for tests that block their own thread.
    pub(crate) struct Waiting(RefCell<UnboundedReceiver<Input>>);

    impl Waiting {
        /// The next input, or `None` after the timeout.
        pub(crate) fn recv_timeout(&self, wait: Duration) -> Option<Input> {
            let mut inputs = self.0.borrow_mut();
            async_io::block_on(async {
                tokio::select! {
                    biased;
                    input = inputs.recv() => input,
                    _ = async_io::Timer::after(wait) => None,
                }
            })
        }
    }

    pub(crate) fn inbox() -> (Inbox, Waiting) {
        let (inbox, inputs) = super::inbox();
        (inbox, Waiting(inputs.into()))
    }
}
