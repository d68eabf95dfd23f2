//! `/ui` in a real browser.

use bequest::Node;

use super::browser::Browser;
use super::metrics::scrape_until;
use super::{SMALL_LIMITS, write_until_two_snapshots};
use crate::support::http::send;
use crate::support::processes::ProcessCluster;
use crate::support::program::{check, command};

const MARKUP: &str = "</code></main><img src=x onerror=alert(1)>";

fn shows(selector: &str, text: &str) -> String {
    format!("document.querySelector({selector:?})?.innerText.includes({text:?})")
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_page_follows_a_failover_and_shows_markup_as_text() {
    let (mut single, mut browser) = tokio::join!(ProcessCluster::single(&SMALL_LIMITS), Browser::start());
    let ([first, second], zk) = (single.addresses(), single.zk.clone());
    check(command(&zk, "member add 3"), 0, "added").await;
    let dir = tempfile::tempdir().expect("a directory");
    let third = Node::builder(3).zookeeper(&zk).listen("127.0.0.1:0").data_dir(dir.path()).client_address(MARKUP);
    let third = third.candidate(false).open().await.expect("an embedded node");
    third.join_key_value("kv").await.expect("a member");
    // With this timeout, only the leader's death causes a failover.
    single.nodes[1].options.extend(["--election-timeout".into(), "30s".into()]);
    scrape_until(first, r#"leader{group="kv"}"#, |leads| leads == 1.0).await;
    single.nodes[1].start();
    write_until_two_snapshots(first).await;
    scrape_until(first, r#"follower_lag_entries{group="kv",peer="2"}"#, |lag| lag == 0.0).await;

    let response = send(second, "GET", "/ui", &[], b"").await;
    assert!(response.header("content-security-policy").is_some_and(|policy| policy.starts_with("default-src 'none'")));
    browser.open(&format!("http://{second}/ui")).await;
    for (selector, text) in
        [(".leader", "node 1"), (".nodes", MARKUP), (".group", "of 256 KiB"), (".zookeeper", single.zookeeper.chroot())]
    {
        browser.wait_for(&shows(selector, text)).await;
    }
    assert_eq!(browser.evaluate("getComputedStyle(document.querySelector('main')).maxWidth").await, "1080px");
    browser.wait_for(&format!("!{}", shows(".nodes", "unreachable"))).await;

    single.nodes[0].kill().await;
    for (selector, text) in [(".leader", "node 2"), (".nodes", "unreachable"), (".failovers", "leader died")] {
        browser.wait_for(&shows(selector, text)).await;
    }
    assert_eq!(browser.evaluate("document.querySelectorAll('.failovers rect').length").await, 5);
    browser.wait_for(&shows(".nodes", MARKUP)).await;
    assert_eq!(browser.evaluate("document.querySelectorAll('img, form, button, a').length").await, 0);
    browser.screenshot("ui-after-failover").await;
    assert_eq!(browser.log, [""; 0], "the page breaks its own policy, or loads something");

    // A page of the node's own origin is the best case for a browser.
    browser.open(&format!("http://{second}/status")).await;
    let post = "fetch('/leader/transfer', { method: 'POST', headers: { 'content-type': 'application/json' }, \
        body: '{\"group\":\"kv\"}' }).then(response => response.status)";
    assert_eq!(browser.evaluate(post).await, 403);

    browser.open(&format!("http://{second}/ui")).await;
    single.nodes[1].kill().await;
    browser.wait_for(&shows("body", "This node does not answer")).await;
    browser.close().await;
}
