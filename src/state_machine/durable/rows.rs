//! The rows of a [`DurableStateMachine`]: the applier's, and one more for the applied index.
//!
//! That row's value is a format byte and a big-endian `u64`. As a row, the index cannot be stored without the others.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{CopyKind, DurableStateMachine};
use crate::state_machine::files::{Error, Result};
use crate::state_machine::traits::CopyIndex;
use crate::{Recovered, RowChange};

const KEY: &[u8] = b"index";
const FORMAT: u8 = 1;

pub(super) type Rows = BTreeMap<Bytes, Bytes>;

pub(super) fn index_row(applied: u64) -> (Bytes, Bytes) {
    (Bytes::from_static(KEY), [&[FORMAT][..], &applied.to_be_bytes()].concat().into())
}

fn stored(machine: &impl DurableStateMachine) -> Result<Rows> {
    Ok(machine.rows()?.into_iter().map(|(key, value)| (key.into(), value.into())).collect())
}

pub(super) fn recover(machine: &impl DurableStateMachine) -> Result<Recovered> {
    decode(stored(machine)?)
}

pub(super) fn of_copy(copy: &impl DurableStateMachine) -> Result<CopyIndex> {
    let rows = stored(copy)?;
    // An imported state has no index.
    if !rows.contains_key(KEY) {
        return Ok(CopyIndex::Unknown);
    }
    Ok(match copy.copy_kind() {
        CopyKind::View => CopyIndex::Exact(decode(rows)?.applied),
        CopyKind::Late => CopyIndex::Late(decode(rows)?),
        CopyKind::DataOnly => CopyIndex::Unknown,
    })
}

fn decode(mut rows: Rows) -> Result<Recovered> {
    let applied = match rows.remove(KEY).as_deref() {
        None if rows.is_empty() => 0,
        Some(&[FORMAT, ref index @ ..]) if index.len() == 8 => u64::from_be_bytes(index.try_into()?),
        found => {
            let found =
                found.map_or("nothing".to_owned(), |value| format!("\"{:.40}\"", value.escape_ascii().to_string()));
            return Err(format!(
                "cannot read the state machine's index row: found {found}, expected format={FORMAT} bytes=9; run a \
                 newer release, or delete the state machine's data to rebuild it"
            )
            .into());
        }
    };
    Ok(Recovered { applied, rows: rows.into_iter().collect() })
}

/// Checks that `machine` has stored the `changes` of its last commit.
pub(super) fn check_commit(machine: &impl DurableStateMachine, changes: &[RowChange]) -> Result<()> {
    let rows = stored(machine)?;
    match changes.iter().find(|(key, value)| rows.get(key) != value.as_ref()) {
        Some((key, _)) => Err(mismatch("commit", key)),
        None => Ok(()),
    }
}

/// Checks that `machine` has exactly the `expected` rows after a call of `method`.
pub(super) fn check_all(machine: &impl DurableStateMachine, expected: &Rows, method: &str) -> Result<()> {
    let rows = stored(machine)?;
    match expected.keys().chain(rows.keys()).find(|key| rows.get(*key) != expected.get(*key)) {
        Some(key) => Err(mismatch(method, key)),
        None => Ok(()),
    }
}

/// Replaces all rows of `machine` in one commit.
pub(super) fn replace(machine: &mut impl DurableStateMachine, new: &Rows) -> Result<()> {
    let deleted = stored(machine)?.into_keys().filter(|key| !new.contains_key(key)).map(|key| (key, None));
    let changes: Vec<_> = deleted.chain(new.iter().map(|(key, value)| (key.clone(), Some(value.clone())))).collect();
    machine.commit(&changes)?;
    check_all(machine, new, "commit")
}

fn mismatch(method: &str, key: &[u8]) -> Error {
    format!(
        "`rows` does not return what `{method}` was given: key=\"{}\"; fix these methods, then delete the state \
         machine's data to rebuild it",
        key.escape_ascii()
    )
    .into()
}
