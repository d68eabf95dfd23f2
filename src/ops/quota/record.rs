//! Parses ZooKeeper's quota records, such as `count=-1,bytes=-1=;byteHardLimit=4096;countHardLimit=-1`.

/// Returns the named values, or `None` if the record is malformed. One that is absent or negative is not set.
pub(crate) fn values(record: &[u8], names: [&str; 2]) -> Option<[Option<u64>; 2]> {
    let mut values = [None; 2];
    for pair in std::str::from_utf8(record).ok()?.split([',', ';']).filter(|pair| !pair.is_empty()) {
        let mut parts = pair.split('=');
        let name = parts.next()?;
        let value = parts.next()?.parse::<i64>().ok()?;
        if let Some(at) = names.iter().position(|wanted| *wanted == name) {
            values[at] = value.try_into().ok();
        }
    }
    Some(values)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const HARD: [&str; 2] = ["byteHardLimit", "countHardLimit"];

    #[test]
    fn any_limits_are_read_back_and_a_corrupt_number_is_not_an_absent_one() {
        assert_eq!(values(b"count=5,bytes=7", HARD), Some([None, None]));
        for seed in 0..2000 {
            let mut random = StdRng::seed_from_u64(seed);
            let limits @ [bytes, count] = [(); 2].map(|()| random.random::<i64>() >> random.random_range(0..64));
            let mut record = format!("count=3,bytes=-1=;byteHardLimit={bytes};countHardLimit={count}").into_bytes();
            assert_eq!(values(&record, HARD), Some(limits.map(|limit| limit.try_into().ok())), "seed={seed}");
            record.push(random.random_range(b'A'..=u8::MAX));
            assert_eq!(values(&record, HARD), None, "seed={seed}");
        }
    }
}
