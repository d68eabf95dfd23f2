//! The choice among several servers. Proxies make one server look like an ensemble.

use std::time::Duration;

use bequest_harness::{Close, Proxy, ZooKeeperServer};
use bequest_recovery::keeper::{KeeperEvent, Outcome, Request};
use bequest_recovery::zookeeper::Config;

use crate::support::*;

/// The library itself leaves a silent server after two fifths of this, which is beyond the limit of every wait here.
const SESSION: Duration = Duration::from_secs(200);

struct World {
    _server: ZooKeeperServer,
    proxies: [Proxy; 2],
}

impl World {
    async fn start() -> Self {
        let server = ZooKeeperServer::builder().tick_ms(10_000).start().await.expect("the server starts");
        Self { proxies: [proxy(server.address()).await, proxy(server.address()).await], _server: server }
    }

    /// Connects through the first proxy, because the second is silent until then.
    async fn client(&self, prefers_fastest: bool) -> Rig {
        let [first, second] = &self.proxies;
        second.silence();
        let address = format!("zk://{},{}", second.address(), first.address()).parse().expect("a valid address");
        let rig = Rig::start(Config { prefers_fastest, ..Config::new(address).session_timeout(SESSION) });
        rig.wait_connected(1).await;
        second.resume().await;
        rig
    }
}

fn expiries(rig: &Rig) -> usize {
    rig.events().iter().filter(|event| matches!(event, KeeperEvent::Expired { .. })).count()
}

#[tokio::test]
async fn a_silent_server_is_left_for_one_that_answers_and_its_request_is_unknown() {
    let world = World::start().await;
    let rig = world.client(false).await;
    assert_eq!(rig.multi([create("/a", b"")]).await, done());
    assert!(found(&rig.ask(Request::Get { path: "/a".to_owned(), watch: true }).await).is_some());
    world.proxies[0].silence();
    let outcome = rig.multi([set("/a", b"late", 0)]).await;
    assert!(matches!(&outcome, Outcome::Unknown(cause) if cause.text.contains("stopped answering")), "{outcome:?}");
    rig.wait_changed("/a", 1).await;
    rig.wait_connected(2).await;
    assert_eq!(rig.multi([set("/a", b"again", 0)]).await, done());
    rig.assert_one_outcome_each();
}

#[tokio::test]
async fn a_server_that_refuses_connections_is_left() {
    let world = World::start().await;
    let rig = world.client(false).await;
    world.proxies[0].refuse().await;
    world.proxies[0].cut(Close::Reset);
    rig.wait_connected(2).await;
    assert_eq!(rig.multi([create("/a", b"")]).await, done());
}

#[tokio::test]
async fn a_stall_of_every_server_keeps_the_session_and_causes_no_storm_of_connections() {
    let world = World::start().await;
    let rig = world.client(false).await;
    assert_eq!(rig.multi([create("/a", b"")]).await, done());
    world.proxies.iter().for_each(Proxy::silence);
    let before = world.proxies[1].connections();
    let stalled = rig.submit(Request::Multi(vec![set("/a", b"", 0)]));
    eventually("a connection to the other server", async || world.proxies[1].connections(), |count| *count > before)
        .await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    // A search during the first write may have been counted late.
    assert!(world.proxies[1].connections() <= before + 2);
    world.proxies[0].resume().await;
    assert_eq!(rig.outcome(stalled).await, done());
    assert_eq!(expiries(&rig), 0);
}

#[tokio::test]
async fn a_node_moves_to_a_faster_server_without_losing_a_request() {
    let world = World::start().await;
    // Too little to look like silence.
    world.proxies[0].delay_replies(Duration::from_millis(5));
    let rig = world.client(true).await;
    assert_eq!(rig.multi([create("/a", b"")]).await, done());
    let writes = async {
        let mut version = 0;
        while expiries(&rig) == 0 {
            let ids = [0, 1, 2].map(|next| rig.submit(Request::Multi(vec![set("/a", b"", version + next)])));
            assert_eq!(rig.outcomes(&ids).await, [done(), done(), done()]);
            version += 3;
        }
    };
    tokio::time::timeout(TIMEOUT, writes).await.expect("the session moves");
    world.proxies[0].silence();
    assert_eq!(rig.multi([create("/b", b"")]).await, done());
    rig.assert_one_outcome_each();
}
