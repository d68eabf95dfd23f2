//! One-shot watches of one session, as its server keeps them.

use std::collections::BTreeSet;

use super::tree::{Kind, Touched, parent};

/// The watched paths, by kind of watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Watches {
    // Set by a get or an exists request, whether or not the znode exists. The server keeps one list for both.
    data: BTreeSet<String>,
    children: BTreeSet<String>,
}

impl Watches {
    pub(super) fn watch_data(&mut self, path: &str) {
        self.data.insert(path.to_owned());
    }

    pub(super) fn watch_children(&mut self, path: &str) {
        self.children.insert(path.to_owned());
    }

    /// Removes the watches that a change fires, and returns their paths, each at most once.
    pub(super) fn fire(&mut self, touched: &Touched) -> Vec<String> {
        let mut fired = Vec::new();
        let had_data_watch = self.data.remove(&touched.path);
        let had_children_watch =
            if touched.kind == Kind::Deleted { self.children.remove(&touched.path) } else { false };
        if had_data_watch || had_children_watch {
            fired.push(touched.path.clone());
        }
        if touched.kind != Kind::Changed
            && let Some(parent) = parent(&touched.path)
        {
            let was_watched = self.children.remove(parent);
            if was_watched {
                fired.push(parent.to_owned());
            }
        }
        fired
    }

    /// Removes all watches, and returns their paths.
    pub(super) fn drain(&mut self) -> BTreeSet<String> {
        let mut paths = std::mem::take(&mut self.data);
        paths.append(&mut self.children);
        paths
    }
}
