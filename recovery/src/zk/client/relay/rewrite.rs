//! Replaces `Create2` with `Create` inside multi requests.
//!
//! The two operations have the same request body, so only the opcode changes. The client library accepts either
//! reply.

const CREATE: i32 = 1;
const DELETE: i32 = 2;
const SET_DATA: i32 = 5;
const CHECK: i32 = 13;
const MULTI: i32 = 14;
const CREATE2: i32 = 15;

/// The request could not be parsed to its end. It may still contain a `Create2` and must not be sent.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Malformed;

/// Rewrites one request, given without its length prefix. Requests other than multi are left unchanged.
pub(super) fn use_plain_create(request: &mut [u8]) -> Result<(), Malformed> {
    let mut fields = Fields(request);
    fields.int()?; // xid
    if fields.int()? != MULTI {
        return Ok(());
    }
    loop {
        let opcode = fields.array::<4>()?;
        let [done] = *fields.array()?;
        fields.int()?; // error code
        if done != 0 {
            return if fields.0.is_empty() { Ok(()) } else { Err(Malformed) };
        }
        fields.skip_buffer()?; // path
        match i32::from_be_bytes(*opcode) {
            CREATE | CREATE2 => {
                *opcode = CREATE.to_be_bytes();
                fields.skip_buffer()?; // data
                fields.skip_acl()?;
            }
            SET_DATA => fields.skip_buffer()?,
            DELETE | CHECK => {}
            _ => return Err(Malformed),
        }
        fields.int()?; // create flags, or expected version
    }
}

/// The unread part of a request, in ZooKeeper's Jute encoding.
struct Fields<'a>(&'a mut [u8]);

impl<'a> Fields<'a> {
    fn array<const N: usize>(&mut self) -> Result<&'a mut [u8; N], Malformed> {
        self.0.split_off_mut(..N).and_then(<[u8]>::first_chunk_mut).ok_or(Malformed)
    }

    fn int(&mut self) -> Result<i32, Malformed> {
        self.array().map(|bytes| i32::from_be_bytes(*bytes))
    }

    /// The length of a buffer or list. Jute encodes null as -1.
    fn length(&mut self) -> Result<usize, Malformed> {
        match self.int()? {
            -1 => Ok(0),
            length => usize::try_from(length).map_err(|_| Malformed),
        }
    }

    fn skip_buffer(&mut self) -> Result<(), Malformed> {
        let length = self.length()?;
        self.0.split_off_mut(..length).map(drop).ok_or(Malformed)
    }

    fn skip_acl(&mut self) -> Result<(), Malformed> {
        for _ in 0..self.length()? {
            self.int()?; // permissions
            self.skip_buffer()?; // scheme
            self.skip_buffer()?; // id
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn header(opcode: i32, done: bool) -> Vec<u8> {
        [&opcode.to_be_bytes()[..], &[done.into()], &[0xff; 4]].concat()
    }

    /// A null buffer, or one whose content looks like `Create2` headers.
    fn buffer(rng: &mut StdRng) -> Vec<u8> {
        let length: i32 = rng.random_range(-1..30);
        let content = header(CREATE2, false).into_iter().cycle().take(length.max(0) as usize);
        length.to_be_bytes().into_iter().chain(content).collect()
    }

    /// A random multi that starts with a create and uses the opcode `create` for every create.
    fn multi(seed: u64, create: i32) -> Vec<u8> {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut request = [CREATE2, MULTI].map(i32::to_be_bytes).concat();
        let mut opcode = create;
        for _ in 0..rng.random_range(1..8) {
            request.extend([header(opcode, false), buffer(rng)].concat());
            if opcode == create || opcode == SET_DATA {
                request.extend(buffer(rng));
            }
            if opcode == create {
                let entries: i32 = rng.random_range(0..3);
                request.extend(entries.to_be_bytes());
                for _ in 0..entries {
                    request.extend([CREATE2.to_be_bytes().to_vec(), buffer(rng), buffer(rng)].concat());
                }
            }
            request.extend(CREATE2.to_be_bytes());
            opcode = [create, DELETE, SET_DATA, CHECK][rng.random_range(0..4)];
        }
        [request, header(-1, true)].concat()
    }

    #[test]
    fn only_the_opcodes_of_creates_change() {
        for seed in 0..500 {
            let mut request = multi(seed, CREATE2);
            assert_eq!(use_plain_create(&mut request), Ok(()), "seed {seed}");
            assert_eq!(request, multi(seed, CREATE), "seed {seed}");
        }
    }

    #[test]
    fn truncated_padded_and_unknown_operations_are_rejected() {
        const CREATE_TTL: i32 = 21;
        for seed in 0..50 {
            let mut request = multi(seed, CREATE2);
            for length in 0..request.len() {
                assert_eq!(use_plain_create(&mut request[..length]), Err(Malformed), "seed {seed}");
            }
            request.push(0);
            assert_eq!(use_plain_create(&mut request), Err(Malformed), "seed {seed}");
            assert_eq!(use_plain_create(&mut multi(seed, CREATE_TTL)), Err(Malformed), "seed {seed}");
        }
    }

    #[test]
    fn other_requests_are_unchanged() {
        let mut request = multi(0, CREATE2);
        request[4..8].copy_from_slice(&CREATE2.to_be_bytes());
        let original = request.clone();
        assert_eq!((use_plain_create(&mut request), request), (Ok(()), original));
    }
}
