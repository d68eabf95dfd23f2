//! An in-process relay between the client library and ZooKeeper that sends creates as plain `Create`.
//!
//! `zookeeper-client` encodes every create inside a multi as `Create2`. From ZooKeeper 3.7.2, 3.8.2 and 3.9.0 on, the
//! leader logs that opcode unchanged (ZOOKEEPER-4026). Older members acknowledge such a transaction without applying
//! the create, so a mixed ensemble loses acknowledged writes. Every version applies `Create`. The library has no
//! option for it and no pluggable transport, so it connects to a loopback port and the relay changes the opcode.
//!
//! ```text
//! client library -> listener (token check) -> link (rewrite) -> server
//! ```
//!
//! The relay never retries, reorders or answers a data request. To both sides, any failure in it is a lost connection.
//!
//! The relay must see plaintext, so TLS starts on the server side of [`Link::open`]. So does [`sasl`].

mod frame;
mod greeted;
#[cfg(feature = "kerberos")]
mod gssapi;
mod link;
mod listener;
#[cfg(feature = "kerberos")]
mod principal;
mod probe;
mod rewrite;
mod sasl;
#[cfg(test)]
mod tests;

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;

use super::diagnostics::Diagnostics;
use super::transport::Target;
pub(super) use link::Upstream;
use link::{Closed, Link};
use listener::{Listener, Verified};
pub use probe::accepts_request;

/// A connection that ends sooner counts as unstable.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(1);
/// The library reconnects without delay after any successful handshake. After this many unstable connections in a row,
/// the relay waits for [`REDIAL_DELAY`] before it dials.
const UNSTABLE_MAX: u32 = 2;
const REDIAL_DELAY: Duration = Duration::from_millis(200);

/// The relay of one session.
pub(super) struct Relay {
    listener: Listener,
    server: Target,
    upstream: Upstream,
    state: State,
    unstable_links: u32,
    diagnostics: Diagnostics,
}

/// The client has one connection at a time, so a new one replaces whatever came before.
enum State {
    Idle,
    Dialling(BoxFuture<'static, io::Result<Link>>),
    Linked(Link),
}

impl Relay {
    /// Opens a loopback port that leads to `server`.
    pub(super) fn bind(server: Target, upstream: Upstream, diagnostics: Diagnostics) -> io::Result<Self> {
        Ok(Self { listener: Listener::bind()?, server, upstream, state: State::Idle, unstable_links: 0, diagnostics })
    }

    /// The connect string for the client.
    pub(super) fn endpoint(&self) -> String {
        self.listener.address.to_string()
    }

    /// The secret that the client must send in its first auth packet.
    pub(super) fn token(&self) -> &[u8] {
        &self.listener.token
    }

    /// Whether the client has a connection to the server.
    pub(super) fn is_linked(&self) -> bool {
        matches!(self.state, State::Linked(_))
    }

    /// Runs `client` to completion and relays its connections.
    pub(super) async fn serve<T>(&mut self, client: impl Future<Output = T>) -> T {
        let mut client = pin!(client);
        poll_fn(|context| self.poll(context, client.as_mut())).await
    }

    /// Polls `client` and its connections.
    ///
    /// Each poll follows the data: replies, client, requests. Bytes then cross the loopback connection within one
    /// poll, without a thread switch or a turn of the reactor.
    pub(super) fn poll<T>(&mut self, context: &mut Context<'_>, client: Pin<&mut impl Future<Output = T>>) -> Poll<T> {
        self.poll_connect(context);
        self.poll_link(|link| link.replies.poll_unpin(context));
        let output = client.poll(context);
        self.poll_link(|link| link.requests.poll_unpin(context));
        output
    }

    fn poll_connect(&mut self, context: &mut Context<'_>) {
        if let Some(verified) = self.listener.poll_verified(context) {
            self.diagnostics.dialling();
            let server = self.server.clone();
            let upstream = self.upstream.clone();
            let dialling = dial(verified, server, upstream, self.unstable_links, self.diagnostics.clone());
            self.state = State::Dialling(dialling.boxed());
        }
        let State::Dialling(dialling) = &mut self.state else { return };
        match dialling.poll_unpin(context) {
            Poll::Ready(Ok(link)) => {
                self.diagnostics.connected(link.session_timeout);
                self.state = State::Linked(link);
            }
            Poll::Ready(Err(error)) => {
                self.diagnostics.dial_failed(&error);
                self.state = State::Idle;
            }
            Poll::Pending => {}
        }
    }

    fn poll_link(&mut self, direction: impl FnOnce(&mut Link) -> Poll<Closed>) {
        let State::Linked(link) = &mut self.state else { return };
        let Poll::Ready(closed) = direction(link) else { return };
        let stable = link.opened.elapsed() >= STABLE_AFTER;
        self.unstable_links = if stable { 0 } else { self.unstable_links.saturating_add(1) };
        if let Closed::Malformed = closed {
            tracing::error!("zookeeper-client sent a request in an unknown format; closing the connection");
        }
        self.diagnostics.disconnected(if let Closed::ByServer(error) = closed { Some(error) } else { None });
        self.state = State::Idle;
    }
}

async fn dial(
    verified: Verified,
    server: Target,
    upstream: Upstream,
    unstable_links: u32,
    diagnostics: Diagnostics,
) -> io::Result<Link> {
    if unstable_links >= UNSTABLE_MAX {
        async_io::Timer::after(REDIAL_DELAY).await;
    }
    Link::open(verified, &server, upstream, &diagnostics).await
}
