//! An ensemble whose servers are replaced with `reconfig`.

use bequest_harness::{Close, ZooKeeperServer, free_address};
use bequest_recovery::keeper::KeeperEvent;
use bequest_recovery::zookeeper::{Config, Security};
use zookeeper_client::{Client, EnsembleUpdate};

use crate::support::*;

/// Starts one more server, and adds it to `lines`.
async fn start_server(lines: &mut Vec<String>) -> ZooKeeperServer {
    let [client, quorum, election] = [(); 3].map(|()| free_address().expect("a free port"));
    let id = lines.len() + 1;
    lines.push(format!("server.{id}={quorum}:{}:participant;{client}", election.port()));
    let settings = [("reconfigEnabled", "true"), ("standaloneEnabled", "false"), ("skipACL", "yes")];
    let settings = lines.iter().filter_map(|line| line.split_once('=')).chain(settings);
    let builder = settings.fold(ZooKeeperServer::builder(), |builder, (key, value)| builder.setting(key, value));
    let mut server = builder.port(client.port()).prepare().expect("a writable directory");
    std::fs::write(server.data_dirs()[0].join("myid"), id.to_string()).expect("a writable directory");
    server.restart().await.expect("the server starts");
    server
}

async fn reconfigure(server: &ZooKeeperServer, lines: &[String]) {
    let attempt = async || {
        let client = Client::connect(&server.address().to_string()).await?;
        client.update_ensemble(EnsembleUpdate::New { ensemble: lines.iter().map(String::as_str) }, None).await
    };
    eventually("reconfig", async || attempt().await.err(), Option::is_none).await;
}

async fn writes(rig: &Rig) {
    eventually("a write", async || rig.multi([check("/", 0)]).await, |outcome| *outcome == done()).await;
}

async fn stays_disconnected(rig: &Rig) {
    for _ in 0..3 {
        assert!(is_unknown(&rig.ask(get("/")).await));
    }
}

async fn create_cluster(server: &ZooKeeperServer, uuid: &[u8]) {
    raw_client(server.address()).await.create("/prod", uuid, &anyone()).await.expect("a new znode");
}

async fn client(servers: &str) -> Rig {
    client_with(&format!("{servers}/prod"), |_| ()).await
}

async fn client_with(address: &str, configure: impl FnOnce(&mut Config)) -> Rig {
    let mut config = Config::new(format!("zk://{address}").parse().expect("a valid address"));
    configure(&mut config);
    let rig = Rig::start(config);
    writes(&rig).await;
    rig
}

#[tokio::test]
async fn clients_outlive_every_configured_server_and_only_outdated_addresses_are_reported() {
    log::capture();
    let mut lines = Vec::new();
    let mut old = start_server(&mut lines).await;
    create_cluster(&old, b"ours").await;
    let old_proxy = proxy(old.address()).await;
    let outdated = [old.address().to_string(), old_proxy.address().to_string()];
    let (direct, proxied) = (client(&outdated[0]).await, client(&outdated[1]).await);

    let admin = client_with(&outdated[0], |config| config.cluster_path = Some("/prod".into())).await;
    let switch_off = |config: &mut Config| config.security = Security::new().follow_reconfig(false);
    let pinned = client_with(&format!("{}/prod", outdated[0]), switch_off).await;

    let mut second = start_server(&mut lines).await;
    reconfigure(&second, &lines).await;
    let mut third = start_server(&mut lines).await;
    reconfigure(&third, &lines).await;
    writes(&proxied).await;

    // The member list is no way around a proxy.
    old_proxy.refuse().await;
    old_proxy.cut(Close::Reset);
    stays_disconnected(&proxied).await;
    old_proxy.resume().await;
    writes(&proxied).await;

    let (new_proxy, current) = (proxy(second.address()).await, format!("{},{}", second.address(), third.address()));
    let valid = [
        second.address().to_string(),
        new_proxy.address().to_string(),
        format!("localhost:{}", third.address().port()),
        format!("{},{current}", old.address()),
    ];
    let others = futures::future::join_all(valid.iter().map(|servers| client(servers))).await;
    reconfigure(&second, &lines[1..]).await;
    let warned = async |address: &str, outdated: &str, remedy: &str| {
        let text = format!("address=zk://{address} outdated={outdated} current={current};");
        log::provoke(&["out of date", &text, remedy], async || ()).await;
    };
    let (later, now) = ("before the next restart", "restart before the last old server stops");
    for (index, path, remedy) in [(0, "/prod", later), (0, "", later), (0, "/prod", now), (1, "/prod", now)] {
        warned(&format!("{}{path}", outdated[index]), &outdated[index], remedy).await;
    }
    old_proxy.silence();
    old.kill().await.expect("a running server");
    for rig in others.iter().chain([&direct, &admin, &client(&current).await]) {
        writes(rig).await;
    }
    tokio::join!(stays_disconnected(&proxied), stays_disconnected(&pinned));

    // This client did not see the change.
    let partial = format!("{},{}", old.address(), second.address());
    let _late = client(&partial).await;
    warned(&format!("{partial}/prod"), &outdated[0], now).await;
    for servers in valid.iter().chain([&current]) {
        assert_eq!(log::count(&["out of date", &format!("address=zk://{servers}/prod ")]), 0, "{servers}");
    }

    // A learned address now leads to another ensemble, which has a cluster at the same path.
    second.kill().await.expect("a running server");
    third.kill().await.expect("a running server");
    let foreign = ZooKeeperServer::builder().port(second.address().port()).start().await.expect("the server starts");
    create_cluster(&foreign, b"theirs").await;
    for rig in [&direct, &admin] {
        let text = "does not show this cluster";
        let is_refusal =
            |event: &KeeperEvent| matches!(event, KeeperEvent::Trouble(cause) if cause.text.contains(text));
        rig.wait_count(1, "a refusal", is_refusal).await;
        stays_disconnected(rig).await;
    }
}
