//! Runs one of the service's three nodes, or sends a command to a queue.

use std::path::PathBuf;

use anyhow::Result;
use bequest::security::{ClientCredentials, ClusterAddress, Credentials, Secret};
use bequest::{Admin, Node, config::HttpPort, durable};
use bequest_queue::{client, queue::Queue, service};
use clap::{Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

#[derive(Parser)]
struct Options {
    /// The cluster's secret, from `bequest secret new`. It is needed beyond loopback.
    #[arg(long, global = true)]
    secret_file: Option<PathBuf>,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Runs the node ID, which is 1, 2 or 3. It listens for its peers and for clients at two HOST:PORT.
    Serve { zk: String, id: u64, dir: PathBuf, peers: String, clients: String },
    /// Sends a command such as {"Push":"job"} to a queue, on the first of the nodes at HOST:PORT that answers.
    Send { queue: String, command: String, nodes: Vec<String> },
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let Options { secret_file, action } = Options::parse();
    let secret = secret_file.map(Secret::load).transpose()?;
    match action {
        Action::Serve { zk, id, dir, peers, clients } => {
            let credentials = secret.into_iter().fold(Credentials::new(), Credentials::secret);
            let admin = Admin::connect(ClusterAddress::new(&zk, credentials.clone())).await?;
            let queues = service::Queues::new();
            let routes = service::routes(admin, queues.clone());
            let port = HttpPort::new(clients).routes(move |operator| operator.merge(routes.clone()));
            let builder = Node::builder(id).zookeeper(zk).credentials(credentials).listen(peers).data_dir(dir);
            let node = builder.http(port).open().await?;
            queues.set(durable::host(&node, service::API, |group| Queue::open(&group.dir().join("queue.redb")))?);
            let mut terminate = signal(SignalKind::terminate())?;
            tokio::select! {
                _ = terminate.recv() => {}
                _ = node.ended() => {}
            }
            Ok(node.shutdown().await?)
        }
        Action::Send { queue, command, nodes } => {
            let credentials = secret.as_ref().map(ClientCredentials::from_secret).unwrap_or_default();
            let producer = client::connect(&nodes, &queue, credentials);
            println!("{}", serde_json::to_string(&producer.propose(serde_json::from_str(&command)?).await?.answer)?);
            // The command has succeeded, so a session that stays open is no failure.
            drop(producer.close().await);
            Ok(())
        }
    }
}
