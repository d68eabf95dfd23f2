//! Options for TLS and credentials. Secrets are given only as files, which keeps them out of process listings.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use bequest::security::{
    ClientCredentials, ClientPort, ClientTls, ClusterAccess, Credentials, HostName, PeerTls, Secret, ServerTls, Tokens,
    ZooKeeperSecurity,
};
use bequest::unstable::endpoint::clean;
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{ArgAction, Args, Subcommand};

use super::place::Cluster;
use super::values;
use crate::keys::Keys;

const CLUSTER: &str = "Cluster security";
const ZOOKEEPER: &str = "ZooKeeper security";
const NODE: &str = "Node security";
const CLIENT: &str = "Client security";

/// Applies to every command.
#[derive(Args)]
pub(crate) struct GlobalSecurity {
    /// File with the cluster's secret, from `bequest secret new`. It opens ZooKeeper and the client ports, and gives a node's
    /// client port TLS and tokens. Any other security option replaces its part of the secret.
    #[arg(long, global = true, value_name = "FILE", value_parser = file(), help_heading = CLUSTER)]
    #[arg(env = "BEQUEST_SECRET_FILE")]
    secret_file: Option<PathBuf>,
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
    /// Certificate for mutual TLS between peers, instead of the keys that they register. It needs the DNS name bequest-node-ID.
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
    /// Further names by which clients reach this node, such as those of proxies. The secret's certificate lists them. On a
    /// port without credentials, browsers may use them, and web pages on these hosts may write.
    #[arg(long, value_name = "NAME,...", value_parser = host_name, value_delimiter = ',', help_heading = NODE)]
    #[arg(env = "BEQUEST_HTTP_NAMES")]
    http_names: Vec<HostName>,
    /// While the clients of an open cluster move to TLS and tokens: also admit those without, and count their requests.
    #[arg(long, value_name = "BOOL", value_parser = values::boolean, env = "BEQUEST_ADMIT_ANONYMOUS", help_heading = NODE)]
    #[arg(action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    admit_anonymous: Option<bool>,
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

#[derive(Args)]
pub(crate) struct Insecure {
    /// Record a new cluster as open to everybody who reaches it. Without this, ZooKeeper and the nodes' client ports need
    /// protection unless they are on loopback.
    #[arg(long, value_name = "BOOL", value_parser = values::boolean, env = "BEQUEST_INSECURE")]
    #[arg(action = ArgAction::Set, num_args = 0..=1, default_value = "false", default_missing_value = "true")]
    pub(crate) insecure: bool,
}

#[derive(Args)]
pub(crate) struct Access {
    /// What to record: closed or insecure [default: only print the record]
    #[arg(value_parser = cluster_access)]
    pub(crate) access: Option<ClusterAccess>,
    #[command(flatten)]
    pub(crate) cluster: Cluster,
}

#[derive(Subcommand)]
pub(crate) enum SecretCommand {
    /// Make a secret, and print it or write it to a new private file.
    New {
        /// ZooKeeper will serve this cluster alone, with certificates from `secret for-zookeeper`. Without this flag, the
        /// secret makes the cluster's znodes private on any ensemble.
        #[arg(long)]
        dedicated_ensemble: bool,
        /// File to create [default: standard output]
        #[arg(long, value_name = "FILE", value_parser = file())]
        output: Option<PathBuf>,
    },
    /// Check the --secret-file, and print its fingerprint, which is public.
    Show,
    /// Write the CA's certificate, the tokens, and settings for curl and etcdctl. None of them opens ZooKeeper.
    ForClients {
        /// Directory to write to. The settings name its path.
        #[arg(value_parser = super::directory())]
        dir: PathBuf,
    },
    /// Write the trust store and the key store of one server of a dedicated ensemble. For a shared ensemble, write a file
    /// like --zk-credentials instead.
    ForZookeeper {
        /// Directory to write to.
        #[arg(value_parser = super::directory())]
        dir: PathBuf,
        /// The server's names and addresses, as zoo.cfg and --zk spell them. Loopback is always included.
        #[arg(long, value_name = "NAME,...", value_parser = host_name, value_delimiter = ',')]
        names: Vec<HostName>,
    },
}

#[derive(Args)]
pub(crate) struct AskZookeeper {
    /// The server's client port.
    #[arg(value_name = "HOST:PORT", value_parser = values::peer_address)]
    pub(crate) server: String,
    /// The command.
    #[arg(value_parser = ["srvr", "mntr", "conf", "envi", "ruok", "stat", "cons", "isro"])]
    pub(crate) word: String,
}

impl GlobalSecurity {
    pub(crate) fn load(&self) -> Result<Keys> {
        let secret = self.load_secret()?;
        let credentials = Credentials::new().zookeeper(self.load_zookeeper()?);
        Ok(Keys { credentials: secret.iter().cloned().fold(credentials, Credentials::secret), secret })
    }

    pub(crate) fn load_secret(&self) -> Result<Option<Secret>> {
        Ok(self.secret_file.as_ref().map(Secret::load).transpose()?)
    }

    fn load_zookeeper(&self) -> Result<ZooKeeperSecurity> {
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

    /// Returns the port's settings, apart from those of the secret.
    pub(crate) fn load_client_port(&self) -> Result<ClientPort> {
        let mut port = ClientPort::default().with_names(self.http_names.iter().cloned());
        if self.admit_anonymous == Some(true) {
            port = port.admitting_anonymous();
        }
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
    /// Takes what the options leave out from `secret`. Also returns the TLS settings, for a command that dials by itself.
    pub(crate) fn load(&self, secret: Option<&Secret>) -> Result<(ClientCredentials, Option<ClientTls>)> {
        let mut credentials = secret.map(ClientCredentials::from_secret).unwrap_or_default();
        let tls = client_tls(("--cacert", &self.cacert), ("--cert", &self.cert), ("--key", &self.key))?;
        let tls = tls.or_else(|| secret.map(ClientTls::from_secret));
        if let Some(tls) = &tls {
            credentials = credentials.with_tls(tls.clone());
        }
        if let Some(path) = &self.token_file {
            credentials = credentials.with_token_file(path)?;
        }
        Ok((credentials, tls))
    }
}

fn host_name(text: &str) -> Result<HostName, String> {
    clean(text)
        .parse()
        .map_err(|_| "expected DNS names or IP addresses, without a scheme, a port or a wildcard".to_owned())
}

fn cluster_access(text: &str) -> Result<ClusterAccess, String> {
    let mut all = [ClusterAccess::Closed, ClusterAccess::Insecure].into_iter();
    all.find(|access| clean(text).eq_ignore_ascii_case(&access.to_string()))
        .ok_or("expected closed or insecure".to_owned())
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
