//! The modes of what a node writes, under the usual umask.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::support::TestResult;
use crate::support::processes::{ProcessCluster, SMALL};
use crate::support::wait::{eventually, require};
use crate::support::zookeeper::ZooKeeper;

fn mode(path: &Path) -> u32 {
    path.metadata().expect("it exists").permissions().mode() & 0o777
}

/// Returns the directories and files below `dir`.
fn below(dir: &Path) -> Vec<PathBuf> {
    let children = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    children.flat_map(|child| below(&child).into_iter().chain([child])).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn data_and_objects_are_private_unless_the_store_s_directory_is_shared() -> TestResult {
    // The mode of the store's directory, and those of the directories and the objects in it.
    for (root, expected) in [(0o755, [0o700, 0o600]), (0o750, [0o750, 0o640]), (0o775, [0o770, 0o640])] {
        let mut cluster = ProcessCluster::new(ZooKeeper::shared().await);
        let store = cluster.dir().join("store");
        for (dir, mode) in [(&store, root), (&cluster.nodes[1].data_dir, 0o755)] {
            fs::create_dir(dir)?;
            fs::set_permissions(dir, Permissions::from_mode(mode))?;
        }
        for node in &mut cluster.nodes {
            node.prefix = ["sh", "-c", r#"umask 022; exec "$@""#, "sh"].map(str::to_owned).into();
        }
        cluster.init(&[SMALL, &["--snapshot-store", &format!("file://{}", store.display())]].concat()).await;
        cluster.start_nodes().await;
        cluster.write(10, 100_000).await;
        // A file is staged under another name before it is shared.
        let is_object = |path: &PathBuf| path.is_file() && path.file_name().is_some_and(|name| name == "0");
        let objects = || below(&store).into_iter().filter(is_object).collect::<Vec<_>>();
        eventually("an object", async || require(objects(), |all| !all.is_empty())).await;
        cluster.kill_at_once().await;
        for object in objects() {
            assert_eq!([mode(object.parent().ok_or("no parent")?), mode(&object)], expected, "{}", object.display());
        }
        for node in &cluster.nodes {
            assert_eq!([mode(&node.data_dir), mode(&node.data_dir.join("rocksdb"))], [0o700; 2]);
        }
    }
    Ok(())
}
