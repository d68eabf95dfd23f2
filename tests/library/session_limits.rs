//! A session whose answers exceed its limit in bytes, on two builds that encode them with different lengths.

use bequest::limits::default_limits;
use bequest::session::SessionRequest;
use bequest::testkit::Cluster;
use bequest::{Limits, ProposeError, StateMachine, Typed, TypedClient, TypedError, TypedStateMachine};
use serde::{Deserialize, Serialize};

use crate::TestResult;

/// The older build's answers for 200 requests fit into a session's 256 KiB, and the newer build's do not.
const REQUESTS: u64 = 200;
const LINES: usize = 100;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Till<const IS_NEWER: bool> {
    sales: u64,
}

#[derive(Clone, Serialize, Deserialize)]
struct Line<const IS_NEWER: bool> {
    sale: u64,
    #[serde(default, skip_serializing_if = "is_unknown::<IS_NEWER>")]
    discount: Option<u64>,
}

fn is_unknown<const IS_NEWER: bool>(_: &Option<u64>) -> bool {
    !IS_NEWER
}

impl<const IS_NEWER: bool> TypedStateMachine for Till<IS_NEWER> {
    type Command = String;
    type Answer = Vec<Line<IS_NEWER>>;
    type Query = ();
    type QueryAnswer = u64;

    fn apply(&mut self, _: String) -> Self::Answer {
        self.sales += 1;
        vec![Line { sale: self.sales, discount: None }; LINES]
    }

    fn query(&self, (): ()) -> u64 {
        self.sales
    }
}

#[tokio::test]
async fn the_length_of_answers_does_not_decide_which_requests_are_applied() -> TestResult {
    let open = |node, _: &_| -> Box<dyn StateMachine> {
        match node {
            1 => Box::new(Typed::new(Till::<false>::default())),
            _ => Box::new(Typed::new(Till::<true>::default())),
        }
    };
    let mut cluster = Cluster::builder(open).limits(Limits { wal_bytes: 1 << 20, ..default_limits() }).start().await?;
    let older = TypedClient::<Till<false>>::new(cluster.client(1)?).await?;
    let newer = TypedClient::<Till<true>>::new(cluster.client(2)?).await?;
    let session = older.open_session().await?.id();
    let request = |sequence| SessionRequest { session, sequence, lowest_open: 1 };
    // The first request arrives last.
    for sequence in (2..=REQUESTS).chain([1]) {
        older.propose_in_session(request(sequence), String::new()).await?;
    }
    assert_eq!(older.propose_in_session(request(2), String::new()).await?.answer[0].sale, 1);
    let dropped = newer.propose_in_session(request(2), String::new()).await.map(drop);
    assert!(matches!(dropped, Err(TypedError::Propose(ProposeError::Superseded { .. }))), "{dropped:?}");
    assert_eq!([older.read(()).await?, newer.read(()).await?], [REQUESTS; 2]);

    // The newer build takes snapshots, and the log is trimmed. A rebirth then has only its rows.
    cluster.kill(1).await;
    assert_eq!(cluster.leader().await?, 2);
    for _ in 0..40 {
        newer.propose("x".repeat(64 << 10)).await?;
    }
    for node in [1, 2] {
        cluster.wipe(node).await?;
    }
    cluster.restart(1).await?;
    cluster.leader().await?;
    let reborn = TypedClient::<Till<false>>::new(cluster.client(1)?).await?;
    let dropped = reborn.propose_in_session(request(2), String::new()).await.map(drop);
    assert!(matches!(dropped, Err(TypedError::Propose(ProposeError::Superseded { .. }))), "{dropped:?}");
    assert_eq!(reborn.propose_in_session(request(1), String::new()).await?.answer[0].sale, REQUESTS);
    assert_eq!(reborn.read(()).await?, REQUESTS + 40);
    Ok(())
}
