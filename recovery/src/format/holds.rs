//! The version holds that a cluster gives to its new groups.

use super::record::Cluster;

/// The key of the hold for all groups. No API label is empty.
const ALL: &str = "";
/// The value by which a label is exempt from the hold for all groups.
const RELEASED: u32 = 0;

impl Cluster {
    /// Returns the hold with which a new group of this API label begins.
    pub fn version_hold(&self, api: Option<&str>) -> Option<u32> {
        let own = api.and_then(|api| self.version_holds.get(api));
        own.or(self.version_holds.get(ALL)).copied().filter(|hold| *hold != RELEASED)
    }

    /// Sets or ends the hold of one label. Without a label, it replaces all holds.
    pub(crate) fn set_version_hold(&mut self, api: Option<&str>, hold: Option<u32>) {
        if api.is_none() {
            self.version_holds.clear();
        }
        let key = api.unwrap_or(ALL);
        self.version_holds.remove(key);
        if self.version_hold(api) != hold {
            self.version_holds.insert(key.to_owned(), hold.unwrap_or(RELEASED));
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::format::access::ClusterAccess;
    use crate::format::record::{self, Uuid};

    #[test]
    fn the_last_order_that_covers_a_label_decides() {
        let mut cluster = Cluster::default();
        for (api, hold, expected, entries) in [
            (Some("a"), Some(2), [Some(2), None, None], 1),
            (None, Some(1), [Some(1); 3], 1),
            (Some("a"), None, [None, Some(1), Some(1)], 2),
            (Some("b"), Some(3), [None, Some(3), Some(1)], 3),
            (Some("a"), Some(1), [Some(1), Some(3), Some(1)], 2),
            (None, None, [None; 3], 0),
            (Some("a"), None, [None; 3], 0),
        ] {
            cluster.set_version_hold(api, hold);
            assert_eq!([Some("a"), Some("b"), None].map(|api| cluster.version_hold(api)), expected, "{api:?} {hold:?}");
            assert_eq!(cluster.version_holds.len(), entries, "{api:?} {hold:?}");
        }
    }

    #[test]
    fn stored_holds_open() {
        let stored = Bytes::from_static(include_bytes!("fixtures/cluster-1-holds.bin"));
        let mut expected = Cluster::new(Uuid([7; 16]), ClusterAccess::Closed);
        expected.set_version_hold(None, Some(1));
        expected.set_version_hold(Some("queue"), Some(2));
        assert_eq!(record::open(&stored, None), Ok(expected));
    }
}
