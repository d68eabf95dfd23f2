//! Administrators who change and delete group 0. They race with each other and with seals, lose replies, and crash.

pub mod call;

use std::collections::BTreeMap;
use std::ops::ControlFlow::{Break, Continue};

use bequest::GroupError;
use bequest::limits::default_limits;
use bequest_recovery::admin::{self, AdminError, Change};
use bequest_recovery::genesis::NewGroup;
use bequest_recovery::keeper::{Outcome, Request};
use bequest_recovery::model::SessionId;
use bequest_recovery::record::{Limits, Uuid};
use rand::RngExt;

use crate::environment::bootstrap;
use crate::environment::rng::{SimRng, StreamId};
use crate::environment::store;
use crate::environment::world::{Group, Pid, SimEvent, World};
use crate::faults::crash::Termination;
use crate::faults::mix::{Administration, MILLI, Micros, SECOND};
use call::{Call, Mailbox};

pub const ADMINS: usize = 2;
/// The uuid of the group that reuses the name.
pub const NEW_UUID: Uuid = Uuid([0x78; 16]);
/// Its only member at first. This node never runs, so any write to the group is one of the old group.
const NEW_MEMBER: u64 = 9;
/// Calls start at multiples of this time, so that they overlap.
const ROUND: Micros = 300 * MILLI;
/// The number of core steps before the first attempt to delete the group.
const STEPS_BEFORE_DELETION: u64 = 2_500;
/// The same for the move to a snapshot store. By then the group has snapshots in ZooKeeper.
const STEPS_BEFORE_MOVE: u64 = 1_200;
/// The same for turning compression on. By then the group has plain segments and chunks.
const STEPS_BEFORE_COMPRESSION: u64 = 900;

/// The calls in progress, by administrator.
pub type Operations = BTreeMap<usize, Operation>;

pub struct Operation {
    change: Change,
    id: u64,
    /// The group's revision at the start of the call.
    revision: u64,
    session: SessionId,
    call: Call<Result<bool, AdminError>>,
}

/// Applies a change. After a deletion, it creates a new group of the same name.
async fn apply(zk: &Mailbox, change: Change, id: u64, has_store: bool) -> Result<bool, AdminError> {
    let name = bootstrap::name(0);
    let changed = admin::change(zk, &name, &change, id).await?;
    if matches!(change, Change::Delete(_)) {
        if has_store {
            admin::release_store(zk, &name, bootstrap::uuid(0)).await?;
        }
        let view = admin::read(zk, &name).await?;
        admin::reuse_name(zk, &view, &NewGroup::new(NEW_UUID, &[NEW_MEMBER], default_limits())).await?;
    }
    Ok(changed)
}

impl World {
    /// Applies a change at once.
    pub fn reconfigure(&mut self, change: Change) -> Result<bool, AdminError> {
        let (id, has_store) = (self.next_serial(), self.mix.store.is_some());
        let result = Call::new(async move |zk| apply(zk, change, id, has_store).await).complete(&mut self.zoo);
        self.groups[0].mirror.follow(&self.zoo, &mut self.counts);
        self.deliver_responses();
        result
    }

    /// Sends an administrator's next request.
    pub fn admin_acts(&mut self, admin: usize) {
        if self.healing {
            return;
        }
        let mut rng = self.rng(StreamId::Admin(admin));
        let mut delay = ROUND * rng.random_range(1..=3) - self.now % ROUND;
        if let Some(mut operation) = self.operations.remove(&admin).or_else(|| self.start_operation(&mut rng)) {
            match operation.call.advance() {
                Break(result) => self.check_operation(&operation, result),
                Continue(_) if self.draw_fault(&mut rng, "crash", 100) => self.counts.one("admin: crashed"),
                Continue(request) => {
                    operation.call.reply(self.admin_request(&mut rng, operation.session, request));
                    self.operations.insert(admin, operation);
                    delay = 2 * self.draw_latency(&mut rng, self.mix.zookeeper);
                }
            }
        }
        self.after(delay, SimEvent::Admin(admin));
    }

    fn start_operation(&mut self, rng: &mut SimRng) -> Option<Operation> {
        let configurations = &self.groups[0].mirror.configurations;
        let (revision, node) = (configurations.current().revision, rng.random_range(1..=self.mix.nodes));
        let deletes = self.mix.administration == Administration::Deletion && self.steps >= STEPS_BEFORE_DELETION;
        let has_store = self.mix.store.is_some();
        let moves = has_store && configurations.current().snapshot_store.is_empty() && self.steps >= STEPS_BEFORE_MOVE;
        let compresses = !configurations.current().is_compressed && self.steps >= STEPS_BEFORE_COMPRESSION;
        let change = match rng.random_range(0..12) {
            0..9 if !configurations.is_upgraded() => Change::UpgradeToJoin,
            _ if moves => Change::MoveToStore(store::location()),
            _ if deletes => Change::Delete(bootstrap::uuid(0)),
            1..9 if compresses => Change::Compress,
            0 => Change::SetLimits(Limits { wal_bytes: 64 << 10, wal_segments: 100, state_bytes: node << 20 }),
            5..7 if configurations.current().members.contains(&node) => Change::SetPriority(node, revision as u32 % 3),
            1..7 => Change::Add(node),
            _ => Change::Remove(node),
        };
        if !self.try_inject(rng, "change", || format!("{change:?}")) {
            return None;
        }
        let (id, server, copy) = (self.next_serial(), self.pick_server(rng)?, change.clone());
        let call = Call::new(async move |zk| apply(zk, copy, id, has_store).await);
        Some(Operation { change, id, revision, session: self.zoo.connect(server), call })
    }

    fn admin_request(&mut self, rng: &mut SimRng, session: SessionId, request: Request) -> Outcome {
        let unknown = Outcome::Unknown("connection lost".into());
        if self.ensemble.down || self.draw_fault(rng, "request-lost", 500) {
            return unknown;
        }
        if self.draw_fault(rng, "request-late", 1_000) {
            let longest = if rng.random_bool(0.7) { 10 * MILLI } else { SECOND };
            self.after(rng.random_range(1..longest), SimEvent::LateAdminRequest(session, request));
            return unknown;
        }
        let outcome = self.zoo.execute(session, &request);
        self.deliver_responses();
        if self.draw_fault(rng, "reply-lost", 1_000) {
            self.counts.one("admin: reply lost");
            return unknown;
        }
        outcome
    }

    pub fn late_admin_request(&mut self, session: SessionId, request: &Request) {
        if !self.healing {
            self.zoo.execute(session, request);
            self.deliver_responses();
        }
    }

    fn check_operation(&mut self, operation: &Operation, result: Result<bool, AdminError>) {
        let (Operation { change, id, revision, .. }, mirror) = (operation, &self.groups[0].mirror);
        let took_effect = mirror.configurations.since(*revision).any(|config| config.change_id == *id);
        match result {
            Ok(_) => {
                assert!(mirror.is_deleted || !matches!(change, Change::Delete(_)), "a deletion was lost");
                mirror.configurations.check_success(change, *id, *revision);
            }
            Err(AdminError::LastMember { .. } | AdminError::OnlyCopies { .. } | AdminError::NotAMember { .. }) => {
                assert!(!took_effect, "a rejected change took effect: {change:?}");
            }
            Err(AdminError::Conflict { .. } | AdminError::Refused { .. }) => self.counts.one("admin: gave up"),
            Err(AdminError::Deleted { .. } | AdminError::OtherGroup { .. }) if mirror.is_deleted => {}
            Err(error) => panic!("an administrator failed: {error}, in {change:?}"),
        }
    }

    /// Whether a node belongs to the group now.
    pub fn is_member(&self, node: u64) -> bool {
        let mirror = &self.groups[0].mirror;
        !mirror.is_deleted && mirror.configurations.current().members.contains(&node)
    }

    /// Ends a process if an administrator has given it a reason for this error. A supervisor restarts it.
    pub fn exit_if_excluded(&mut self, pid: Pid, error: &GroupError) -> bool {
        let (process, mirror) = (&self.processes[&pid], &self.groups[0].mirror);
        let was_excluded = mirror
            .configurations
            .since(process.first_revision)
            .any(|config| !config.members.contains(&process.place.node));
        let reason = match error {
            _ if self.mix.administration == Administration::Off => return false,
            GroupError::Removed { .. } if was_excluded => "stopped: removed",
            GroupError::NotAVoter { .. } if was_excluded || mirror.is_reused => "stopped: not a member",
            GroupError::Deleted { .. } if mirror.is_deleted => "stopped: deleted",
            _ => return false,
        };
        self.counts.one(reason);
        self.kill(pid, Termination::Exit);
        true
    }

    /// Completes a deletion, checks that every node stops, and restarts nodes 1 and 2 in the new group.
    pub fn move_to_new_group(&mut self) {
        self.reconfigure(Change::Delete(bootstrap::uuid(0))).expect("a deletion can be resumed");
        let until = self.now + 60 * SECOND;
        self.run(u64::MAX, until, |world| world.processes.is_empty());
        assert!(self.processes.is_empty(), "a node outlived its group: {}", self.describe());
        self.disks.clear();
        self.groups[0] = Group::new(0, self.mix, &self.zoo);
        for change in [Change::Add(1), Change::Add(2), Change::Remove(NEW_MEMBER)] {
            assert_eq!(self.reconfigure(change), Ok(true));
        }
        self.places().into_iter().for_each(|place| self.start_process(place));
    }
}
