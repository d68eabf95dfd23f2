//! An agent that registers with whichever `master.rs` is active. It is not a member, and knows only the ZooKeeper URL.
use std::convert::Infallible;
use std::time::Duration;

use bequest::election::{DetectedLeader, LeaderDetector};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

type Error = Box<dyn std::error::Error>;

const REGISTER_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[tokio::main]
async fn main() -> Result<(), Error> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [zk, name] = &arguments[..] else { return Err("usage: agent ZK NAME".into()) };
    let mut agent = Agent { name: name.clone(), highest_token: 0 };
    let mut detector = LeaderDetector::new(zk, "masters")?;
    let mut master = detector.next().await?;
    loop {
        master = tokio::select! {
            changed = detector.next() => changed?,
            never = agent.follow(master) => match never {},
        };
    }
}

struct Agent {
    name: String,
    highest_token: u64,
}

impl Agent {
    /// Runs until a change of master cancels it.
    async fn follow(&mut self, master: Option<DetectedLeader>) -> Infallible {
        if let Some(master) = master {
            while let Err(error) = self.register(&master.addresses.client).await {
                eprintln!("cannot register with master={}: {error}", master.node.0);
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            println!("registered master={} token={}", master.node.0, self.highest_token);
        } else {
            println!("no master");
        }
        std::future::pending().await
    }

    async fn register(&mut self, address: &str) -> Result<(), Error> {
        let exchange = async {
            let mut stream = TcpStream::connect(address).await?;
            stream.write_all(format!("{}\n", self.name).as_bytes()).await?;
            stream.read_u64().await
        };
        let token = tokio::time::timeout(REGISTER_TIMEOUT, exchange).await??;
        // A paused master may not know yet that it was replaced.
        if token < self.highest_token {
            return Err(format!("deposed master: token={token} highest={}", self.highest_token).into());
        }
        self.highest_token = token;
        Ok(())
    }
}
