//! Simulated connections of mixed speeds and sizes.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const BYTES_MAX: usize = 256 << 20;
const RESPONSE_BYTES_MAX: usize = 128 << 20;

struct Claim {
    holder: Holder,
    bytes: usize,
    ticket: Option<u64>,
}

impl Claim {
    fn new(pool: &mut Pool<()>, connection: usize, weight: usize, bytes: usize) -> Self {
        let holder = Holder::new(connection, weight, bytes);
        Self { holder, bytes, ticket: (!pool.try_claim(holder, bytes)).then(|| pool.claim(holder, bytes, ())) }
    }

    fn waits(&self, pool: &Pool<()>) -> bool {
        self.ticket.is_some_and(|ticket| pool.waiters.contains_key(&ticket))
    }

    fn end(&self, pool: &mut Pool<()>) {
        pool.release(self.holder, self.bytes, self.ticket);
    }
}

fn size(random: &mut StdRng, bytes_max: usize) -> usize {
    1 + (random.random_range(0..bytes_max) >> random.random_range(0..14))
}

/// Checks the bound, and that a quiet connection waits only if responses of its own size have used up their reserve.
fn check(pool: &mut Pool<()>, claims: &[Claim], quiet_bytes: usize, seed: u64) {
    let granted = Vec::from_iter(claims.iter().filter(|claim| !claim.waits(pool)));
    let total = granted.iter().map(|claim| claim.bytes).sum::<usize>();
    let reserve = BYTES_MAX / RESERVE_DIVISOR;
    let excess = CLASSES * reserve + CLASS_BYTES_MAX.iter().sum::<usize>() + RESPONSE_BYTES_MAX;
    assert!(total == pool.bytes && total <= BYTES_MAX + excess, "seed={seed} total={total}");

    let quiet = Claim::new(pool, usize::MAX, 1, quiet_bytes);
    let similar = granted.iter().filter(|claim| claim.holder.class == quiet.holder.class);
    let is_full = total >= BYTES_MAX && similar.map(|claim| claim.bytes).sum::<usize>() >= reserve;
    assert_eq!(quiet.waits(pool), is_full, "seed={seed}");
    let queue = pool.classes[quiet.holder.class].queue.values();
    let mut ahead = queue.take_while(|holder| is_full && **holder != quiet.holder);
    assert!(ahead.all(|holder| pool.holdings[holder].bytes == 0), "seed={seed}: it waits behind one that holds more");
    quiet.end(pool);
}

#[test]
fn memory_is_bounded_and_every_claim_is_served_but_none_behind_a_larger_holder() {
    for seed in 0..24 {
        let random = &mut StdRng::seed_from_u64(seed);
        let pool = &mut Pool::new(BYTES_MAX);
        let count = [1, 2, 7, 40, 300, 2_000][seed as usize % 6];
        let weight = [1, 8][random.random_range(0..2)];
        let connections = Vec::from_iter((0..count).map(|_| (random.random_range(0.05..1.0), size(random, 1 << 30))));
        let mut claims = Vec::new();
        for step in 0.. {
            for _ in 0..if step < 10 { 20 + count / 3 } else { 0 } {
                let connection = random.random_range(0..count);
                let bytes = size(random, connections[connection].1).min(RESPONSE_BYTES_MAX);
                claims.push(Claim::new(pool, connection, weight, bytes));
            }
            check(pool, &claims, size(random, RESPONSE_BYTES_MAX), seed);
            if claims.is_empty() {
                break;
            }
            assert!(claims.iter().any(|claim| !claim.waits(pool)), "seed={seed}: all claims wait");
            claims.retain(|claim| {
                let chance = if claim.waits(pool) { 0.002 } else { connections[claim.holder.connection].0 };
                random.random_bool(chance).then(|| claim.end(pool)).is_none()
            });
        }
        assert!(pool.holdings.is_empty() && pool.waiters.is_empty(), "seed={seed}");
    }
}

#[test]
fn connections_with_many_waiting_claims_take_turns() {
    let pool = &mut Pool::new(1);
    let mut claims = Vec::from_iter([0, 0, 0, 1, 1, 2].map(|connection| Claim::new(pool, connection, 1, 100)));
    let served = [(); 6].map(|()| {
        let claim = claims.remove(claims.iter().position(|claim| !claim.waits(pool)).expect("a granted claim"));
        claim.end(pool);
        claim.holder.connection
    });
    assert_eq!(served, [0, 0, 1, 2, 0, 1]);
}
