//! Seeded random requests on a few keys and leases, valid and invalid.

use bequest_etcd::proto::compare::TargetUnion;
use bequest_etcd::proto::request_op::Request as Operation;
use bequest_etcd::proto::{Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest};
use bequest_etcd::proto::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Go sorts up to 12 elements stably, so with more keys etcd would order ties arbitrarily.
const KEYS: [&[u8]; 10] = [b"\0", b"a", b"a\0", b"a/1", b"a/2", b"b", b"b/1", b"c", b"\xff", b"\xff\xff"];
const VALUES: [&[u8]; 5] = [b"", b"0", b"1", b"10", b"\xff\0"];

#[derive(Clone, Debug)]
pub(crate) enum Request {
    Range(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Txn(TxnRequest),
    Grant(LeaseGrantRequest),
    Revoke(LeaseRevokeRequest),
    Renew(i64),
}

pub(crate) struct Requests {
    pub(crate) rng: StdRng,
    /// The store's revision, near which revisions are drawn.
    pub(crate) revision: i64,
    ttl_seconds: i64,
}

impl Requests {
    /// Leases last one to three times `ttl_seconds`.
    pub(crate) fn new(seed: u64, ttl_seconds: i64) -> Self {
        Self { rng: StdRng::seed_from_u64(seed), revision: 1, ttl_seconds }
    }

    pub(crate) fn next(&mut self) -> Request {
        match self.rng.random_range(0..100) {
            0..20 => Request::Range(self.range()),
            20..48 => Request::Put(self.put(true)),
            48..53 => Request::Delete(self.delete()),
            53..88 => {
                // etcd panics if a transaction deletes a key and then keeps its value or lease.
                let deletes = self.rng.random_bool(0.5);
                Request::Txn(self.txn(deletes, 0))
            }
            88..95 => {
                let ttl = if self.rare() { 9_000_000_001 } else { self.ttl_seconds * self.rng.random_range(1..=3) };
                Request::Grant(LeaseGrantRequest { id: self.lease(), ttl })
            }
            95..97 => Request::Revoke(LeaseRevokeRequest { id: self.lease() }),
            _ => Request::Renew(self.lease()),
        }
    }

    /// A revision that may be compacted or in the future.
    pub(crate) fn near_revision(&mut self) -> i64 {
        let distance = if self.rng.random_bool(0.7) { 8 } else { 60 };
        (self.revision + self.rng.random_range(-distance..=2)).max(-2)
    }

    pub(crate) fn lease(&mut self) -> i64 {
        self.pick(&[1, 2, 3, i64::MAX])
    }

    /// A key and a range end.
    pub(crate) fn keys(&mut self) -> (Bytes, Bytes) {
        let end = match self.rng.random_range(0..10) {
            0..4 => Bytes::new(),
            4..7 => Bytes::from_static(b"\0"),
            _ => self.key(),
        };
        (self.key(), end)
    }

    fn range(&mut self) -> RangeRequest {
        let (key, range_end) = self.keys();
        RangeRequest {
            key,
            range_end,
            limit: self.pick(&[0, 0, 0, 1, 2, 3, -1, i64::MAX - 1]),
            revision: self.sometimes(0.25, Self::near_revision),
            sort_order: self.sometimes(0.5, |this| this.rng.random_range(0..3)),
            sort_target: self.sometimes(0.5, |this| this.rng.random_range(0..5)),
            serializable: self.rng.random_bool(0.2),
            keys_only: self.rng.random_bool(0.2),
            count_only: self.rng.random_bool(0.1),
            min_mod_revision: self.sometimes(0.1, Self::near_revision),
            max_mod_revision: self.sometimes(0.1, Self::near_revision),
            min_create_revision: self.sometimes(0.1, Self::near_revision),
            max_create_revision: self.sometimes(0.1, Self::near_revision),
        }
    }

    fn put(&mut self, may_keep: bool) -> PutRequest {
        let [ignore_value, ignore_lease] = [(); 2].map(|()| may_keep && self.rng.random_bool(0.1));
        PutRequest {
            key: self.key(),
            value: self.sometimes(if ignore_value { 0.2 } else { 1.0 }, Self::value),
            lease: self.sometimes(if ignore_lease { 0.1 } else { 0.3 }, Self::lease),
            prev_kv: self.rng.random_bool(0.4),
            ignore_value,
            ignore_lease,
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = if self.rng.random_bool(0.4) { self.keys() } else { (self.key(), Bytes::new()) };
        DeleteRangeRequest { key, range_end, prev_kv: self.rng.random_bool(0.5) }
    }

    fn txn(&mut self, deletes: bool, depth: usize) -> TxnRequest {
        let compare = (0..self.rng.random_range(0..3)).map(|_| self.compare()).collect();
        let [success, mut failure] = [(); 2]
            .map(|()| (0..self.rng.random_range(0..4)).map(|_| self.operation(deletes, depth)).collect::<Vec<_>>());
        if self.rare() {
            let read = Operation::RequestRange(RangeRequest { key: "a".into(), ..Default::default() });
            failure.resize(self.rng.random_range(124..=129), RequestOp { request: Some(read) });
        }
        TxnRequest { compare, success, failure }
    }

    fn operation(&mut self, deletes: bool, depth: usize) -> RequestOp {
        let request = match self.rng.random_range(0..10) {
            0..2 if deletes => Operation::RequestDeleteRange(self.delete()),
            2..4 if depth < 2 => Operation::RequestTxn(self.txn(deletes, depth + 1)),
            4..7 => Operation::RequestRange(self.range()),
            _ => Operation::RequestPut(self.put(!deletes)),
        };
        RequestOp { request: (!self.rare()).then_some(request) }
    }

    fn compare(&mut self) -> Compare {
        let (key, range_end) = self.keys();
        let target = self.rng.random_range(0..5);
        let operand = match if self.rng.random_bool(0.95) { target } else { self.rng.random_range(0..5) } {
            0 => TargetUnion::Version(self.rng.random_range(0..4)),
            1 => TargetUnion::CreateRevision(self.sometimes(0.6, Self::near_revision)),
            2 => TargetUnion::ModRevision(self.sometimes(0.6, Self::near_revision)),
            3 => TargetUnion::Value(self.value()),
            _ => TargetUnion::Lease(self.sometimes(0.6, Self::lease)),
        };
        Compare { result: self.rng.random_range(0..4), target, key, range_end, target_union: Some(operand) }
    }

    fn key(&mut self) -> Bytes {
        Bytes::from_static(if self.rare() { b"" } else { self.pick(&KEYS) })
    }

    fn value(&mut self) -> Bytes {
        Bytes::from_static(self.pick(&VALUES))
    }

    fn rare(&mut self) -> bool {
        self.rng.random_bool(0.01)
    }

    fn sometimes<T: Default>(&mut self, chance: f64, draw: impl FnOnce(&mut Self) -> T) -> T {
        if self.rng.random_bool(chance) { draw(self) } else { T::default() }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())]
    }
}
