//! `counter.rs` with the byte-level `StateMachine` trait, and with the group created through the library.
//!
//! Run `embed zk://127.0.0.1:2181/demo` once to create the group. Then each run with two more arguments, an address for
//! the peer port like `127.0.0.1:7001` and a directory, adds 5.
use bequest::admin::GroupBuilder;
use bequest::{Admin, Bytes, MachineError, Node, Restore, Snapshot, StateMachine};

/// Commands are numbers to add; every response is the sum.
#[derive(Clone, Default)]
struct Counter(i64);

impl StateMachine for Counter {
    fn apply(&mut self, _index: u64, command: &Bytes) -> Bytes {
        // An invalid command is already committed, so it must not panic. It adds zero on every replica.
        self.0 = self.0.wrapping_add(String::from_utf8_lossy(command).parse().unwrap_or(0));
        self.0.to_string().into()
    }

    fn query(&self, _query: &[u8]) -> Result<Bytes, MachineError> {
        Ok(self.0.to_string().into())
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        Ok(Box::new(self.clone()))
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        Ok(Box::new(Restored(self, 0)))
    }
}

impl Snapshot for Counter {
    fn write_to(self: Box<Self>, chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>) -> Result<(), MachineError> {
        chunk(self.0.to_string().into())
    }
}

struct Restored<'a>(&'a mut Counter, i64);

impl Restore for Restored<'_> {
    fn write(&mut self, chunk: Bytes) -> Result<(), MachineError> {
        self.1 = String::from_utf8_lossy(&chunk).parse().map_err(|_| MachineError::new("not a number"))?;
        Ok(())
    }

    fn finish(self: Box<Self>, _applied: u64, _rows: &[(Bytes, Bytes)]) -> Result<(), MachineError> {
        self.0.0 = self.1;
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        // A separate step, because at startup it would turn a mistyped ZooKeeper path into a new, empty group.
        [zookeeper] => {
            Admin::connect(zookeeper).await?.create(GroupBuilder::new("counter", &[1, 2])).await?;
        }
        [zookeeper, listen, dir] => {
            let node = Node::builder(1).zookeeper(zookeeper).listen(listen).data_dir(dir).open().await?;
            let client = node.join("counter", Counter::default()).await?.client();
            println!("sum: {}", String::from_utf8_lossy(&client.propose("5").await?.answer));
            println!("read: {}", String::from_utf8_lossy(&client.read("").await?));
            node.shutdown().await?;
        }
        _ => return Err("usage: embed ZOOKEEPER [LISTEN DIR]".into()),
    }
    Ok(())
}
