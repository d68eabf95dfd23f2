//! TLS and credentials for ZooKeeper, and the process-wide table for clients that are given none.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bequest_security::{ClientTls, FileStatus, Reloading, SecurityError};
use tokio::sync::watch;

use super::credentials::Identities;
use super::kerberos::{check_service, KerberosError};
use crate::zk::address::{Address, Server};

static TABLE: Mutex<Table> = Mutex::new(Table { by_server: Vec::new(), default: Security::new() });

struct Table {
    by_server: Vec<(Server, Security)>,
    default: Security,
}

/// TLS and credentials for connections to ZooKeeper.
///
/// Give them to the node or client that is to use them. One that is given none falls back on those that were
/// [registered](Self::register) in the process before it started. Credentials in an address are used in addition.
#[derive(Clone, Debug)]
pub struct Security {
    tls: Option<ClientTls>,
    credentials: Option<Reloading<Identities>>,
    kerberos: Option<Arc<str>>,
    pub(super) follows_reconfig: bool,
}

impl Default for Security {
    fn default() -> Self {
        Self::new()
    }
}

impl Security {
    /// Returns settings for plaintext without credentials.
    pub const fn new() -> Self {
        Self { tls: None, credentials: None, kerberos: None, follows_reconfig: true }
    }

    /// Uses TLS. Each server's certificate must name the host as it is written in the address.
    #[must_use]
    pub fn with_tls(self, tls: ClientTls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Authenticates with the credentials in a file, and makes new znodes private to them.
    ///
    /// Each line is `digest USER:PASSWORD`, `sasl USER:PASSWORD` (DIGEST-MD5; at most one), empty, or a `#` comment.
    /// When the file changes, clients replace their sessions.
    ///
    /// # Errors
    /// If the file is unreadable, has an invalid line, or has no credentials.
    pub fn with_credentials_file(self, path: impl AsRef<Path>) -> Result<Self, SecurityError> {
        let path = path.as_ref().to_owned();
        let paths = vec![path.clone()];
        let credentials =
            Reloading::start("ZooKeeper credentials", paths, move |files| files.parse(&path, Identities::parse))?;
        Ok(Self { credentials: Some(credentials), ..self })
    }

    /// Authenticates with Kerberos, and makes new znodes private to the client's principal.
    ///
    /// `service` is the servers' service name, usually `zookeeper`, or their principal, in which `_HOST` stands for
    /// each server's host. The system's GSSAPI library finds the ticket cache (`KRB5CCNAME`) and the keytab
    /// (`KRB5_CLIENT_KTNAME`), so a process has one principal. A credentials file may add only `digest` lines.
    ///
    /// # Errors
    /// If `service` is malformed, or the Cargo feature `kerberos` is off.
    pub fn with_kerberos(self, service: &str) -> Result<Self, KerberosError> {
        check_service(service)?;
        Ok(Self { kerberos: Some(service.into()), ..self })
    }

    /// Sets whether a client may dial the ensemble's current members once `reconfig` has removed every server of its
    /// address. The default is `true`. With `false`, it dials only the servers of its address.
    #[must_use]
    pub fn follow_reconfig(self, follows_reconfig: bool) -> Self {
        Self { follows_reconfig, ..self }
    }

    /// Applies these settings to every address that shares a server with `address`, whatever its path.
    pub fn register(&self, address: &Address) {
        let mut table = table();
        table.by_server.retain(|(server, _)| !address.servers.contains(server));
        table.by_server.extend(address.servers.iter().map(|server| (server.clone(), self.clone())));
    }

    /// Applies these settings to every address for which none are [registered](Self::register).
    pub fn register_default(&self) {
        table().default = self.clone();
    }

    /// Returns whether sessions for `address` have credentials, from the address or from registered settings.
    pub fn authenticates(address: &Address) -> bool {
        Self::of(&address.servers).has_credentials(address)
    }

    /// Returns the TLS settings.
    pub fn tls(&self) -> Option<&ClientTls> {
        self.tls.as_ref()
    }

    /// Returns whether reloading the credentials file fails, if there is one.
    pub fn credentials_status(&self) -> Option<FileStatus> {
        self.credentials.as_ref().map(|credentials| credentials.status(None))
    }

    /// Returns the settings that apply to these servers.
    pub fn of(servers: &[Server]) -> Self {
        let table = table();
        let registered = table.by_server.iter().find(|(server, _)| servers.contains(server));
        registered.map_or(&table.default, |(_, security)| security).clone()
    }

    /// Returns whether sessions with these settings have credentials, from a file, Kerberos or `address`.
    pub fn has_credentials(&self, address: &Address) -> bool {
        self.credentials.is_some() || self.kerberos.is_some() || address.credentials.is_some()
    }

    #[cfg(feature = "kerberos")]
    pub(super) fn kerberos_service(&self) -> Option<Arc<str>> {
        self.kerberos.clone()
    }

    /// The current identities, including the one in the address.
    pub(super) fn identities(&self, address: &Address) -> Identities {
        let mut identities = self.credentials.as_ref().map(|file| Identities::clone(&file.get())).unwrap_or_default();
        identities.digests.extend(address.credentials.clone());
        identities
    }

    /// Starts watching the credentials file.
    pub(super) fn changes(&self) -> Changes {
        Changes(self.credentials.as_ref().map(Reloading::subscribe))
    }
}

/// Reports changes of the credentials file.
pub(super) struct Changes(Option<watch::Receiver<Arc<Identities>>>);

impl Changes {
    pub(super) async fn next(&mut self) {
        if let Some(receiver) = &mut self.0 {
            if receiver.changed().await.is_ok() {
                return;
            }
        }
        std::future::pending::<()>().await;
    }
}

/// Returns whether sessions with these settings authenticate with SASL DIGEST-MD5.
pub fn uses_sasl_password(security: &Security) -> bool {
    security.credentials.as_ref().is_some_and(|file| file.get().sasl.is_some())
}

fn table() -> MutexGuard<'static, Table> {
    TABLE.lock().unwrap_or_else(PoisonError::into_inner)
}
