//! The routes that create, delete and serve queues.

use axum::extract::{Path, State};
use axum::{Json, Router, routing::put};
use bequest::admin::{GroupBuilder, Hosted};
use bequest::durable::DurableClient;
use bequest::http::{ClientSlot, HttpError};
use bequest::{Admin, Bytes, Limits};

use crate::queue::Queue;

/// The API label of every queue's group.
pub const API: &str = "queue";
const LIMITS: Limits = Limits { wal_bytes: 1 << 20, wal_segments: 1_000, state_bytes: 32 << 20 };

/// The queues of this node, once it is open.
pub type Queues = ClientSlot<Hosted<DurableClient<Queue>>>;

/// Returns the routes of `/queues/NAME`.
pub fn routes(admin: Admin, queues: Queues) -> Router {
    let changes = put(create).delete(delete).with_state(admin);
    Router::new().route("/queues/{name}", changes.get(count).post(write).with_state(queues))
}

/// Node 1 is at the preferred site, node 2 takes over, and node 3 keeps a distant copy.
async fn create(State(admin): State<Admin>, Path(name): Path<String>) -> Result<(), HttpError> {
    admin.create(GroupBuilder::new(name, &[1, 2, 3]).priority(1, 2).priority(3, 0).api(API).limits(LIMITS)).await?;
    Ok(())
}

async fn delete(State(admin): State<Admin>, Path(name): Path<String>) -> Result<(), HttpError> {
    let group = admin.group(&name).await?;
    if group.api.as_deref() != Some(API) {
        return Err(HttpError::new(axum::http::StatusCode::NOT_FOUND, "that group is no queue"));
    }
    admin.delete_group(&name, group.uuid).await?;
    Ok(())
}

async fn count(State(queues): State<Queues>, Path(name): Path<String>) -> Result<Json<(u64, u64)>, HttpError> {
    Ok(Json(queues.get()?.get(&name).await?.read(()).await?))
}

async fn write(State(queues): State<Queues>, Path(name): Path<String>, request: Bytes) -> Result<Bytes, HttpError> {
    Ok(queues.get()?.answer_producer(&name, request).await)
}
