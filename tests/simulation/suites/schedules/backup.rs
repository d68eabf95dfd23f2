//! Restores of a backup, which need only the model of ZooKeeper.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io::Cursor;
use std::task::{Context, Poll, Waker};

use bequest_recovery::admin::{AdminError, Transport};
use bequest_recovery::backup::{Plan, Random, RestoreError, Restored, verify};
use bequest_recovery::export::{ObjectStore, StoreError};
use bequest_recovery::genesis::{cluster_parents, cluster_record};
use bequest_recovery::keeper::{Op, Outcome, Request};
use bequest_recovery::model::{SessionId, ZooModel};
use bequest_recovery::record::Uuid;
use bequest_recovery::store;

/// A snapshot at index 7, and the entries up to 10.
const BACKUP: &[u8] = include_bytes!("../../../../recovery/tests/golden/backup-1.bin");

/// A cluster in which a restore up to index 8 runs just before one of the requests.
struct Race {
    zoo: RefCell<ZooModel>,
    session: SessionId,
    requests_before: Cell<i32>,
    rival: Cell<Option<Result<Restored, RestoreError>>>,
}

impl Transport for Race {
    async fn request(&self, request: Request) -> Result<Outcome, AdminError> {
        if self.requests_before.replace(self.requests_before.get() - 1) == 0 {
            self.rival.set(Some(self.restore(8)));
        }
        Ok(self.zoo.borrow_mut().execute(self.session, &request))
    }
}

impl ObjectStore for Race {
    async fn request(&self, url: &str, _: store::Request) -> Result<store::Reply, StoreError> {
        Err(StoreError::new(url, "the group has no store"))
    }
}

impl Race {
    fn new(requests_before: i32) -> Self {
        let mut zoo = ZooModel::new(1);
        let root = Op::Create { path: "/".into(), data: cluster_record(Uuid([1; 16])), ephemeral: false };
        let session = zoo.connect(0);
        zoo.execute(session, &Request::Multi([root].into_iter().chain(cluster_parents()).collect()));
        Self { zoo: zoo.into(), session, requests_before: requests_before.into(), rival: Cell::new(None) }
    }

    fn restore(&self, index: u8) -> Result<Restored, RestoreError> {
        let plan = Plan::new(verify(BACKUP)?, "g", &[1, 2], 1, None)?.up_to(index.into()).expect("restorable");
        let random = Random { uuid: Uuid([index; 16]), nonce: index.into() };
        let mut run = Box::pin(plan.run(self, self, Cursor::new(BACKUP), random));
        // A stream of futures may yield although all of them are ready.
        loop {
            if let Poll::Ready(result) = run.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return result;
            }
        }
    }
}

/// If both succeeded, one would report a group with other entries than it was asked to keep.
pub fn only_one_of_two_restores_to_different_indexes_succeeds() {
    for step in 0.. {
        let race = Race::new(step);
        let first = race.restore(9);
        let Some(rival) = race.rival.take() else { return assert!(first.is_ok() && step > 10, "{step}: {first:?}") };
        assert!(first.is_ok() != rival.is_ok(), "step={step}: {first:?} and {rival:?}");
    }
}
