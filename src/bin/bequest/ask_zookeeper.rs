//! `bequest ask-zookeeper`: sends a four-letter word, which `nc` cannot do on a port with TLS.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bequest::config::Address;
use bequest::unstable::zookeeper_security;
use bequest_recovery::zookeeper::four_letter_word;

use crate::keys::Keys;
use crate::logging::print;
use crate::options::AskZookeeper;

const TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn ask(AskZookeeper { server, word }: AskZookeeper, keys: &Keys) -> Result<()> {
    let address: Address = format!("zk://{server}").parse()?;
    let security = zookeeper_security(&keys.credentials);
    let asked = tokio::time::timeout(TIMEOUT, four_letter_word(&address.servers[0], &word, &security)).await;
    // A port with TLS waits for more bytes than a command has.
    let silent =
        || format!("no answer from {server}; check that it serves. If it has TLS, pass --secret-file or --zk-ca");
    let answer = asked.with_context(silent)?.with_context(|| format!("no answer from {server}"))?;
    ensure!(!answer.is_empty(), silent());
    // `mntr` separates its columns by tabs, which `print` would escape.
    answer.lines().for_each(|line| print(&line.replace('\t', " ")));
    Ok(())
}
