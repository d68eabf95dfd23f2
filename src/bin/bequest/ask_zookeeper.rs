//! `bequest ask-zookeeper`: sends a four-letter word, which `nc` cannot do on a port with TLS.

use std::time::Duration;

use anyhow::{Context, Result};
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
    let answer = asked.unwrap_or_else(|late| Err(late.into())).with_context(|| format!("no answer from {server}"))?;
    anyhow::ensure!(!answer.is_empty(), "no answer from {server}; if it requires TLS, pass --secret-file or --zk-ca");
    // `mntr` separates its columns by tabs, which `print` would escape.
    answer.lines().for_each(|line| print(&line.replace('\t', " ")));
    Ok(())
}
