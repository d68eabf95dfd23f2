//! The event loop's two queues, and the order in which it reads them.
//!
//! The inbox has priority over API calls. Calls can arrive faster than they are processed, and a leader that saw
//! heartbeats and ZooKeeper's responses only after them would appear dead, or suspect ZooKeeper.

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::call::Call;
use crate::driver::inbox::{Delivery, Inbox, inbox};
use crate::error::ProposeError;

/// Maximum inputs per turn, so that the effects of the first do not wait long for the last.
const TURN_MAX: usize = 4096;
/// The part of a turn in which the inbox has priority. Calls have it in the rest, so neither queue starves.
const INBOX_FIRST: usize = TURN_MAX / 2;

/// An item from either queue.
pub(super) enum Received {
    Delivery(Delivery),
    Call(Call),
}

/// The sending side of the call queue. The permits that calls hold bound its length.
#[derive(Clone)]
pub(crate) struct Calls(UnboundedSender<Call>);

/// The receiving side of both queues.
pub(crate) struct Inputs {
    inbox: UnboundedReceiver<Delivery>,
    calls: UnboundedReceiver<Call>,
}

pub(crate) fn channels() -> (Inbox, Calls, Inputs) {
    let (input_sender, inbox) = inbox();
    let (call_sender, calls) = unbounded_channel();
    (input_sender, Calls(call_sender), Inputs { inbox, calls })
}

impl Calls {
    /// Queues a call. Drops it and returns `false` if the event loop has exited.
    pub(crate) fn send(&self, call: Call) -> bool {
        self.try_send(call).is_none()
    }

    /// Queues a call, or returns it if the event loop has exited.
    pub(crate) fn try_send(&self, call: Call) -> Option<Call> {
        self.0.send(call).err().map(|error| error.0)
    }
}

impl Inputs {
    /// Waits for the next item. Returns `None` once all senders are dropped.
    pub(super) async fn recv(&mut self) -> Option<Received> {
        tokio::select! {
            biased;
            Some(input) = self.inbox.recv() => Some(Received::Delivery(input)),
            Some(call) = self.calls.recv() => Some(Received::Call(call)),
            else => None,
        }
    }

    /// Returns the next queued item for a turn that already has `taken` events.
    pub(super) fn next(&mut self, taken: usize) -> Option<Received> {
        let mut input = || self.inbox.try_recv().ok().map(Received::Delivery);
        let mut call = || self.calls.try_recv().ok().map(Received::Call);
        match taken {
            TURN_MAX.. => None,
            INBOX_FIRST.. => call().or_else(input),
            _ => input().or_else(call),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.inbox.is_empty() && self.calls.is_empty()
    }

    /// Closes both queues and drops their content, which wakes every waiting caller. The core has not seen these
    /// proposals, so they are rejected instead of being left unknown.
    ///
    /// Dropping the receivers is not enough. An item sent concurrently would stay queued until the last sender is
    /// dropped, and the caller that waits for it holds a sender.
    pub(super) async fn end(&mut self) {
        self.inbox.close();
        self.calls.close();
        while let Some(received) = self.recv().await {
            if let Received::Call(Call::Propose { answer, .. } | Call::Submit { answer, .. }) = received {
                answer.fail(ProposeError::ShuttingDown);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use tokio::sync::{Semaphore, oneshot};

    use super::*;
    use crate::driver::apply::ProposeAnswer;
    use crate::replica::{GroupInput, GroupNumber, Input, NodeId};

    #[test]
    fn events_are_received_before_calls() {
        let (inbox, calls, mut inputs) = channels();
        let is_call = |input, expected| matches!(input, Some(Received::Call(Call::Control { group, .. })) if group == GroupNumber(expected));
        let is_event = |input| matches!(input, Some(Received::Delivery(Delivery::Core(Input::Tick))));
        for group in 0..3 {
            assert!(calls.send(Call::Control { group: GroupNumber(group), input: GroupInput::HandOver }));
        }
        for _ in 0..3 {
            inbox.input(Input::Tick);
        }
        assert!(is_event(async_io::block_on(inputs.recv())) && is_event(inputs.next(1)));
        assert!(is_call(inputs.next(INBOX_FIRST), 0), "calls have their part");
        assert!(is_event(inputs.next(2)) && is_call(inputs.next(3), 1));
        assert!(inputs.next(TURN_MAX).is_none() && !inputs.is_empty());
        assert!(is_call(inputs.next(0), 2) && inputs.is_empty());
        drop((inbox, calls));
        assert!(async_io::block_on(inputs.recv()).is_none());
    }

    #[test]
    fn a_proposal_that_is_still_queued_at_the_end_is_rejected() {
        let (_inbox, calls, mut inputs) = channels();
        let (answer, mut answered) = ProposeAnswer::channel();
        assert!(calls.send(Call::Propose { group: GroupNumber(1), data: Bytes::new(), answer }));
        async_io::block_on(inputs.end());
        assert!(matches!(answered.try_recv(), Ok(Err(ProposeError::ShuttingDown))));
    }

    #[test]
    fn an_input_sent_during_the_shutdown_is_dropped() {
        const ROUNDS: usize = 3_000;
        let waiting = Arc::new(Semaphore::new(1 << 20));
        for _ in 0..ROUNDS {
            let (inbox, calls, mut inputs) = channels();
            let permit = || waiting.clone().try_acquire_owned().expect("there are enough");
            let tell = || inbox.put(Delivery::Message { peer: NodeId(1), message: Bytes::new(), permit: permit() });
            let ask = || {
                let group = GroupNumber(1);
                let answer = oneshot::channel().0;
                calls.send(Call::Read { group, query: Bytes::new(), answer, permits: [permit(), permit()] })
            };
            std::thread::scope(|threads| {
                threads.spawn(|| while tell() {});
                threads.spawn(|| while ask() {});
                async_io::block_on(async {
                    inputs.recv().await;
                    inputs.end().await;
                });
                drop(inputs);
            });
            // The inbox still exists, as it does while a caller waits.
            assert_eq!(waiting.available_permits(), 1 << 20);
        }
    }
}
