//! The certificates and settings of a server in a closed ensemble.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use bequest_security::{ClientCredentials, ClientTls, HostName, Secret};

use crate::Error;
use crate::security::write_private;

/// A symbolic link to `deploy/zoo-tls.cfg`. Cargo packages the file's contents.
const SHIPPED: &str = include_str!("../../zoo-tls.cfg");
/// Where those settings expect the certificates.
const SHIPPED_DIR: &str = "/etc/zookeeper";

#[derive(Clone, Debug)]
pub(super) struct Tls {
    pub(super) secret: Secret,
    /// Further addresses at which clients reach the server.
    pub(super) proxies: Vec<IpAddr>,
}

impl Tls {
    /// Writes the certificates into `dir`, and returns the lines of `zoo.cfg` that replace `clientPort`.
    pub(super) fn install(&self, dir: &Path, address: SocketAddr) -> Result<String, Error> {
        let names: Vec<HostName> = self.proxies.iter().copied().chain([address.ip()]).map(HostName::from).collect();
        write_private(&dir.join("server.pem"), &self.secret.zookeeper_server_pem(&names))?;
        write_private(&dir.join("ca.pem"), &self.secret.ca_pem())?;
        Ok(settings(dir, address))
    }

    pub(super) fn client(&self) -> ClientCredentials {
        ClientCredentials::default().with_tls(ClientTls::for_zookeeper(&self.secret))
    }
}

fn settings(dir: &Path, address: SocketAddr) -> String {
    let mut text = format!("secureClientPort={}\nsecureClientPortAddress={}\n", address.port(), address.ip());
    for line in SHIPPED.lines().filter(|line| !line.starts_with('#') && !line.starts_with("secureClientPort")) {
        text.push_str(&line.replace(SHIPPED_DIR, &dir.to_string_lossy()));
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shipped_settings_keep_neither_their_port_nor_their_paths() {
        let text = settings(Path::new("/data"), SocketAddr::from(([127, 0, 0, 1], 7)));
        for line in ["secureClientPort=7", "sslQuorum=true", "ssl.quorum.keyStore.location=/data/server.pem"] {
            assert!(text.lines().any(|found| found == line), "{line}: {text}");
        }
        assert!(!text.contains("2181") && !text.contains("/etc"), "{text}");
    }
}
