//! Create the group once with `bequest init --zk $ZK --group counter --voters 1`. Each run then adds 5.

#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct Counter(i64);

impl bequest::TypedStateMachine for Counter {
    type Command = i64;
    type Answer = i64;
    type Query = ();
    type QueryAnswer = i64;

    fn apply(&mut self, amount: i64) -> i64 {
        self.0 = self.0.saturating_add(amount);
        self.0
    }

    fn query(&self, (): ()) -> i64 {
        self.0
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let zk = std::env::var("ZK").map_err(|_| "set ZK to zk://HOST:PORT/PATH")?;
    let node = bequest::Node::builder(1).zookeeper(zk).listen("127.0.0.1:0").data_dir("counter-data").open().await?;
    let counter = node.join_typed("counter", Counter(0)).await?;

    println!("sum: {}", counter.propose(5).await?.answer);
    println!("read: {}", counter.read(()).await?);
    Ok(node.shutdown().await?)
}
