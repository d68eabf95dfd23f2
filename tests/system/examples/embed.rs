//! Runs `examples/embed.rs`.

use std::process::Command;

use bequest_harness::free_port;

use crate::support::TestResult;
use crate::support::program::example_path;
use crate::support::zookeeper::ZooKeeper;

#[tokio::test(flavor = "multi_thread")]
async fn the_first_example_counts_across_lives_of_its_only_node() -> TestResult {
    let (zookeeper, scratch, example) = (ZooKeeper::shared().await, tempfile::tempdir()?, example_path("embed"));
    let address = format!("{}/new/path", zookeeper.url());
    assert!(Command::new(&example).arg(&address).status()?.success(), "the group is created");
    let run = |life: u32| {
        let listen = format!("127.0.0.1:{}", free_port([127, 0, 0, 1].into())?);
        // In its third life with an empty disk.
        let dir = scratch.path().join(if life < 3 { "data" } else { "other" });
        let output = Command::new(&example).args([&address, &listen]).arg(dir).output()?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.success() {
            Ok(text)
        } else {
            Err::<_, Box<dyn std::error::Error>>(format!("life {life}: {} {text} {errors}", output.status).into())
        }
    };
    for life in 1..=3 {
        let sum = life * 5;
        assert_eq!(run(life)?, format!("sum: {sum}\nread: {sum}\n"));
    }
    Ok(())
}
