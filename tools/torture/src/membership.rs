//! Faults that change the group's members, through the command line.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::world::World;

/// A member that is never started.
pub(crate) const ABSENT_NODE: u64 = 1_000_000;
/// Covers ZooKeeper's recovery from the preceding fault.
const TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The exit code of `bequest leader` when no node leads.
const NO_LEADER: i32 = 3;

pub(crate) async fn add(world: &mut World, id: u64) -> Result<()> {
    run(world, &["member", "add", &id.to_string()]).await.map(drop)
}

pub(crate) async fn remove(world: &mut World, id: u64) -> Result<()> {
    run(world, &["member", "remove", &id.to_string()]).await.map(drop)
}

/// Removes a running node, which exits when it finds out.
pub(crate) async fn evict(world: &mut World, node: usize) -> Result<()> {
    world.nodes[node].expect_exit();
    remove(world, world.nodes[node].id()).await
}

/// Checks that an evicted node does not lead, and kills it if it still runs.
pub(crate) async fn finish_eviction(world: &mut World, node: usize) -> Result<()> {
    let id = world.nodes[node].id();
    let leader = run(world, &["leader"]).await?;
    if leader.lines().any(|line| line.starts_with(&format!("node={id} "))) {
        world.fail(format!("a removed node leads: {leader}"));
    }
    world.nodes[node].kill().await
}

/// Adds a stopped node to the group and starts it.
pub(crate) async fn admit(world: &mut World, node: usize) -> Result<()> {
    add(world, world.nodes[node].id()).await?;
    world.nodes[node].start()
}

/// Repeats an idempotent command until it succeeds, and returns its output.
async fn run(world: &mut World, arguments: &[&str]) -> Result<String> {
    let began = Instant::now();
    loop {
        let (status, output) = world.admin_command(arguments).run(TIMEOUT).await?;
        if matches!(status.code(), Some(0 | NO_LEADER)) {
            return Ok(output);
        }
        let failure = format!("`bequest {}` failed with {status}: {}", arguments.join(" "), output.trim());
        anyhow::ensure!(status.code() == Some(1) && began.elapsed() < TIMEOUT, failure);
        world.note(failure);
        world.supervise()?;
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
