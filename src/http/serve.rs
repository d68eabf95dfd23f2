//! A port for a service's routes alone.

use axum::Router;
use tokio::net::TcpListener;

use crate::port::PortServer;
use crate::security::ClientPort;

/// Serves `routes` over HTTP/1.1 and HTTP/2 on the caller's Tokio runtime. It never returns, and dropping the future
/// closes all connections.
///
/// Unlike `axum::serve`, it limits connections, idle time, headers and unread responses, and refuses foreign web pages,
/// as a node's own port does. For TLS, authentication, further host names, the operator's routes or a graceful shutdown,
/// use [`HttpPort`](crate::config::HttpPort) instead.
pub async fn serve(listener: TcpListener, routes: Router) {
    let port = PortServer::new(ClientPort::default(), Vec::new());
    port.set_ready();
    port.serve(listener, routes).await;
}
