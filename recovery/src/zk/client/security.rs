//! TLS and credentials for ZooKeeper.

use std::path::Path;
use std::sync::Arc;

use bequest_security::{ClientTls, EnsembleKind, FileStatus, Reloading, Secret, SecurityError};
use tokio::sync::watch;

use super::credentials::Identities;
use super::kerberos::{KerberosError, check_service};
use crate::zk::address::{Address, Credentials};

/// TLS and credentials for connections to ZooKeeper.
///
/// Give them to the node or client that is to use them. Credentials in an address are used in addition.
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
    ///
    /// A client certificate without other credentials makes a new cluster private to the certificate's subject. In an
    /// existing cluster, new znodes get the ACL of its znode `nodes`.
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

    /// Takes from a secret what is not set: TLS for a dedicated ensemble, or a digest identity for a shared one.
    #[doc(hidden)]
    #[must_use]
    pub fn with_secret(mut self, secret: &Secret) -> Self {
        match secret.ensemble() {
            EnsembleKind::Dedicated => {
                self.tls.get_or_insert_with(|| ClientTls::for_zookeeper(secret));
            }
            EnsembleKind::Shared if self.credentials.is_none() && self.kerberos.is_none() => {
                let (user, password) = secret.zookeeper_digest();
                let digests = vec![Credentials { user: user.to_owned(), password }];
                self.credentials = Some(Reloading::fixed(Identities { digests, sasl: None }));
            }
            EnsembleKind::Shared => {}
        }
        self
    }

    /// Keeps only the TLS settings, which reveal no secret to any server.
    #[doc(hidden)]
    #[must_use]
    pub fn without_passwords(self) -> Self {
        Self { credentials: None, kerberos: None, ..self }
    }

    /// Returns the TLS settings.
    pub fn tls(&self) -> Option<&ClientTls> {
        self.tls.as_ref()
    }

    /// Returns whether reloading the credentials file fails, if there is one.
    pub fn credentials_status(&self) -> Option<FileStatus> {
        self.credentials.as_ref().map(|credentials| credentials.status(None))
    }

    /// Returns whether sessions with these settings have credentials, from a file, Kerberos or `address`.
    pub fn has_credentials(&self, address: &Address) -> bool {
        self.credentials.is_some() || self.kerberos.is_some() || address.credentials.is_some()
    }

    /// Returns whether sessions with these settings present a client certificate.
    #[doc(hidden)]
    pub fn has_certificate(&self) -> bool {
        self.tls.as_ref().is_some_and(ClientTls::has_certificate)
    }

    /// Returns whether the settings are for an ensemble that admits only the holders of the cluster's secret.
    #[doc(hidden)]
    pub fn is_for_dedicated_ensemble(&self) -> bool {
        self.tls.as_ref().is_some_and(ClientTls::is_from_secret)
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
        if let Some(receiver) = &mut self.0
            && receiver.changed().await.is_ok()
        {
            return;
        }
        std::future::pending::<()>().await;
    }
}

/// Returns whether sessions with these settings authenticate with SASL DIGEST-MD5.
pub fn uses_sasl_password(security: &Security) -> bool {
    security.credentials.as_ref().is_some_and(|file| file.get().sasl.is_some())
}
