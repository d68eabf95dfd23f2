//! `bequest leader`: prints a group's leader, once or at every change.

use std::io::{self, ErrorKind};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use bequest::election::{DetectedLeader, LeaderDetector};
use serde_json::json;

use crate::keys::Keys;
use crate::logging::write_line;
use crate::options::Leader;
use crate::output::Row;

const NO_LEADER: u8 = 3;

pub(crate) async fn leader(options: Leader, keys: &Keys) -> Result<ExitCode> {
    let Leader { place, watch, format, session_timeout } = options;
    let mut detector =
        LeaderDetector::with_session_timeout(keys.address(&place.cluster.zk), &place.group, session_timeout)?;
    loop {
        let leader = detector.next().await?.map(row);
        ensure!(
            watch || detector.is_connected(),
            "no answer from zookeeper: address={}; check that it runs, then try again",
            place.cluster.without_credentials()
        );
        let line = if format.json {
            json!({ "leader": leader.as_ref().map(Row::json) }).to_string()
        } else {
            leader.as_ref().map_or_else(|| "no leader".to_owned(), Row::text)
        };
        match write_line(io::stdout(), &line) {
            Err(error) if error.kind() != ErrorKind::BrokenPipe => return Err(error).context("cannot write to stdout"),
            Ok(()) if watch => {}
            _ => return Ok(if watch || leader.is_some() { ExitCode::SUCCESS } else { NO_LEADER.into() }),
        }
    }
}

fn row(leader: DetectedLeader) -> Row {
    Row(vec![
        ("node", leader.node.0.into()),
        ("term", leader.term.into()),
        ("client", leader.addresses.client.into()),
        ("peer", leader.addresses.peer.into()),
    ])
}
