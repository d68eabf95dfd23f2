//! `bequest entries`, and `bequest restore --to-index`.

use std::path::Path;

use bequest::backup::BackupJob;
use bequest::testkit::Cluster;
use bequest::{Typed, TypedStateMachine};
use bequest_harness::{Process, ProcessBuilder};
use serde_json::Value;

use super::start_node;
use crate::support::http::put;
use crate::support::processes::ProcessCluster;
use crate::support::program::{BEQUEST, check};

#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct Stamped;

impl TypedStateMachine for Stamped {
    type Command = String;
    type Answer = ();
    type Query = ();
    type QueryAnswer = ();

    fn apply(&mut self, _: String) {}

    fn query(&self, (): ()) {}

    fn uses_stamps(&self) -> bool {
        true
    }
}

fn shell(dir: &Path, script: &str) -> ProcessBuilder {
    let bash = Process::builder("bash").args(["-e", "-o", "pipefail", "-c", script]).dir(dir);
    bash.env("B", BEQUEST).env("BEQUEST_LOG", "error")
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_are_listed_as_inert_text_and_a_large_command_is_reassembled() -> Result<(), Box<dyn std::error::Error>>
{
    let (cluster, dir) = (Cluster::builder(|_, _| Typed::new(Stamped)).start().await?, tempfile::tempdir()?);
    let (client, dir) = (cluster.typed_client(1)?, dir.path());
    let small = client.propose("\x1b]0;title\x07\n\u{9b}\u{202e}".into()).await?.index;
    let large = client.propose("x".repeat(600_000)).await?.index;
    let last = BackupJob::new(cluster.group_name(), dir.join("file")).run(&cluster.admin()).await?.index;

    let listing = check(shell(dir, "$B entries --input - <file"), 0, "kind=no_op").await;
    assert!(listing.contains(r#" preview="\u{1b}]0;title\u{7}\n\u{9b}\u{202e}""#), "{listing}");
    assert!(listing.bytes().all(|byte| byte == b'\n' || byte == b' ' || byte.is_ascii_graphic()), "{listing}");
    assert!(listing.contains("xxx...\n") && listing.lines().count() as u64 == last, "{listing}");

    let (first_part, beyond) = (large - 2, last + 1);
    let json =
        check(shell(dir, &format!("$B entries --input file --from {first_part} --to {large} --json")), 0, "").await;
    let json: Value = serde_json::from_str(&json)?;
    let (entries, command) = (json["entries"].as_array().ok_or("no entries")?, &json["entries"][2]);
    assert_eq!(Vec::from_iter(entries.iter().map(|entry| &entry["kind"])), ["part", "part", "command"]);
    assert!(
        json["restorable"] == format!("0-{last}") && command["index"].as_str() == Some(&large.to_string()),
        "{json}"
    );
    assert!(humantime::parse_rfc3339(command["time"].as_str().ok_or("no time")?).is_ok(), "{json}");

    for (options, code, output) in [
        (format!("--index {first_part} --raw >raw; tr -cd x <raw | wc -c"), 0, "600000"),
        (format!("--index {large} | head -c 60"), 0, "kind=command parts=3"),
        (format!("--from {beyond} --json"), 0, r#""entries":[]}"#),
        (format!("--index {small} --raw >/dev/full"), 1, "No space left"),
        (format!("--index {beyond}"), 1, &format!("index={beyond} available=1-{last};")),
        ("--index 1 --raw".into(), 1, "no complete command"),
        ("--from 3 --to 2".into(), 1, "from=3 to=2"),
        ("--raw".into(), 2, "--index"),
    ] {
        check(shell(dir, &format!("$B entries --input file {options}")), code, output).await;
    }
    assert!(std::fs::read(dir.join("raw"))? == Typed::<Stamped>::encode_command(&"x".repeat(600_000))?);
    check(shell(dir, "head -c -1 file | $B entries --input -"), 1, "truncated").await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_piped_backup_is_restored_up_to_an_index() {
    let (source, dir) = (ProcessCluster::single(&[]).await, tempfile::tempdir().expect("a directory"));
    let kept = put(source.http(), "/kv/kept", b"").await;
    put(source.http(), "/kv/late", b"").await;
    let last = put(source.http(), "/kv/last", b"").await;
    let (zk, next, beyond) = (&source.zk, kept + 1, last + 1);
    let restore = |index| format!("cat file | $B restore --zk {zk}-new --epoch 1 --input - --to-index {index}");
    let dropped = format!("to_index={kept} dropped_indexes={next}-{last} dropped_entries=2 dropped_commands=2");
    for (script, code, output) in [
        (format!("$B backup --zk {zk} --output file"), 0, "backed up"),
        (restore(beyond), 1, &format!("index={beyond} available=0-{last}; the backup ends before it")),
        (restore(kept), 0, &dropped),
        (restore(kept), 0, &format!("COMMANDS WERE DROPPED: 2, from index {next} on")),
        (restore(kept) + " --json", 0, r#""dropped_commands":2"#),
        (restore(next), 1, "never overwritten"),
    ] {
        check(shell(dir.path(), &script), code, output).await;
    }
    assert_eq!(start_node(&format!("{zk}-new"), dir.path().join("node")).await.keys().await, ["kept"]);
}
