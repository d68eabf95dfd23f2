//! Closes an embedded port that strangers can reach, unless the cluster is recorded as open. The node keeps running.

use std::convert::Infallible;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use bequest_recovery::admin;
use bequest_security::Cause;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::ClusterAccess;
use super::guard::{forbid, is_health_check, without_reason};
use crate::driver::requester::Requester;

const READ_INTERVAL: Duration = Duration::from_secs(1);
/// How long a request waits for the first read of the cluster's record.
const FIRST_READ_LIMIT: Duration = Duration::from_secs(2);

/// Whether a port's routes are served. It is `None` until the cluster's record has been read. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Gate(watch::Sender<Option<bool>>);

impl Gate {
    pub(crate) fn open() -> Self {
        Self(watch::Sender::new(Some(true)))
    }

    /// Closes the gate until [`follow`](Self::follow) has read the record.
    pub(crate) fn await_record(&self) {
        self.0.send_replace(None);
    }

    pub(crate) fn is_open(&self) -> bool {
        *self.0.borrow() == Some(true)
    }

    /// Keeps the gate in step with the cluster's record. While that cannot be read, the gate stays as it is.
    pub(crate) async fn follow(&self, zookeeper: &Requester) -> Infallible {
        loop {
            if let Ok(access) = admin::seen_access(zookeeper).await {
                let is_open = access != Some(ClusterAccess::Closed);
                let was_open = self.0.send_replace(Some(is_open));
                if !is_open && was_open != Some(false) {
                    tracing::warn!("serving only health checks on the client port: {}", refusal());
                }
            }
            sleep(READ_INTERVAL).await;
        }
    }

    /// Returns the response to a request, if that is refused.
    pub(crate) async fn refuse(&self, is_grpc: bool) -> Option<Response> {
        let mut state = self.0.subscribe();
        let is_known = timeout(FIRST_READ_LIMIT, state.wait_for(Option::is_some)).await.is_ok();
        if !is_known {
            return Some(super::guard::not_ready(is_grpc));
        }
        (!self.is_open()).then(|| forbid(&refusal(), is_grpc))
    }
}

fn refusal() -> bequest_security::Refusal {
    Cause::Unprotected.into()
}

/// Makes `routes` and their fallback answer 403 while the port's gate is closed. Health checks pass.
pub(crate) fn close_all_if_exposed(routes: Router) -> Router {
    routes.layer(from_fn(check))
}

/// As [`close_all_if_exposed`], but spares the fallback and the routes that are added later.
pub(crate) fn close_if_exposed(routes: Router) -> Router {
    routes.route_layer(from_fn(check))
}

/// The port adds its gate to a request unless it is open.
async fn check(request: Request, next: Next) -> Response {
    let Some(gate) = request.extensions().get::<Gate>().cloned() else { return next.run(request).await };
    if is_health_check(request.method(), request.uri().path()) {
        return without_reason(next.run(request).await).await;
    }
    match gate.refuse(false).await {
        Some(refusal) => refusal,
        None => next.run(request).await,
    }
}
