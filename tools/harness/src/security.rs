//! Whether a cluster is closed by a secret, and what its programs and clients are then given.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use bequest_security::{Access, ClientCredentials, EnsembleKind, Secret};

use crate::error::file_error;
use crate::{Error, ProcessBuilder, ZooKeeperServerBuilder};

const SECRET_FILE: &str = "secret";
const CA_FILE: &str = "ca.pem";
const TOKEN_FILE: &str = "token";

/// How a cluster with its own ensemble is protected.
#[derive(Clone, Debug)]
pub enum Security {
    /// As `bequest-setup` leaves it: mutual TLS on ZooKeeper's three ports, and TLS and tokens on the client ports.
    Closed {
        /// The cluster's secret.
        secret: Secret,
        /// The directory with the secret's file, and those for clients.
        dir: PathBuf,
    },
    /// As after `init --insecure`: only the links between nodes use TLS.
    Open,
}

impl Security {
    /// Makes a secret, and writes its files into `dir`.
    ///
    /// # Errors
    /// [`Error::File`], also if `dir` already has a secret.
    pub fn closed(dir: impl Into<PathBuf>) -> Result<Self, Error> {
        let dir = dir.into();
        let secret = Secret::generate(EnsembleKind::Dedicated);
        fs::create_dir_all(&dir).map_err(file_error("make", &dir))?;
        write_private(&dir.join(SECRET_FILE), &secret.reveal())?;
        write_private(&dir.join(CA_FILE), &secret.ca_pem())?;
        write_private(&dir.join(TOKEN_FILE), &secret.token(Access::ReadOnly))?;
        Ok(Self::Closed { secret, dir })
    }

    /// The file with the secret, if there is one.
    pub fn secret_file(&self) -> Option<PathBuf> {
        match self {
            Self::Closed { dir, .. } => Some(dir.join(SECRET_FILE)),
            Self::Open => None,
        }
    }

    /// The credentials of a client that reads and writes.
    pub fn client(&self) -> ClientCredentials {
        match self {
            Self::Closed { secret, .. } => ClientCredentials::from_secret(secret),
            Self::Open => ClientCredentials::default(),
        }
    }

    /// The variables of nodes and administrative commands.
    pub fn environment(&self) -> Vec<(String, String)> {
        match self.secret_file() {
            Some(file) => vec![("BEQUEST_SECRET_FILE".to_owned(), file.display().to_string())],
            // Not a flag, because older releases would refuse that.
            None => vec![("BEQUEST_INSECURE".to_owned(), "true".to_owned())],
        }
    }

    /// Configures a node, and the clients that the harness makes for it.
    pub fn configure_node(&self, node: &mut crate::Node) {
        node.environment.extend(self.environment());
        node.credentials = self.client();
    }

    /// Configures `bequest gateway`. It gets only the CA's certificate and the read-only token.
    pub fn configure_gateway(&self, command: ProcessBuilder) -> ProcessBuilder {
        let Self::Closed { dir, .. } = self else { return command };
        command.env("BEQUEST_CACERT", dir.join(CA_FILE)).env("BEQUEST_TOKEN_FILE", dir.join(TOKEN_FILE))
    }

    /// Configures ZooKeeper's servers. Clients may also reach them through proxies at these addresses.
    pub fn configure_zookeeper(&self, server: ZooKeeperServerBuilder, proxies: &[IpAddr]) -> ZooKeeperServerBuilder {
        match self {
            Self::Closed { secret, .. } => server.closed(secret, proxies),
            Self::Open => server,
        }
    }

    /// One line for a report.
    pub fn describe(&self) -> &'static str {
        match self {
            Self::Closed { .. } => "closed: mutual TLS on ZooKeeper's three ports, TLS and tokens on the client ports",
            Self::Open => "open: TLS only between the nodes",
        }
    }
}

pub(crate) fn write_private(path: &Path, text: &str) -> Result<(), Error> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(file_error("write", path))
}
