//! Tells the nodes which group an administrator has created or changed, so that they need not list all groups.
//!
//! The transaction that makes the change also writes the group's name into the znode [`GROUPS`], whose version thus
//! counts the changes. It is a hint without a checksum: a reader that has missed a version, or cannot use the name, lists
//! the groups instead. Only groups with an API label can be hosted, so only those are announced.

use bytes::Bytes;

use crate::format::path::{GROUPS, valid_group_name};
use crate::zk::keeper::{Op, Stat};

/// Returns the operation that announces a change of a group with this API label. It checks no version, so that
/// concurrent changes of different groups do not conflict.
pub(crate) fn announce(name: &str, api: Option<&str>) -> Option<Op> {
    let data = Bytes::copy_from_slice(name.as_bytes());
    api.is_some().then(|| Op::Overwrite { path: GROUPS.to_owned(), data })
}

/// What has changed between two reads of [`GROUPS`].
#[derive(Debug, PartialEq, Eq)]
pub enum News {
    /// No group.
    None,
    /// Only the group of this name.
    Group(String),
    /// Any group may have.
    Unknown,
}

impl News {
    /// Compares the znode's content and metadata with the metadata of the `previous` read.
    pub fn since(previous: Option<Stat>, data: &[u8], stat: Stat) -> Self {
        let Some(previous) = previous.filter(|previous| previous.czxid == stat.czxid) else { return Self::Unknown };
        // Release 0.1.8 announces nothing, but the groups that it creates show in the child version.
        let created = stat.cversion.wrapping_sub(previous.cversion);
        let is_explained = created == 0 || (created == 1 && stat.pzxid == stat.mzxid);
        let name = str::from_utf8(data).ok().filter(|name| valid_group_name(name));
        match (stat.version.wrapping_sub(previous.version), name) {
            _ if !is_explained => Self::Unknown,
            (0, _) if stat.mzxid == previous.mzxid => Self::None,
            (1, Some(name)) => Self::Group(name.to_owned()),
            _ => Self::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_announced_change_spares_the_listing() {
        let before = Stat { czxid: 1, version: 7, mzxid: 70, cversion: 4, pzxid: 40, ..Stat::default() };
        let changed = Stat { version: 8, mzxid: 80, ..before };
        let group = || News::Group("q".to_owned());
        for (data, stat, expected) in [
            (&b"q"[..], before, News::None),
            (b"q", changed, group()),
            (b"q", Stat { cversion: 5, pzxid: 80, ..changed }, group()),
            (b"q", Stat { cversion: 5, pzxid: 75, ..changed }, News::Unknown),
            (b"q", Stat { cversion: 6, pzxid: 80, ..changed }, News::Unknown),
            (b"q", Stat { cversion: 5, pzxid: 75, ..before }, News::Unknown),
            (b"q", Stat { version: 9, ..changed }, News::Unknown),
            (b"q", Stat { version: 6, ..changed }, News::Unknown),
            (b"q", Stat { mzxid: 80, ..before }, News::Unknown),
            (b"q", Stat { czxid: 2, ..before }, News::Unknown),
            (b"../q", changed, News::Unknown),
            (b"\xff", changed, News::Unknown),
            (b"", changed, News::Unknown),
        ] {
            assert_eq!(News::since(Some(before), data, stat), expected, "{data:?} {stat:?}");
        }
        assert_eq!(News::since(None, b"q", before), News::Unknown);
    }
}
