//! Which typed answers two nodes take for a divergence.

use std::collections::{HashMap, HashSet};

use bequest::testkit::Cluster;
use bequest::{MachineError, Restore, Snapshot, StateMachine, Typed, TypedClient, TypedStateMachine};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::TestResult;
use crate::wait::eventually;

#[derive(Clone, Serialize, Deserialize)]
struct Club {
    /// Differs between the nodes.
    owner: String,
}

#[derive(Serialize, Deserialize)]
enum Ask {
    Members,
    Owner,
}

impl TypedStateMachine for Club {
    type Command = Ask;
    type Answer = HashMap<String, HashSet<u32>>;
    type Query = ();
    type QueryAnswer = ();

    fn apply(&mut self, ask: Ask) -> Self::Answer {
        match ask {
            Ask::Members => (0..20).map(|team| (team.to_string(), (0..20).collect())).collect(),
            Ask::Owner => [(self.owner.clone(), HashSet::new())].into(),
        }
    }

    fn query(&self, (): ()) {}
}

/// A user's wrapper, which forwards only the methods that it must.
struct Wrapper(Typed<Club>);

impl StateMachine for Wrapper {
    fn apply(&mut self, index: u64, command: &Bytes) -> Bytes {
        self.0.apply(index, command)
    }

    fn query(&self, query: &[u8]) -> Result<Bytes, MachineError> {
        self.0.query(query)
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        self.0.snapshot()
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        self.0.restore()
    }
}

#[tokio::test]
async fn the_keys_of_a_map_are_a_divergence_but_the_order_of_a_set_is_not() -> TestResult {
    let open = |node, _: &_| -> Box<dyn StateMachine> {
        match node {
            1 => Box::new(Typed::new(Club { owner: "alice".into() })),
            _ => Box::new(Wrapper(Typed::new(Club { owner: "bob".into() }))),
        }
    };
    let cluster = Cluster::builder(open).start().await?;
    let club = TypedClient::<Club>::new(cluster.client(1)?).await?;
    let session = club.open_session().await?;
    let request = session.request(Ask::Members)?;
    let first = request.send().await?;
    // Each node answers the retry with the bytes that it has stored, in its own order.
    let retried = request.send().await?;
    assert!(retried.index > first.index, "the retry is an entry");
    let index = club.propose(Ask::Owner).await?.index;
    // A divergence names the first entry that differs, so none of the earlier ones has.
    for node in [1, 2] {
        let client = cluster.client(node)?;
        let found = eventually("the divergence is found", async || client.status().divergence.ok_or("none")).await;
        assert_eq!((found.index, found.of_state), (index, false));
    }
    Ok(())
}
