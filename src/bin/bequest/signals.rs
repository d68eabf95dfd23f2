//! Signals that request a shutdown.

use std::future::{poll_fn, Future};
use std::task::Poll;

use anyhow::{Context, Result};
use tokio::signal::unix::{signal, SignalKind};

/// Installs handlers immediately, and returns a future that completes at the first of these signals.
pub(crate) fn first_of(kinds: &[SignalKind]) -> Result<impl Future<Output = ()> + Unpin> {
    let signals: Result<Vec<_>, _> = kinds.iter().copied().map(signal).collect();
    let mut signals = signals.context("cannot install a signal handler")?;
    Ok(poll_fn(move |context| {
        if signals.iter_mut().any(|signal| signal.poll_recv(context).is_ready()) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }))
}
