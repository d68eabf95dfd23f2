//! A bank workload (I5). A transfer that is only partly applied changes the sum of the accounts, and a lost or repeated
//! one changes the balances.

/// The number of accounts.
pub const ACCOUNTS: usize = 5;

/// Each account's opening balance.
pub const OPENING: i64 = 100;

// Keys from this one on do not name lists. Each encodes the two accounts of a transfer.
const TRANSFERS: u64 = 1 << 32;

/// Each account's change from its opening balance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Accounts(pub [i64; ACCOUNTS]);

/// The key of transfers from one account to another.
pub fn transfer(from: usize, to: usize) -> u64 {
    TRANSFERS + (from * ACCOUNTS + to) as u64
}

/// The two accounts that a key encodes, or `None` if it names a list.
pub fn between(key: u64) -> Option<(usize, usize)> {
    let pair = usize::try_from(key.checked_sub(TRANSFERS)?).ok().filter(|pair| *pair < ACCOUNTS * ACCOUNTS)?;
    Some((pair / ACCOUNTS, pair % ACCOUNTS))
}

impl Accounts {
    /// Moves an amount that is derived from `value`. Returns `false`, and moves nothing, if that would overdraw the
    /// account.
    pub fn transfer(&mut self, (from, to): (usize, usize), value: u64) -> bool {
        let amount = 1 + (value % 90) as i64;
        if OPENING + self.0[from] < amount {
            return false;
        }
        self.0[from] -= amount;
        self.0[to] += amount;
        true
    }

    /// Whether every account has its opening balance.
    pub fn untouched(&self) -> bool {
        self.0 == [0; ACCOUNTS]
    }

    /// Checks that the sum is unchanged and that no account is overdrawn.
    pub fn check(&self) {
        assert_eq!(self.0.iter().sum::<i64>(), 0, "I5: the accounts' sum changed: {self:?}");
        assert!(self.0.iter().all(|change| OPENING + change >= 0), "I5: overdrawn: {self:?}");
    }
}
