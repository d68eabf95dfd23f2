//! What the members of a new group support.

use super::error::AdminError;
use super::transport::Transport;
use super::view::registration;

/// Returns whether a new group of these members may be compressed: none of them was last started with an older release.
///
/// Safety does not depend on the answer, because an older release stops when it reads the ballot. A registration that
/// cannot be read may be an older release's.
///
/// # Errors
/// If ZooKeeper does not answer.
pub async fn members_read_compressed(zk: &impl Transport, members: &[u64]) -> Result<bool, AdminError> {
    for node in members {
        match registration(zk, *node).await {
            Ok(None) => {}
            Ok(Some((found, _))) if !found.has_started() || found.reads_compressed => {}
            Err(error @ AdminError::NoAnswer { .. }) => return Err(error),
            Ok(Some(_)) | Err(_) => return Ok(false),
        }
    }
    Ok(true)
}
