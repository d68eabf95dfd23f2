//! Parts for a service's own axum 0.8 routes: a response for each error, a client that arrives after the routes, and a
//! server for a port of their own.
//!
//! ```no_run
//! use axum::{extract::State, routing::post, Router};
//! use bequest::config::HttpPort;
//! use bequest::http::{ClientSlot, HttpError};
//! use bequest::{Bytes, Client, NodeBuilder, StateMachine};
//!
//! async fn write(State(slot): State<ClientSlot<Client>>, command: Bytes) -> Result<Bytes, HttpError> {
//!     Ok(slot.get()?.propose(command).await?.answer)
//! }
//!
//! # async fn example(builder: NodeBuilder, machine: impl StateMachine) -> Result<(), Box<dyn std::error::Error>> {
//! let slot = ClientSlot::new();
//! let own = Router::new().route("/write", post(write)).with_state(slot.clone());
//! let port = HttpPort::new("10.0.0.1:8001").routes(move |operator| operator.merge(own.clone()));
//! let node = builder.http(port).open().await?;
//! slot.set(node.join("orders", machine).await?.client());
//! # Ok(())
//! # }
//! ```

mod error;
mod serve;
mod slot;

pub use self::error::HttpError;
pub use self::serve::serve;
pub use self::slot::ClientSlot;
