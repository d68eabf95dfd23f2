//! Options for TLS and credentials. Secrets are given only as files, which keeps them out of process listings.

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure, Context, Result};
use bequest::security::{ClientCredentials, ClientPort, ClientTls, PeerTls, ServerTls, Tokens, ZooKeeperSecurity};
use bequest::unstable::endpoint::clean;
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::Args;

use super::place::Cluster;
use super::values;

const ZOOKEEPER: &str = "ZooKeeper security";
const NODE: &str = "Node security";
const CLIENT: &str = "Client security";

/// Applies to every command that connects to ZooKeeper.
#[derive(Args)]
pub(crate) struct ZooKeeperOptions {
    /// Connect to ZooKeeper with TLS, and trust the CA certificates in this PEM file.
    #[arg(long, global = true, value_name = "FILE", value_parser = file(), env = "BEQUEST_ZK_CA", help_heading = ZOOKEEPER)]
    zk_ca: Option<PathBuf>,
    /// Client certificate for ZooKeeper.
    #[arg(long, global = true, value_name = "FILE", value_parser = file(), env = "BEQUEST_ZK_CERT", help_heading = ZOOKEEPER)]
    zk_cert: Option<PathBuf>,
    /// Private key of --zk-cert.
    #[arg(long, global = true, value_name = "FILE", value_parser = file(), env = "BEQUEST_ZK_KEY", help_heading = ZOOKEEPER)]
    zk_key: Option<PathBuf>,
    /// File with lines `digest USER:PASSWORD` or `sasl USER:PASSWORD`.
    #[arg(long, global = true, value_name = "FILE", value_parser = file(), help_heading = ZOOKEEPER)]
    #[arg(env = "BEQUEST_ZK_CREDENTIALS")]
    zk_credentials: Option<PathBuf>,
    /// Authenticate with Kerberos to this service, usually `zookeeper`, or to a principal like `zk/_HOST@REALM`. Uses the
    /// ticket cache, or the keytab in KRB5_CLIENT_KTNAME. Needs a build with the feature `kerberos`.
    #[arg(long, global = true, value_name = "SERVICE", env = "BEQUEST_ZK_KERBEROS", help_heading = ZOOKEEPER)]
    zk_kerberos: Option<String>,
    /// Dial the ensemble's current members once `reconfig` has removed every server in --zk. The default is true.
    #[arg(long, global = true, value_name = "BOOL", value_parser = values::boolean, help_heading = ZOOKEEPER)]
    #[arg(env = "BEQUEST_ZK_FOLLOW_RECONFIG")]
    zk_follow_reconfig: Option<bool>,
}

/// The two ports of `serve`.
#[derive(Args)]
pub(crate) struct NodeSecurity {
    /// Certificate for mutual TLS between peers. It needs the DNS name bequest-node-ID.
    #[arg(long, value_name = "FILE", value_parser = file(), env = "BEQUEST_PEER_CERT", help_heading = NODE)]
    peer_cert: Option<PathBuf>,
    /// Private key of --peer-cert.
    #[arg(long, value_name = "FILE", value_parser = file(), env = "BEQUEST_PEER_KEY", help_heading = NODE)]
    peer_key: Option<PathBuf>,
    /// CA certificates that peers are verified against.
    #[arg(long, value_name = "FILE", value_parser = file(), env = "BEQUEST_PEER_CA", help_heading = NODE)]
    peer_ca: Option<PathBuf>,
    /// Certificate for TLS on the client port.
    #[arg(long, value_name = "FILE", value_parser = file(), env = "BEQUEST_HTTP_CERT", help_heading = NODE)]
    http_cert: Option<PathBuf>,
    /// Private key of --http-cert.
    #[arg(long, value_name = "FILE", value_parser = file(), env = "BEQUEST_HTTP_KEY", help_heading = NODE)]
    http_key: Option<PathBuf>,
    /// Require credentials, and accept client certificates from these CAs. One with the DNS name bequest-read-only cannot
    /// write.
    #[arg(long, value_name = "FILE", value_parser = file(), env = "BEQUEST_HTTP_CLIENT_CA", help_heading = NODE)]
    http_client_ca: Option<PathBuf>,
    /// Require credentials, and accept the bearer tokens in this file: lines `read-only TOKEN` or `read-write TOKEN`.
    #[arg(long, value_name = "FILE", value_parser = file(), env = "BEQUEST_HTTP_TOKENS", help_heading = NODE)]
    http_tokens: Option<PathBuf>,
}

/// For commands that connect to a node's client port.
#[derive(Args)]
pub(crate) struct ClientSecurity {
    /// Connect to nodes with TLS, and trust the CA certificates in this PEM file.
    #[arg(long, value_name = "FILE", value_parser = file(), env = "BEQUEST_CACERT", help_heading = CLIENT)]
    cacert: Option<PathBuf>,
    /// Client certificate.
    #[arg(long, value_name = "FILE", value_parser = file(), env = "BEQUEST_CERT", help_heading = CLIENT)]
    cert: Option<PathBuf>,
    /// Private key of --cert.
    #[arg(long, value_name = "FILE", value_parser = file(), env = "BEQUEST_KEY", help_heading = CLIENT)]
    key: Option<PathBuf>,
    /// File that contains a bearer token.
    #[arg(long, value_name = "FILE", value_parser = file(), env = "BEQUEST_TOKEN_FILE", help_heading = CLIENT)]
    token_file: Option<PathBuf>,
}

#[derive(Args)]
pub(crate) struct Secure {
    #[command(flatten)]
    pub(crate) cluster: Cluster,
    /// To rotate credentials: a file like --zk-credentials with those that protect the cluster now.
    #[arg(long, value_name = "FILE", value_parser = file(), env = "BEQUEST_PREVIOUS_CREDENTIALS")]
    pub(crate) previous_credentials: Option<PathBuf>,
}

impl ZooKeeperOptions {
    pub(crate) fn load(&self) -> Result<ZooKeeperSecurity> {
        let mut security = ZooKeeperSecurity::new().follow_reconfig(self.zk_follow_reconfig.unwrap_or(true));
        if let Some(tls) =
            client_tls(("--zk-ca", &self.zk_ca), ("--zk-cert", &self.zk_cert), ("--zk-key", &self.zk_key))?
        {
            security = security.with_tls(tls);
        }
        if let Some(path) = &self.zk_credentials {
            security = security.with_credentials_file(path)?;
        }
        if let Some(service) = &self.zk_kerberos {
            security = security.with_kerberos(clean(service)).context("--zk-kerberos")?;
        }
        Ok(security)
    }
}

impl NodeSecurity {
    pub(crate) fn load_peer_tls(&self, node: u64) -> Result<Option<PeerTls>> {
        let files =
            together([("--peer-cert", &self.peer_cert), ("--peer-key", &self.peer_key), ("--peer-ca", &self.peer_ca)])?;
        Ok(files.map(|[certificate, key, ca]| PeerTls::load(node, certificate, key, ca)).transpose()?)
    }

    pub(crate) fn load_client_port(&self) -> Result<ClientPort> {
        let mut port = ClientPort::default();
        match together([("--http-cert", &self.http_cert), ("--http-key", &self.http_key)])? {
            Some([certificate, key]) => {
                port = port.with_tls(ServerTls::load(certificate, key, self.http_client_ca.as_deref())?);
            }
            None => ensure!(self.http_client_ca.is_none(), "--http-client-ca needs --http-cert and --http-key"),
        }
        if let Some(path) = &self.http_tokens {
            port = port.with_tokens(Tokens::load(path)?);
        }
        Ok(port)
    }
}

impl ClientSecurity {
    pub(crate) fn load(&self) -> Result<ClientCredentials> {
        let (credentials, _) = self.load_with_tls()?;
        Ok(credentials)
    }

    /// Also returns the TLS settings, for a command that dials by itself.
    pub(crate) fn load_with_tls(&self) -> Result<(ClientCredentials, Option<ClientTls>)> {
        let mut credentials = ClientCredentials::default();
        let tls = client_tls(("--cacert", &self.cacert), ("--cert", &self.cert), ("--key", &self.key))?;
        if let Some(tls) = &tls {
            credentials = credentials.with_tls(tls.clone());
        }
        if let Some(path) = &self.token_file {
            credentials = credentials.with_token_file(path)?;
        }
        Ok((credentials, tls))
    }
}

/// A flag's name and value.
type Flag<'a> = (&'static str, &'a Option<PathBuf>);

fn client_tls(ca: Flag<'_>, certificate: Flag<'_>, key: Flag<'_>) -> Result<Option<ClientTls>> {
    let identity = together([certificate, key])?.map(|[certificate, key]| (certificate, key));
    let (ca_flag, ca_file) = ca;
    let (certificate_flag, _) = certificate;
    let Some(ca_file) = ca_file else {
        ensure!(identity.is_none(), "{} needs {}", certificate_flag, ca_flag);
        return Ok(None);
    };
    Ok(Some(ClientTls::load(ca_file, identity)?))
}

/// Returns all of the files or none. A partial set must not fall back to plaintext.
fn together<const N: usize>(flags: [Flag<'_>; N]) -> Result<Option<[&Path; N]>> {
    let find = |is_given| flags.iter().find(|(_, path)| path.is_some() == is_given).map(|(name, _)| name);
    if let (Some(given), Some(missing)) = (find(true), find(false)) {
        bail!("{given} needs {missing}");
    }
    Ok(flags.iter().filter_map(|(_, path)| path.as_deref()).collect::<Vec<_>>().try_into().ok())
}

/// Parses the path of a file, and cleans it unless it exists as typed.
///
/// The parser never fails, because clap would quote the value, which may be a secret that was given in place of its
/// file.
fn file() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(|text| {
        let typed = PathBuf::from(text);
        match values::directory(typed.clone(), std::env::home_dir()) {
            Ok(cleaned) if !typed.exists() => cleaned,
            _ => typed,
        }
    })
}
