//! Faults of the model: an operator's changes, lost data, ACLs and quotas.

use bytes::Bytes;

use super::{Change, Server, Session, SessionId, Tree, ZooModel};
use crate::zk::keeper::{Op, Outcome, Reason, Refusal, Request};

/// A copy of the ensemble's state, for a later rollback.
#[derive(Clone, Debug)]
pub struct Backup {
    tree: Tree,
    zxid: i64,
}

impl ZooModel {
    /// Denies or restores all permissions on one znode.
    pub fn deny(&mut self, path: &str, denied: bool) {
        for tree in self.servers.iter_mut().map(|server| &mut server.tree).chain([&mut self.head]) {
            tree.deny(path, denied);
        }
    }

    /// Exhausts an enforced quota, so that no path that begins with `prefix` can be created. `None` lifts the quota.
    pub fn exhaust_quota(&mut self, prefix: Option<&str>) {
        for tree in self.servers.iter_mut().map(|server| &mut server.tree).chain([&mut self.head]) {
            tree.limit(prefix);
        }
    }

    /// Refuses the oldest request of a session's connection, as if a quota were briefly exhausted at its first create
    /// or set. A request without such an operation is left alone.
    pub fn refuse(&mut self, id: SessionId) {
        let Some(server) = self.attached(id) else { return };
        let Some((request_id, Request::Multi(ops))) = self.session(id).pipe.front() else { return };
        let grows = |op: &Op| matches!(op, Op::Create { .. } | Op::Set { .. } | Op::Overwrite { .. });
        let Some(op) = ops.iter().position(grows) else { return };
        let request_id = *request_id;
        let refusal = Refusal { op, reason: Reason::QuotaExceeded };
        self.commit(id, Change::Refused(refusal));
        self.catch_up(server);
        self.session(id).pipe.pop_front();
        self.answer(id, server, request_id, Outcome::Refused(refusal));
    }

    /// Acts as an operator: overwrites a znode, or deletes its whole subtree if `data` is `None`. The deleted paths may
    /// be used again.
    pub fn tamper(&mut self, path: &str, data: Option<Bytes>) {
        if let (Some(paths), None) = (&mut self.paths, &data) {
            paths.forget_deletions(path);
        }
        self.zxid += 1;
        for server in 0..self.servers.len() {
            self.catch_up(server);
        }
        let zxid = self.zxid;
        let trees = self.servers.iter_mut().map(|server| &mut server.tree);
        for tree in trees.chain([&mut self.head]) {
            tree.force(path, data.clone(), zxid);
        }
    }

    /// Copies the ensemble's current state.
    pub fn backup(&self) -> Backup {
        Backup { tree: self.head.clone(), zxid: self.zxid }
    }

    /// Starts a new zxid epoch, as after a leader election or a rollover of the zxid counter. Sessions survive.
    pub fn begin_epoch(&mut self) {
        self.zxid = next_epoch(self.zxid);
    }

    /// Rolls the ensemble back to `backup`. Every session ends, without a transaction that closes it.
    pub fn roll_back(&mut self, backup: &Backup) {
        self.generation += 1;
        self.head = backup.tree.clone();
        // A restarted ensemble begins a new epoch.
        self.zxid = next_epoch(backup.zxid);
        self.log.clear();
        if let Some(paths) = &mut self.paths {
            paths.forget_deletions("/");
        }
        self.sockets.clear();
        for server in &mut self.servers {
            *server = Server { tree: self.head.clone(), applied: 0 };
        }
        for session in self.sessions.values_mut() {
            *session = Session { closed: true, ..Session::default() };
        }
    }

    /// Gives one server the data of `backup`, as if it had lost the later transactions without noticing.
    pub fn replace_data(&mut self, server: usize, backup: &Backup) {
        self.catch_up(server);
        self.servers[server].tree = backup.tree.clone();
    }

    /// Deletes all of the ensemble's data.
    pub fn wipe(&mut self) {
        self.roll_back(&Backup { tree: Tree::default(), zxid: 0 });
    }
}

/// The upper 32 bits of a zxid are its epoch, and the lower 32 bits count the transactions in that epoch.
fn next_epoch(zxid: i64) -> i64 {
    ((zxid >> 32) + 1) << 32
}
