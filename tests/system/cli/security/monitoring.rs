//! `bequest drill` on nodes that require TLS and a token.

use super::world::{status, World, READER, WRITER};
use crate::cli::command::{check, command};

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_needs_write_access() {
    let mut world = World::new().await;
    world.secure_nodes();
    let leader = world.start(&[]).await;
    let leader = &world.cluster.nodes[leader];
    let drill = || command(&leader.zk, "drill").arg("--cacert").arg(world.ca.ca());
    let term = status(leader).await.term;
    let with_token = |token| drill().arg("--token-file").arg(world.file("token", token));
    check(drill(), 1, "401 Unauthorized").await;
    check(with_token(READER), 1, "403 Forbidden").await;
    assert_eq!(status(leader).await.term, term);
    check(with_token(WRITER), 0, &format!("node {} leads again", leader.id)).await;
}
