//! The test that `bequest-setup` runs on a release of ZooKeeper, with launchers and jars that it must refuse.

use std::fs;

use bequest_harness::{Installation, Process};

use crate::sizing::SLOW_TIMEOUT;
use crate::support::TestResult;

const CHECK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/setup/CheckLauncher.java");
const LAUNCHER: &str = include_str!("../../../deploy/FastFailover.java");
/// Copies a class of ZooKeeper to `patched`, with another last letter in a name or a string.
const PATCH: &str = r#"import java.nio.file.*;
    class Patch { public static void main(String[] arguments) throws Exception {
        String name = "org/apache/zookeeper/" + arguments[0] + ".class", old = arguments[1];
        String code = new String(ClassLoader.getSystemResourceAsStream(name).readAllBytes(), "ISO-8859-1");
        Path copy = Path.of("patched", name);
        Files.createDirectories(copy.getParent());
        Files.write(copy, code.replace(old, old.replaceFirst(".$", "_")).getBytes("ISO-8859-1"));
    } }"#;

/// Returns whether the check has passed, and its output. `patch` is empty, or a class and the text to change in it.
async fn check(launcher: Option<&str>, paces: bool, patch: &[&str]) -> TestResult<(bool, String)> {
    let (dir, installation) = (tempfile::tempdir()?, Installation::find(None)?);
    let class_path = format!("../patched:{}", installation.class_path().display());
    let java = Process::builder(installation.java()).args(["-XX:TieredStopAtLevel=1", "-cp", &class_path]);
    if !patch.is_empty() {
        fs::write(dir.path().join("Patch.java"), PATCH)?;
        let (status, output) = java.clone().dir(dir.path()).arg("Patch.java").args(patch).run(SLOW_TIMEOUT).await?;
        assert!(status.success(), "{output}");
    }
    fs::write(dir.path().join("Own.java"), launcher.unwrap_or_default())?;
    fs::create_dir(dir.path().join("check"))?;
    let source = if launcher.is_some() { "../Own.java" } else { "none" };
    let java = java.dir(dir.path().join("check")).args([CHECK, source, &paces.to_string()]);
    let (status, output) = java.run(SLOW_TIMEOUT).await?;
    Ok((status.success(), output))
}

fn edited(old: &str, new: &str) -> String {
    assert!(LAUNCHER.contains(old), "the launcher lacks {old}");
    LAUNCHER.replace(old, new)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_shipped_launcher_passes_with_a_paced_snapshot() -> TestResult {
    let (has_passed, output) = check(Some(LAUNCHER), true, &[]).await?;
    assert!(has_passed && output.contains("has loaded a paced snapshot whole"), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_that_has_changed_what_the_launcher_uses_fails() -> TestResult {
    for (patch, message) in [
        (["server/DataTree", "serializeNodeData"], "the launcher does not compile"),
        (["server/quorum/Learner", "leaderIs"], "cannot use the private field Learner.leaderIs"),
        (["server/quorum/FastLeaderElection$Notification", "sid"], "cannot use the private field Notification.sid"),
    ] {
        let (has_passed, output) = check(Some(LAUNCHER), true, &patch).await?;
        assert!(!has_passed && output.contains(message), "{patch:?}: {output}");
    }
    let (has_passed, output) = check(None, true, &["server/DataTree", "serializeNodeData"]).await?;
    assert!(has_passed && output.contains("an unpaced snapshot"), "the remedy: {output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_whose_snapshots_are_not_paced_passes_with_a_warning() -> TestResult {
    let patch = ["server/SyncRequestProcessor", "Snapshot Thread"];
    let (has_passed, output) = check(Some(LAUNCHER), true, &patch).await?;
    assert!(has_passed && output.contains("warning: the launcher does not pace"), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_lacks_data_fails_unless_pacing_is_off() -> TestResult {
    let write = "super.serializeNodeData(archive, path, node);";
    let skips_a_znode = edited(write, &format!("if (!path.equals(\"/7/7/7\")) {{ {write} }}"));
    let cuts_short =
        edited(write, &format!("if (path.equals(\"/7/7\")) {{ archive.writeString(\"/\", \"\"); }} {write}"));
    let end = "wasAbandoned = false;\n            }";
    let ends_an_abandoned_file =
        edited(end, &format!("{end} catch (CancellationException error) {{ archive.writeString(\"/\", \"\"); }}"));
    for launcher in [&skips_a_znode, &cuts_short, &ends_an_abandoned_file] {
        let (has_passed, output) = check(Some(launcher), true, &[]).await?;
        assert!(!has_passed && output.contains("plain ZooKeeper does not load a snapshot whole"), "{output}");
    }
    let (has_passed, output) = check(Some(&skips_a_znode), false, &[]).await?;
    assert!(has_passed && !output.contains("warning: the launcher"), "{output}");
    Ok(())
}
