//! State machines whose state is on disk, in an engine such as SQLite or RocksDB.
//!
//! Implement [`DurableStateMachine`] and call [`join`]. The library encodes commands, tracks the applied index, and
//! moves snapshots as files. `examples/rocksdb` and `examples/sqlite` in the repository are complete services.
//!
//! A plain [`StateMachine`](crate::StateMachine) gets the same file snapshots from [`Staging`].

pub use bequest_storage::SyncingWriter;

pub use crate::state_machine::durable::{CopyKind, CopyOpener, DurableStateMachine, adapter::Durable};
pub use crate::state_machine::files::{CopyJob, CouldNotCheck, Error, Received, Result, Staging};
pub use crate::state_machine::traits::FlushJob;

use crate::admin::Hosted;
use crate::state_machine::files::machine_error;
use crate::{JoinContext, JoinError, Node, TypedClient};

/// A handle for typed writes and reads of a [`DurableStateMachine`], on any node.
pub type DurableClient<M> = TypedClient<Durable<M>>;

/// Joins a group that has the [API label](crate::admin::GroupBuilder::api) `api`, with the state machine that `open`
/// returns.
///
/// `open` may block. It should keep the state in a file or subdirectory of [`JoinContext::dir`].
///
/// # Errors
/// As for [`Node::join_api`].
pub async fn join<M: DurableStateMachine>(
    node: &Node,
    name: &str,
    api: &str,
    open: impl FnOnce(&JoinContext) -> Result<M> + Send + 'static,
) -> std::result::Result<DurableClient<M>, JoinError> {
    let open = |context: &JoinContext| Ok(Durable::new(open(context).map_err(machine_error)?, context.dir()));
    Ok(TypedClient::unchecked(node.join_api(name, api, open).await?.client()))
}

/// Runs every group that has the API label `api` and this node as a member; see [`Node::host`]. `open` is as for
/// [`join`].
///
/// # Errors
/// As for [`Node::host`].
pub fn host<M: DurableStateMachine>(
    node: &Node,
    api: &str,
    open: impl Fn(&JoinContext) -> Result<M> + Send + Sync + 'static,
) -> std::result::Result<Hosted<DurableClient<M>>, JoinError> {
    let open = move |context: &JoinContext| Ok(Durable::new(open(context).map_err(machine_error)?, context.dir()));
    Ok(node.host(api, open)?.typed())
}
