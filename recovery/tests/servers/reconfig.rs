//! An ensemble whose servers are replaced with `reconfig`.

use bequest_harness::{free_address, Close, ZooKeeperServer};
use bequest_recovery::zookeeper::Config;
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

async fn client(servers: &str) -> Rig {
    let rig = Rig::start(Config::new(format!("zk://{servers}").parse().expect("a valid address")));
    writes(&rig).await;
    rig
}

#[tokio::test]
async fn clients_outlive_every_configured_server_and_only_outdated_addresses_are_reported() {
    log::capture();
    let mut lines = Vec::new();
    let mut old = start_server(&mut lines).await;
    let old_proxy = proxy(old.address()).await;
    let outdated = [old.address().to_string(), old_proxy.address().to_string()];
    let (direct, proxied) = (client(&outdated[0]).await, client(&outdated[1]).await);

    // Without a change, the member list is no way around a proxy.
    old_proxy.refuse().await;
    old_proxy.cut(Close::Reset);
    for _ in 0..3 {
        assert!(is_unknown(&proxied.ask(get("/")).await));
    }
    old_proxy.resume().await;
    writes(&proxied).await;

    let second = start_server(&mut lines).await;
    reconfigure(&second, &lines).await;
    let third = start_server(&mut lines).await;
    reconfigure(&third, &lines).await;
    let (new_proxy, current) = (proxy(second.address()).await, format!("{},{}", second.address(), third.address()));
    let valid = [
        second.address().to_string(),
        new_proxy.address().to_string(),
        format!("localhost:{}", third.address().port()),
        format!("{},{current}", old.address()),
    ];
    let others = futures::future::join_all(valid.iter().map(|servers| client(servers))).await;
    reconfigure(&second, &lines[1..]).await;
    let warned = async |servers: &str, outdated: &str| {
        let text = format!("address=zk://{servers} outdated={outdated} current={current};");
        log::provoke(&["out of date", &text], async || ()).await;
    };
    for servers in &outdated {
        warned(servers, servers).await;
    }
    old_proxy.silence();
    old.kill().await.expect("a running server");
    for rig in others.iter().chain([&direct, &proxied, &client(&current).await]) {
        writes(rig).await;
    }

    // This client did not see the change.
    let partial = format!("{},{}", old.address(), second.address());
    let _late = client(&partial).await;
    warned(&partial, &outdated[0]).await;
    for servers in valid.iter().chain([&current]) {
        assert_eq!(log::count(&["out of date", &format!("address=zk://{servers} ")]), 0, "{servers}");
    }
}
