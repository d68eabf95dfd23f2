//! The row that binds a durable state to its group and proves that its session rows are complete.
//!
//! Every commit and restore rewrites the row, so it is atomic with the state. It is local and never part of a snapshot.
//! The value is a format byte, the group's UUID, and three big-endian `u64`: the applied index and the session table's
//! [fingerprint](SessionTable::fingerprint).

use bequest_recovery::record::Uuid;
use bytes::{Buf, BufMut, Bytes};

use super::audit::SessionAudit;
use super::sessions::SessionTable;
use crate::error::GroupError;

const KEY: &[u8] = b"group";
const FORMAT: u8 = 1;
const VALUE_BYTES: usize = 1 + 16 + 3 * 8;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Binding {
    group: Uuid,
    applied: u64,
    fingerprint: [u64; 2],
}

impl Binding {
    pub(super) fn new(group: Uuid, applied: u64, sessions: &SessionTable) -> Self {
        Self { group, applied, fingerprint: sessions.fingerprint() }
    }

    pub(super) fn to_row(&self) -> (Bytes, Bytes) {
        let mut value = Vec::with_capacity(VALUE_BYTES);
        value.put_u8(FORMAT);
        value.put_slice(&self.group.0);
        value.put_u64(self.applied);
        for part in &self.fingerprint {
            value.put_u64(*part);
        }
        (Bytes::from_static(KEY), value.into())
    }

    /// Whether these are all the sessions that the bound state had.
    pub(super) fn covers(&self, sessions: &SessionTable) -> bool {
        self.fingerprint == sessions.fingerprint()
    }

    /// Removes the binding from recovered rows, which leaves the session rows.
    pub(super) fn take_from(rows: &mut Vec<(Bytes, Bytes)>) -> Result<Option<Self>, GroupError> {
        let row = rows.extract_if(.., |(key, _)| *key == KEY).last();
        row.map(|(_, value)| Self::decode(&value)).transpose()
    }

    fn decode(mut value: &[u8]) -> Result<Self, GroupError> {
        let bytes = value.len();
        let format = value.try_get_u8().unwrap_or(0);
        if (bytes, format) != (VALUE_BYTES, FORMAT) {
            let message = format!(
                "cannot read the state machine's group row: format={format} bytes={bytes}, expected format={FORMAT} \
                 bytes={VALUE_BYTES}; run a newer release, or delete the state machine's data to rebuild it"
            );
            return Err(GroupError::Failed { message });
        }
        let group = Uuid(value.get_u128().to_be_bytes());
        Ok(Self { group, applied: value.get_u64(), fingerprint: [value.get_u64(), value.get_u64()] })
    }
}

/// Checks a recovered state against its stored binding. Returns an audit if there is no current binding.
pub(super) fn verify(
    stored: Option<Binding>,
    group: Uuid,
    applied: u64,
    sessions: &SessionTable,
) -> Result<Option<SessionAudit>, GroupError> {
    match stored {
        // An empty state fits any group.
        _ if applied == 0 => Ok(None),
        Some(stored) if stored.group != group => Err(GroupError::ForeignState { stored: stored.group, joined: group }),
        // A state machine may report the index of its last command, which can be lower than that of its last commit.
        Some(stored) if stored.applied >= applied => match stored.covers(sessions) {
            true => Ok(None),
            false => Err(GroupError::RowsLost { applied }),
        },
        _ => Ok(Some(SessionAudit::new(sessions, applied))),
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::command::SessionRequest;

    const GROUP: Uuid = Uuid(*b"0123456789abcdef");

    fn sessions() -> SessionTable {
        let mut table = SessionTable::default();
        let request = SessionRequest { session: 2, sequence: 1, lowest_open: 1 };
        table.open(2);
        table.open(3);
        table.admit(4, request, b"command");
        table.record(request, b"command", b"ok");
        table
    }

    #[test]
    fn format_1_is_stable() {
        let fixture = b"\x010123456789abcdef\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x4a";
        let row = (Bytes::from_static(b"group"), Bytes::from_static(fixture));
        let binding = Binding::new(GROUP, 9, &sessions());
        assert_eq!(binding.to_row(), row);
        assert_eq!(Binding::take_from(&mut vec![row]), Ok(Some(binding)));
    }

    #[test]
    fn a_lost_session_or_response_row_is_detected() {
        for lost in [None, Some(1), Some(2)] {
            let mut rows = sessions().rows();
            let expected = lost.map(|at| rows.remove(at)).map(|_| GroupError::RowsLost { applied: 9 });
            let recovered = SessionTable::from_rows(&rows, 9).expect("well-formed rows");
            assert_eq!(verify(Some(Binding::new(GROUP, 9, &sessions())), GROUP, 9, &recovered).err(), expected);
        }
    }

    #[test]
    fn arbitrary_values_round_trip_or_are_rejected() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..5000 {
            let value: Vec<u8> = (0..random.random_range(0..50)).map(|_| random.random_range(0..3)).collect();
            match Binding::decode(&value) {
                Ok(binding) => assert_eq!(binding.to_row().1, value),
                Err(_) => assert!(value.len() != VALUE_BYTES || value[0] != FORMAT, "{value:?}"),
            }
        }
    }
}
