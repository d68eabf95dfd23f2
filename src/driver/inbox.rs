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

use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::error::NodeError;
use crate::replica::{GroupNumber, Input, MachineEvent, NodeId};
use crate::state_machine::late_copy::LateCopy;

/// A report to the event loop.
pub(crate) enum Delivery {
    /// An input of the core.
    Core(Input),
    /// A peer's message. The link's permit is released once the core has processed it.
    Message { peer: NodeId, message: bytes::Bytes, permit: OwnedSemaphorePermit },
    /// A state machine has applied the first entry of a term that this node led.
    CaughtUp { group: GroupNumber, term: u64, first_index: u64 },
    /// A snapshot has a late copy, which the log should record.
    LateCopy { group: GroupNumber, late: LateCopy },
    /// A failure outside the core that stops the node.
    Fatal(NodeError),
}

/// The sending side of the queue.
#[derive(Clone)]
pub(crate) struct Inbox(UnboundedSender<Delivery>);

pub(crate) fn inbox() -> (Inbox, UnboundedReceiver<Delivery>) {
    let (sender, receiver) = unbounded_channel();
    (Inbox(sender), receiver)
}

impl Inbox {
    /// Queues a delivery. Drops it and returns `false` if the event loop has exited.
    pub(crate) fn put(&self, delivery: Delivery) -> bool {
        self.0.send(delivery).is_ok()
    }

    /// Queues an input of the core, unless the event loop has exited.
    pub(crate) fn input(&self, input: Input) {
        self.put(Delivery::Core(input));
    }

    /// Queues an event of a group's state machine.
    pub(crate) fn machine(&self, group: GroupNumber, event: MachineEvent) {
        self.input(Input::Machine(group, event));
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::RefCell;
    use std::time::Duration;

    use super::*;

    /// The receiving end of the inbox, for tests that block their own thread.
    pub(crate) struct Waiting(RefCell<UnboundedReceiver<Delivery>>);

    impl Waiting {
        /// The next input, or `None` after the timeout.
        pub(crate) fn recv_timeout(&self, wait: Duration) -> Option<Delivery> {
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
