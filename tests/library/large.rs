//! Commands that are too large for one entry.

use std::time::Duration;

use bequest::limits::{LARGE_PROPOSAL_BYTES_MAX, PROPOSAL_BYTES_MAX, default_limits};
use bequest::testkit::Cluster;
use bequest::{Limits, MachineError, ProposeError, Restore, Snapshot, StateMachine};
use bytes::Bytes;

use crate::TestResult;

/// Counts commands, and answers each with the count and the command's checksum.
#[derive(Clone, Default)]
struct Checksums(u64);

fn answer(count: u64, command: &[u8]) -> Bytes {
    format!("{count} {} {:08x}", command.len(), crc32c::crc32c(command)).into()
}

impl StateMachine for Checksums {
    fn apply(&mut self, _: u64, command: &Bytes) -> Bytes {
        self.0 += 1;
        answer(self.0, command)
    }

    fn query(&self, _: &[u8]) -> Result<Bytes, MachineError> {
        Ok(self.0.to_string().into())
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        Ok(Box::new(self.clone()))
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        Ok(Box::new(Restoring(self, 0)))
    }
}

impl Snapshot for Checksums {
    fn write_to(self: Box<Self>, chunk: &mut dyn FnMut(Bytes) -> Result<(), MachineError>) -> Result<(), MachineError> {
        chunk(self.0.to_be_bytes().to_vec().into())
    }
}

struct Restoring<'a>(&'a mut Checksums, u64);

impl Restore for Restoring<'_> {
    fn write(&mut self, chunk: Bytes) -> Result<(), MachineError> {
        self.1 = u64::from_be_bytes(chunk[..].try_into().map_err(|_| MachineError::new("not a count"))?);
        Ok(())
    }

    fn finish(self: Box<Self>, _: u64, _: &[(Bytes, Bytes)]) -> Result<(), MachineError> {
        self.0.0 = self.1;
        Ok(())
    }
}

/// No two parts of it are equal.
fn command(size: usize) -> Bytes {
    let period: Vec<u8> = (0..251).collect();
    Bytes::from(period.repeat(size / period.len() + 1)).slice(..size)
}

const PATIENT: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_command_takes_effect_once_on_every_path() -> TestResult {
    // A failover would fail the leader's own proposal, so a loaded host must not cause one.
    let builder = Cluster::builder(|_, _| Checksums::default());
    let mut cluster = builder.configure(|node| node.election_timeout(Duration::from_secs(5))).start().await?;
    let leader = cluster.leader().await?;
    let (group, forwarder) = (cluster.group(leader)?, cluster.client(3 - leader)?.with_timeout(PATIENT));
    let (size, limit) = (LARGE_PROPOSAL_BYTES_MAX + 1, LARGE_PROPOSAL_BYTES_MAX);
    assert_eq!(group.client().proposal_bytes_max(), limit);
    assert_eq!(group.propose(command(size)).await, Err(ProposeError::ProposalTooLarge { size, limit }));

    let largest = command(limit);
    assert_eq!(group.propose(largest.clone()).await?, answer(1, &largest));
    let request = forwarder.open_session().await?.request(largest.clone())?;
    assert_eq!(request.send().await?, answer(2, &largest));
    assert_eq!(request.send().await?, answer(2, &largest), "a retry");

    cluster.wipe(1).await?;
    cluster.wipe(2).await?;
    cluster.restart(1).await?;
    assert_eq!(cluster.client(1)?.with_timeout(PATIENT).read("").await?, "2");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_of_half_the_wal_keep_passing_while_snapshots_make_room() -> TestResult {
    let limits = Limits { wal_bytes: 4 << 20, ..default_limits() };
    let mut cluster = Cluster::builder(|_, _| Checksums::default()).limits(limits).start().await?;
    let sizes = [2 << 20, PROPOSAL_BYTES_MAX + 65, 2 << 20, 10, 2 << 20, 3 << 19, 2 << 20];
    for (count, size) in (1..).zip(sizes) {
        let client = cluster.client(count % 2 + 1)?.with_timeout(PATIENT);
        assert_eq!(client.proposal_bytes_max(), 2 << 20);
        let request = client.open_session().await?.request(command(size))?;
        let result = match request.send().await {
            // The follower fell behind the trimmed WAL and restored a snapshot.
            Err(ProposeError::Unknown) => request.send().await,
            result => result,
        };
        assert_eq!(result?, answer(count, &command(size)));
    }
    cluster.wipe(1).await?;
    cluster.wipe(2).await?;
    cluster.restart(2).await?;
    assert_eq!(cluster.client(2)?.with_timeout(PATIENT).read("").await?, sizes.len().to_string());
    Ok(())
}
