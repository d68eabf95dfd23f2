//! A certificate authority for tests and benchmarks.

use std::fmt;
use std::path::{Path, PathBuf};

use bequest_security::{ClientCredentials, ClientTls};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose, date_time_ymd,
};

use crate::{Node, ZooKeeperServerBuilder};

/// A CA whose certificates are PEM files in one directory.
///
/// # Panics
/// Its methods panic if a name is invalid or a file cannot be written.
pub struct Authority {
    dir: PathBuf,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

/// The files of a certificate.
#[derive(Clone, Debug)]
pub struct Issued {
    /// `NAME.pem`
    pub certificate: PathBuf,
    /// `NAME.key`
    pub key: PathBuf,
}

impl Authority {
    /// Creates `dir` and the CA's certificate in it.
    pub fn create(dir: impl Into<PathBuf>) -> Self {
        Self::create_until(dir, 4096)
    }

    /// Creates a CA that expires when `year` begins.
    pub fn create_until(dir: impl Into<PathBuf>, year: i32) -> Self {
        Self::signed_by(None, dir.into(), year)
    }

    /// Creates an intermediate CA that expires when `year` begins.
    pub fn intermediate_until(&self, dir: impl Into<PathBuf>, year: i32) -> Self {
        Self::signed_by(Some(self), dir.into(), year)
    }

    fn signed_by(parent: Option<&Self>, dir: PathBuf, year: i32) -> Self {
        std::fs::create_dir_all(&dir).expect("the directory can be created");
        let mut parameters = parameters(&format!("{} CA", dir.file_name().unwrap_or_default().display()), &[]);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        parameters.not_after = date_time_ymd(year, 1, 1);
        let issuer = match parent {
            Some(parent) => CertifiedIssuer::signed_by(parameters, new_key(), &parent.issuer),
            None => CertifiedIssuer::self_signed(parameters, new_key()),
        };
        let issuer = issuer.expect("valid parameters");
        let authority = Self { dir, issuer };
        write(&authority.ca(), &authority.issuer.pem());
        authority
    }

    /// The CA's own certificate: `ca.pem`.
    pub fn ca(&self) -> PathBuf {
        self.dir.join("ca.pem")
    }

    /// Issues a certificate for these DNS names and IP addresses. It replaces an earlier one with the same `name`.
    pub fn issue(&self, name: &str, names: &[&str]) -> Issued {
        self.issue_until(name, names, 2099)
    }

    /// Issues a certificate that expires when `year` begins.
    pub fn issue_until(&self, name: &str, names: &[&str], year: i32) -> Issued {
        let mut parameters = parameters(name, names);
        let key = new_key();
        parameters.not_after = date_time_ymd(year, 1, 1);
        let certificate = parameters.signed_by(&key, &self.issuer).expect("valid parameters");
        let issued =
            Issued { certificate: self.dir.join(format!("{name}.pem")), key: self.dir.join(format!("{name}.key")) };
        write(&issued.certificate, &certificate.pem());
        write(&issued.key, &key.serialize_pem());
        issued
    }

    /// Issues `node-ID`, for all connections of a node at `ip`.
    pub fn issue_node(&self, id: u64, ip: &str) -> Issued {
        self.issue(&format!("node-{id}"), &[&format!("bequest-node-{id}"), ip])
    }

    /// Issues a client certificate, and returns credentials that present it and trust this CA.
    pub fn client(&self, name: &str, names: &[&str]) -> ClientCredentials {
        let Issued { certificate, key } = self.issue(name, names);
        ClientCredentials::default()
            .with_tls(ClientTls::load(self.ca(), Some((&certificate, &key))).expect("valid files"))
    }

    /// Makes a node use mutual TLS with its peers, and also on its client port. Sets [`Node::credentials`] to match.
    pub fn secure_node(&self, node: &mut Node) -> Issued {
        let issued = self.issue_node(node.id, &node.http.ip().to_string());
        set_files(node, ["PEER_CERT", "PEER_KEY", "PEER_CA"], &issued, &self.ca());
        set_files(node, ["HTTP_CERT", "HTTP_KEY", "HTTP_CLIENT_CA"], &issued, &self.ca());
        node.credentials = self.client(&format!("client-of-{}", node.id), &["client"]);
        issued
    }

    /// Makes a node connect to ZooKeeper with TLS and this client certificate.
    pub fn secure_zookeeper_client(&self, node: &mut Node, issued: &Issued) {
        set_files(node, ["ZK_CERT", "ZK_KEY", "ZK_CA"], issued, &self.ca());
    }

    /// Gives ZooKeeper a certificate for `hosts`, and makes it require client certificates of this CA.
    ///
    /// The caller enables TLS, with `secureClientPort` or `client.portUnification`.
    pub fn secure_zookeeper(&self, builder: ZooKeeperServerBuilder, hosts: &[&str]) -> ZooKeeperServerBuilder {
        let Issued { certificate, key } = self.issue("zookeeper", hosts);
        let store = self.dir.join("zookeeper-store.pem");
        write(&store, &[key, certificate].map(|path| std::fs::read_to_string(path).expect("just written")).concat());
        builder
            .setting("serverCnxnFactory", "org.apache.zookeeper.server.NettyServerCnxnFactory")
            .setting("ssl.keyStore.location", store.display())
            .setting("ssl.trustStore.location", self.ca().display())
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("dir", &self.dir).finish_non_exhaustive()
    }
}

fn set_files(node: &mut Node, variables: [&str; 3], issued: &Issued, ca: &Path) {
    for (variable, path) in variables.into_iter().zip([&issued.certificate, &issued.key, ca]) {
        node.environment.push((format!("BEQUEST_{variable}"), path.display().to_string()));
    }
}

fn parameters(common_name: &str, names: &[&str]) -> CertificateParams {
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    let mut parameters = CertificateParams::new(names).expect("valid names");
    parameters.distinguished_name.push(DnType::CommonName, common_name);
    parameters
}

fn new_key() -> KeyPair {
    KeyPair::generate().expect("the system has randomness")
}

fn write(path: &Path, text: &str) {
    std::fs::write(path, text).unwrap_or_else(|error| panic!("cannot write {}: {error}", path.display()));
}
