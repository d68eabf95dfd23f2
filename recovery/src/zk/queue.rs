//! Orders the requests that wait to be sent.

use std::collections::VecDeque;

use crate::zk::bundle::{Bundle, fitting};
use crate::zk::keeper::{Op, Request, Urgency};

/// A request or a bundle that is ready to be sent.
#[derive(Debug)]
pub struct Parcel<T> {
    /// The owner of the request, or of each transaction in the bundle.
    pub owners: Vec<T>,
    /// The request to send.
    pub request: Request,
    /// Set for shared transactions. A bundle of one counts as a bundle too.
    pub bundle: Option<Bundle>,
}

#[derive(Debug)]
struct Waiting<T, R = Request> {
    owner: T,
    /// Its position in the order of submission.
    number: u64,
    request: R,
}

/// The requests that wait to be sent, each with its owner.
///
/// Urgent requests go first, then the parts of refused bundles. The rest go in order of submission, except that normal
/// requests overtake shared ones while the window has no room for a bundle.
#[derive(Debug)]
pub struct Queue<T> {
    urgent: VecDeque<Waiting<T>>,
    /// The parts of refused bundles, which are resent alone.
    again: VecDeque<Waiting<T>>,
    normal: VecDeque<Waiting<T>>,
    shared: VecDeque<Waiting<T, Vec<Op>>>,
    /// The number of requests that have been added so far.
    pushed: u64,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        let [urgent, again, normal] = [(); 3].map(|()| VecDeque::new());
        Self { urgent, again, normal, shared: VecDeque::new(), pushed: 0 }
    }
}

impl<T> Queue<T> {
    /// Adds a request.
    pub fn push(&mut self, owner: T, urgency: Urgency, request: Request) {
        self.pushed += 1;
        let number = self.pushed;
        match (urgency, request) {
            (Urgency::Urgent, request) => self.urgent.push_back(Waiting { owner, number, request }),
            // An empty transaction must be refused, but would succeed as part of a bundle.
            (Urgency::Shared, Request::Multi(ops)) if !ops.is_empty() => {
                self.shared.push_back(Waiting { owner, number, request: ops });
            }
            (Urgency::Normal | Urgency::Shared, request) => self.normal.push_back(Waiting { owner, number, request }),
        }
    }

    /// Adds a transaction from a refused bundle. It had no effect, and will be resent alone.
    pub fn push_again(&mut self, owner: T, ops: Vec<Op>) {
        self.pushed += 1;
        self.again.push_back(Waiting { owner, number: self.pushed, request: Request::Multi(ops) });
    }

    /// The queue that holds the next unbundled request, or `None` if there is none or a shared transaction is next.
    fn first(&mut self, room: bool) -> Option<&mut VecDeque<Waiting<T>>> {
        if !self.urgent.is_empty() {
            return Some(&mut self.urgent);
        }
        if !self.again.is_empty() {
            return Some(&mut self.again);
        }
        let normal = self.normal.front()?;
        let is_shared_earlier = self.shared.front().is_some_and(|shared| shared.number < normal.number);
        if room && is_shared_earlier {
            return None;
        }
        Some(&mut self.normal)
    }

    /// Removes the next request or bundle. Shared transactions stay queued unless there is `room` for a bundle. `bytes`
    /// computes the size of a request with the given operations.
    pub fn pop(&mut self, room: bool, bytes: impl Fn(&[Op]) -> usize) -> Option<Parcel<T>> {
        if let Some(Waiting { owner, request, .. }) = self.first(room).and_then(VecDeque::pop_front) {
            return Some(Parcel { owners: vec![owner], request, bundle: None });
        }
        if !room || self.shared.is_empty() {
            return None;
        }
        let count = fitting(self.shared.iter().map(|waiting| bytes(&waiting.request)));
        let together = self.shared.drain(..count).map(|Waiting { owner, request, .. }| (owner, request));
        let (owners, multis): (Vec<_>, Vec<_>) = together.unzip();
        let (bundle, ops) = Bundle::new(multis);
        Some(Parcel { owners, request: Request::Multi(ops), bundle: Some(bundle) })
    }

    /// Removes the next request if it is `wanted` and not a shared transaction.
    pub fn pop_if(&mut self, room: bool, wanted: impl Fn(&Request) -> bool) -> Option<(T, Request)> {
        let Waiting { owner, request, .. } = self.first(room)?.pop_front_if(|waiting| wanted(&waiting.request))?;
        Some((owner, request))
    }

    /// Removes up to `max` consecutive reads without watches from the front of the urgent queue.
    pub fn pop_urgent_reads(&mut self, max: usize) -> Vec<(T, Request)> {
        let plain = |request: &Request| {
            matches!(request, Request::Get { watch: false, .. } | Request::Children { watch: false, .. })
        };
        let count = self.urgent.iter().take(max).take_while(|waiting| plain(&waiting.request)).count();
        self.urgent.drain(..count).map(|Waiting { owner, request, .. }| (owner, request)).collect()
    }

    /// Removes the requests at the front of each queue whose owners are `due`, and calls `next` with the first
    /// remaining owner of each queue.
    ///
    /// If deadlines ascend in order of submission, this finds every due request and the next deadline. That includes
    /// the parts of refused bundles, because bundles are sent and answered in that order.
    pub fn take_due(&mut self, due: impl Fn(&T) -> bool, mut next: impl FnMut(&T)) -> Vec<T> {
        let mut taken = Vec::new();
        let Self { urgent, again, normal, shared, .. } = self;
        for queue in [urgent, again, normal] {
            take_front(queue, &due, &mut next, &mut taken);
        }
        take_front(shared, &due, &mut next, &mut taken);
        taken
    }

    /// Removes all requests, and returns their owners.
    pub fn drain(&mut self) -> Vec<T> {
        self.take_due(|_| true, |_| {})
    }

    /// Removes the requests whose owners do not satisfy `keep`, and returns their number.
    pub fn retain(&mut self, keep: impl Fn(&T) -> bool) -> usize {
        let before = self.len();
        let Self { urgent, again, normal, shared, .. } = self;
        for queue in [urgent, again, normal] {
            queue.retain(|waiting| keep(&waiting.owner));
        }
        shared.retain(|waiting| keep(&waiting.owner));
        before - self.len()
    }

    fn len(&self) -> usize {
        self.urgent.len() + self.again.len() + self.normal.len() + self.shared.len()
    }
}

fn take_front<T, R>(
    queue: &mut VecDeque<Waiting<T, R>>,
    due: impl Fn(&T) -> bool,
    mut next: impl FnMut(&T),
    taken: &mut Vec<T>,
) {
    let count = queue.partition_point(|waiting| due(&waiting.owner));
    taken.extend(queue.drain(..count).map(|waiting| waiting.owner));
    if let Some(first) = queue.front() {
        next(&first.owner);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn multi(path: &str) -> Request {
        Request::Multi(vec![Op::Check { path: path.to_owned(), version: 1 }])
    }

    fn read() -> Request {
        Request::Get { path: "/".to_owned(), watch: false }
    }

    fn sent(queue: &mut Queue<u32>, room: bool) -> Vec<Vec<u32>> {
        std::iter::from_fn(|| queue.pop(room, |ops| ops.iter().map(Op::bytes).sum())).map(|sent| sent.owners).collect()
    }

    #[test]
    fn urgent_ones_go_first_then_what_was_refused_with_others_then_whichever_came_first() {
        let mut queue = Queue::default();
        queue.push(1, Urgency::Shared, multi("/a"));
        queue.push(2, Urgency::Shared, multi("/b"));
        queue.push(3, Urgency::Normal, read());
        queue.push(4, Urgency::Shared, multi("/c"));
        queue.push_again(5, Vec::new());
        queue.push(6, Urgency::Urgent, read());
        queue.push(7, Urgency::Normal, read());
        assert_eq!(sent(&mut queue, true), [vec![6], vec![5], vec![1, 2, 4], vec![3], vec![7]]);
    }

    #[test]
    fn reads_that_follow_each_other_can_be_taken_one_by_one() {
        let mut queue = Queue::default();
        queue.push(1, Urgency::Normal, read());
        queue.push(2, Urgency::Shared, multi("/a"));
        queue.push(3, Urgency::Normal, read());
        queue.push(4, Urgency::Normal, Request::Get { path: "/".to_owned(), watch: true });
        queue.push(5, Urgency::Normal, read());
        let got =
            |queue: &mut Queue<u32>, room| queue.pop_if(room, |request| *request == read()).map(|(owner, _)| owner);
        assert_eq!(got(&mut queue, true), Some(1));
        assert_eq!(got(&mut queue, true), None, "a transaction came before it");
        assert_eq!(queue.pop_if(false, |_| false).map(|(owner, _)| owner), None, "it is not wanted");
        assert_eq!(got(&mut queue, false), Some(3), "which is not to be sent yet");
        assert_eq!(got(&mut queue, false), None, "this one leaves a watch");
        assert_eq!(sent(&mut queue, true), [vec![2], vec![4], vec![5]]);
    }

    #[test]
    fn urgent_reads_are_taken_together_up_to_what_is_none() {
        let mut queue = Queue::default();
        let children = |watch| Request::Children { path: "/a".to_owned(), watch };
        queue.push(1, Urgency::Normal, read());
        assert_eq!(queue.pop_urgent_reads(9), [], "it is not urgent");
        let urgent = [read(), children(false), read(), multi("/a"), read(), children(true)];
        for (owner, request) in (2..).zip(urgent) {
            queue.push(owner, Urgency::Urgent, request);
        }
        assert_eq!(queue.pop_urgent_reads(2), [(2, read()), (3, children(false))]);
        assert_eq!(queue.pop_urgent_reads(9), [(4, read())]);
        assert_eq!(queue.pop_urgent_reads(9), [], "a transaction is next");
        assert_eq!(sent(&mut queue, true), [[5], [6], [7], [1]]);
    }

    #[test]
    fn without_room_for_a_shared_one_others_pass_it() {
        let mut queue = Queue::default();
        queue.push(1, Urgency::Shared, multi("/a"));
        queue.push(2, Urgency::Normal, read());
        assert_eq!(sent(&mut queue, false), [[2]]);
        assert_eq!(sent(&mut queue, true), [[1]]);
    }

    #[test]
    fn a_transaction_of_nothing_is_not_shared() {
        let mut queue = Queue::default();
        queue.push(1, Urgency::Shared, Request::Multi(Vec::new()));
        queue.push(2, Urgency::Shared, multi("/a"));
        let first = queue.pop(false, |_| 0).expect("it needs no room");
        assert_eq!((first.owners, first.bundle), (vec![1], None));
    }

    #[test]
    fn what_is_due_is_taken_out_of_every_queue_and_the_next_are_told() {
        let mut queue = Queue::default();
        for (owner, urgency) in [(1, Urgency::Urgent), (2, Urgency::Normal), (3, Urgency::Shared), (4, Urgency::Shared)]
        {
            queue.push(owner, urgency, multi("/a"));
        }
        let mut next = Vec::new();
        assert_eq!(queue.take_due(|owner| *owner < 4, |owner| next.push(*owner)), [1, 2, 3]);
        assert_eq!(next, [4]);
        assert_eq!(queue.retain(|owner| *owner != 4), 1);
        assert_eq!(queue.drain(), Vec::<u32>::new());
    }
}
