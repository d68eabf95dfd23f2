//! The port for clients, which systemd holds during a restart, so that connections wait instead of being refused.

use std::net::SocketAddr;
use std::os::fd::AsFd;

use anyhow::{Context, Result, anyhow};
use bequest::unstable::listen;
use listenfd::ListenFd;
use sd_notify::NotifyState;
use tokio::net::TcpListener;

/// The listener's name in systemd's file descriptor store.
const STORED_NAME: &str = "clients";

/// Takes the previous gateway's listener out of systemd's store. If this start fails, clients are then refused.
pub(super) fn inherit() -> Option<std::net::TcpListener> {
    let inherited = ListenFd::from_env().take_tcp_listener(0).ok()??;
    let _ = sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(STORED_NAME)]);
    Some(inherited)
}

/// Opens the port for clients. Reuses `inherited` only if it still has the address that `listen` names.
pub(super) async fn open(listen: &str, inherited: Option<std::net::TcpListener>) -> Result<TcpListener> {
    let unresolved = || format!("cannot resolve --listen {listen}; use a name or address of this host");
    let addresses = tokio::net::lookup_host(listen).await.with_context(unresolved)?;
    let address = addresses.min_by_key(SocketAddr::is_ipv6).with_context(unresolved)?;
    let opened = match inherited.filter(|listener| listener.local_addr().is_ok_and(|bound| bound == address)) {
        Some(listener) => listener.set_nonblocking(true).and_then(|()| TcpListener::from_std(listener)),
        None => listen::bind(address).await,
    };
    let listener = opened.map_err(|error| {
        anyhow!("cannot listen for clients: address={address} cause={error}; {} (--listen)", listen::remedy(&error))
    })?;
    // All clients reconnect at once after a failover. The kernel reduces this backlog to its own limit.
    let _ = socket2::SockRef::from(&listener).listen(i32::MAX);
    Ok(listener)
}

/// Stops accepting. If systemd has a store for this service, it keeps the port open until the restart is complete.
pub(super) fn release(listener: TcpListener) {
    let store = [NotifyState::FdStore, NotifyState::FdName(STORED_NAME)];
    if let Err(error) = sd_notify::notify_with_fds(&store, &[listener.as_fd()]) {
        tracing::warn!(%error, "cannot pass the port to systemd, so it is closed until the next start");
    }
}
