//! One server's tree of znodes, and the effect of each operation on it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::SessionId;
use crate::zk::keeper::{Op, Reason, Refusal, Stat};

/// One znode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Znode {
    /// Its content.
    pub data: Bytes,
    /// Data version.
    pub version: i32,
    /// Transaction that created it.
    pub czxid: i64,
    /// Transaction that last changed its content.
    pub mzxid: i64,
    /// Names of its children.
    pub children: BTreeSet<String>,
    /// Number of times that a child was created or deleted.
    pub cversion: i32,
    /// Transaction that last created or deleted a child.
    pub pzxid: i64,
    /// The session that owns it, if it is ephemeral.
    pub owner: Option<SessionId>,
}

impl Znode {
    /// Returns the znode's metadata.
    pub fn stat(&self) -> Stat {
        Stat {
            czxid: self.czxid,
            mzxid: self.mzxid,
            version: self.version,
            data_length: i32::try_from(self.data.len()).unwrap_or(i32::MAX),
            num_children: i32::try_from(self.children.len()).unwrap_or(i32::MAX),
            cversion: self.cversion,
            pzxid: self.pzxid,
        }
    }

    fn count_change_of_children(&mut self, zxid: i64) {
        self.cversion = self.cversion.wrapping_add(1);
        self.pzxid = zxid;
    }
}

/// What an applied operation did to a znode, for the watches on it and on its parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Created,
    Changed,
    Deleted,
}

/// A change that may fire watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Touched {
    pub(super) path: String,
    pub(super) kind: Kind,
}

/// What an operation at `path` may change, for undoing it.
struct Before<'a> {
    path: &'a str,
    znode: Option<Znode>,
    /// The parent's `cversion` and `pzxid`.
    parent: Option<(i32, i64)>,
}

/// All znodes, by path. `/` is the chroot, which does not exist until it is created.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tree {
    nodes: BTreeMap<String, Znode>,
    denied: BTreeSet<String>,
    quota: Option<String>,
}

/// The parent of `path`. It is `None` for the chroot, whose parent is outside the model.
pub(super) fn parent(path: &str) -> Option<&str> {
    match path.rfind('/') {
        Some(0) if path.len() > 1 => Some("/"),
        Some(slash) if slash > 0 => Some(&path[..slash]),
        _ => None,
    }
}

fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

/// Whether ZooKeeper accepts `path`.
pub(super) fn valid(path: &str) -> bool {
    path == "/"
        || (path.starts_with('/')
            && path[1..].split('/').all(|part| !part.is_empty() && part != "." && part != "..")
            && !path.contains('\0'))
}

impl Tree {
    /// The znode at `path`, if it exists.
    pub fn get(&self, path: &str) -> Option<&Znode> {
        self.nodes.get(path)
    }

    /// All znodes in the order of their paths.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Znode)> {
        self.nodes.iter().map(|(path, znode)| (path.as_str(), znode))
    }

    /// All znodes whose path begins with `prefix`, in the order of their paths.
    pub fn below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a Znode)> {
        self.nodes
            .range(prefix.to_owned()..)
            .take_while(move |(path, _)| path.starts_with(prefix))
            .map(|(path, znode)| (path.as_str(), znode))
    }

    /// Whether an ACL denies everything at this znode.
    pub fn denied(&self, path: &str) -> bool {
        self.denied.contains(path)
    }

    pub(super) fn limit(&mut self, prefix: Option<&str>) {
        self.quota = prefix.map(str::to_owned);
    }

    fn exhausted(&self, path: &str) -> bool {
        self.quota.as_ref().is_some_and(|prefix| path.starts_with(prefix.as_str()))
    }

    pub(super) fn deny(&mut self, path: &str, denied: bool) {
        if denied {
            self.denied.insert(path.to_owned());
        } else {
            self.denied.remove(path);
        }
    }

    /// Overwrites a znode or deletes its subtree, as an operator would. It skips all checks and fires no watches.
    pub(super) fn force(&mut self, path: &str, data: Option<Bytes>, zxid: i64) {
        match (self.nodes.get_mut(path), data) {
            (Some(znode), Some(data)) => {
                znode.data = data;
                znode.version += 1;
                znode.mzxid = zxid;
            }
            (None, Some(data)) => self.insert(path, data, None, zxid),
            (_, None) => {
                let below = format!("{}/", path.trim_end_matches('/'));
                self.nodes.retain(|other, _| !other.starts_with(&below));
                self.remove(path, zxid);
            }
        }
    }

    /// Applies all operations, or applies none and returns the first refusal.
    ///
    /// Each operation is validated against the tree that the earlier ones have produced. The checks have the same order
    /// as in the server's request processor: parent, ACL, existence, version, children.
    pub(super) fn apply(&mut self, session: SessionId, ops: &[Op], zxid: i64) -> Result<Vec<Touched>, Refusal> {
        let mut undo = Vec::new();
        let mut touched = Vec::new();
        for (index, op) in ops.iter().enumerate() {
            if let Err(reason) = self.validate(op) {
                for before in undo.into_iter().rev() {
                    self.revert(before);
                }
                return Err(Refusal { op: index, reason });
            }
            undo.push(self.before(op.path()));
            touched.extend(self.apply_op(session, op, zxid));
        }
        Ok(touched)
    }

    /// Applies a committed transaction. It is not validated again, because the ACLs may have changed since.
    pub(super) fn replay(&mut self, session: SessionId, ops: &[Op], zxid: i64) -> Vec<Touched> {
        ops.iter().filter_map(|op| self.apply_op(session, op, zxid)).collect()
    }

    /// Deletes a session's ephemeral znodes.
    pub(super) fn close(&mut self, session: SessionId, zxid: i64) -> Vec<Touched> {
        let paths: Vec<String> =
            self.nodes.iter().filter(|(_, znode)| znode.owner == Some(session)).map(|(path, _)| path.clone()).collect();
        paths.into_iter().map(|path| self.remove(&path, zxid)).collect()
    }

    fn validate(&self, op: &Op) -> Result<(), Reason> {
        let path = op.path();
        if !valid(path) {
            return Err(Reason::BadArguments);
        }
        match op {
            Op::Check { version, .. } => {
                let znode = self.nodes.get(path).ok_or(Reason::NoNode)?;
                self.allowed(path)?;
                same_version(znode, Some(*version))
            }
            Op::Create { .. } => {
                if let Some(parent) = parent(path) {
                    let znode = self.nodes.get(parent).ok_or(Reason::NoNode)?;
                    self.allowed(parent)?;
                    if self.nodes.contains_key(path) {
                        return Err(Reason::NodeExists);
                    }
                    if znode.owner.is_some() {
                        return Err(Reason::NoChildrenForEphemerals);
                    }
                }
                if self.nodes.contains_key(path) {
                    return Err(Reason::NodeExists);
                }
                if self.exhausted(path) {
                    return Err(Reason::QuotaExceeded);
                }
                Ok(())
            }
            // The client refuses a `Set` at any version.
            Op::Set { version: -1, .. } => Err(Reason::BadArguments),
            Op::Set { version, .. } => {
                let znode = self.nodes.get(path).ok_or(Reason::NoNode)?;
                self.allowed(path)?;
                same_version(znode, Some(*version))
            }
            Op::Overwrite { .. } => {
                self.nodes.get(path).ok_or(Reason::NoNode)?;
                self.allowed(path)
            }
            Op::Delete { version, .. } => {
                if let Some(parent) = parent(path) {
                    if !self.nodes.contains_key(parent) {
                        return Err(Reason::NoNode);
                    }
                    self.allowed(parent)?;
                }
                let znode = self.nodes.get(path).ok_or(Reason::NoNode)?;
                same_version(znode, *version)?;
                if znode.children.is_empty() { Ok(()) } else { Err(Reason::NotEmpty) }
            }
        }
    }

    fn allowed(&self, path: &str) -> Result<(), Reason> {
        if self.denied(path) { Err(Reason::NoAuth) } else { Ok(()) }
    }

    fn apply_op(&mut self, session: SessionId, op: &Op, zxid: i64) -> Option<Touched> {
        match op {
            Op::Check { .. } => None,
            Op::Create { path, data, ephemeral } => {
                self.insert(path, data.clone(), ephemeral.then_some(session), zxid);
                Some(Touched { path: path.clone(), kind: Kind::Created })
            }
            Op::Set { path, data, .. } | Op::Overwrite { path, data } => {
                let znode = self.nodes.get_mut(path)?;
                znode.data = data.clone();
                znode.version = znode.version.wrapping_add(1);
                znode.mzxid = zxid;
                Some(Touched { path: path.clone(), kind: Kind::Changed })
            }
            Op::Delete { path, .. } => Some(self.remove(path, zxid)),
        }
    }

    fn before<'a>(&self, path: &'a str) -> Before<'a> {
        let parent = parent(path).and_then(|parent| self.nodes.get(parent));
        let parent = parent.map(|parent| (parent.cversion, parent.pzxid));
        Before { path, znode: self.nodes.get(path).cloned(), parent }
    }

    fn revert(&mut self, Before { path, znode, parent }: Before<'_>) {
        if let (Some(changed), Some((cversion, pzxid))) = (self.parent_mut(path), parent) {
            changed.cversion = cversion;
            changed.pzxid = pzxid;
            if znode.is_some() {
                changed.children.insert(name(path).to_owned());
            } else {
                changed.children.remove(name(path));
            }
        }
        match znode {
            Some(znode) => self.nodes.insert(path.to_owned(), znode),
            None => self.nodes.remove(path),
        };
    }

    fn parent_mut(&mut self, path: &str) -> Option<&mut Znode> {
        self.nodes.get_mut(parent(path)?)
    }

    fn insert(&mut self, path: &str, data: Bytes, owner: Option<SessionId>, zxid: i64) {
        let children = BTreeSet::new();
        let znode = Znode { data, version: 0, czxid: zxid, mzxid: zxid, children, cversion: 0, pzxid: zxid, owner };
        self.nodes.insert(path.to_owned(), znode);
        if let Some(parent) = self.parent_mut(path) {
            parent.children.insert(name(path).to_owned());
            parent.count_change_of_children(zxid);
        }
    }

    fn remove(&mut self, path: &str, zxid: i64) -> Touched {
        self.nodes.remove(path);
        if let Some(parent) = self.parent_mut(path)
            && parent.children.remove(name(path))
        {
            parent.count_change_of_children(zxid);
        }
        Touched { path: path.to_owned(), kind: Kind::Deleted }
    }
}

fn same_version(znode: &Znode, version: Option<i32>) -> Result<(), Reason> {
    match version {
        // The server treats -1 as any version, even in a check.
        None | Some(-1) => Ok(()),
        Some(version) if version == znode.version => Ok(()),
        Some(_) => Err(Reason::BadVersion),
    }
}
