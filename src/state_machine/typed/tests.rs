use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::IpAddr;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Deserialize;

use super::*;

/// A register whose commands return the previous value.
#[derive(Clone, Serialize, Deserialize)]
struct Register<T>(T);

impl<T: Clone + Serialize + DeserializeOwned + Send + 'static> TypedStateMachine for Register<T> {
    type Command = T;
    type Answer = T;
    type Query = ();
    type QueryAnswer = T;

    fn apply(&mut self, value: T) -> T {
        std::mem::replace(&mut self.0, value)
    }

    fn query(&self, (): ()) -> T {
        self.0.clone()
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Tree {
    Empty,
    Leaf(String, Option<i64>),
    Branch { child: Box<Tree> },
}

fn tree(depth: usize, leaf: Tree) -> Tree {
    (0..depth).fold(leaf, |child, _| Tree::Branch { child: Box::new(child) })
}

fn snapshot(state: impl TypedStateMachine) -> Result<Vec<Bytes>, MachineError> {
    let mut chunks = Vec::new();
    Typed::new(state).snapshot()?.write_to(&mut |chunk| {
        chunks.push(chunk);
        Ok(())
    })?;
    Ok(chunks)
}

fn restore(machine: &mut impl StateMachine, chunks: &[Bytes]) -> Result<(), MachineError> {
    let mut restore = machine.restore()?;
    chunks.iter().try_for_each(|chunk| restore.write(chunk.clone()))?;
    restore.finish(1, &[])
}

fn assert_round_trip<T: Serialize + DeserializeOwned + Debug>(value: T) {
    let decoded: T = codec::decode(&codec::encode(&value).expect("encodes")).expect("decodes");
    assert_eq!(format!("{decoded:?}"), format!("{value:?}"));
}

fn assert_fails<T: Debug>(result: Result<T, impl ToString>, cause: &str) {
    let error = result.expect_err(cause).to_string();
    assert!(error.contains(cause), "{error}");
}

#[test]
fn format_1_is_stable() {
    let fixture = Bytes::from_static(b"\xc1bq\x01\x81\xa6Branch\x81\xa5child\x81\xa4Leaf\x92\xa1a\x07");
    let value = tree(1, Tree::Leaf("a".into(), Some(7)));
    assert_eq!(Typed::<Register<Tree>>::encode_command(&value).as_ref(), Ok(&fixture));
    assert_eq!(Typed::<Register<Tree>>::decode_command(&fixture).as_ref(), Ok(&value));
    assert_eq!(snapshot(Register(value)).expect("encodes"), [fixture]);
}

#[test]
fn unusual_values_round_trip() {
    #[derive(Debug, Serialize, Deserialize)]
    struct Unit;
    #[derive(Debug, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Host {
            ip: IpAddr,
            #[serde(flatten)]
            rest: BTreeMap<String, Tree>,
        },
    }
    assert_round_trip((Some(f64::NAN), f32::INFINITY, -0.0, u128::MAX, i128::MIN, 'é'));
    assert_round_trip((Some(Unit), Some(Some(1)), Some(Ok::<(), ()>(())), Some(Tree::Empty), Some(vec![()])));
    assert_round_trip(BTreeMap::from([((1, vec![2u8]), 3)]));
    assert_round_trip(Tagged::Host { ip: [10, 0, 0, 1].into(), rest: [("a".into(), tree(2, Tree::Empty))].into() });
}

#[test]
fn values_that_would_change_are_neither_proposed_nor_stored() {
    fn assert_refused<T: Clone + Serialize + DeserializeOwned + Send + 'static>(value: T, cause: &str) {
        assert_fails(Typed::<Register<T>>::encode_command(&value), cause);
        assert_fails(snapshot(Register(value)), cause);
    }
    #[derive(Clone, Serialize, Deserialize)]
    struct Asymmetric {
        #[serde(rename(serialize = "other"))]
        field: u8,
    }
    assert_refused(vec![Some(None::<u8>)], "would decode as None");
    assert_refused(BTreeMap::from([(1, Some(Register(())))]), "would decode as None");
    assert_refused(Asymmetric { field: 1 }, "missing field");
    assert_refused(tree(128, Tree::Empty), "nested deeper");
    assert_eq!(snapshot(Register(tree(127, Tree::Empty))).expect("at the limit").len(), 1);
}

#[test]
fn foreign_bytes_are_rejected_but_an_unknown_command_stops_the_replica() {
    let mut machine = Typed::new(Register(Tree::Empty));
    let answer = machine.try_apply(1, &"nonsense".into()).expect("rejected on every replica");
    assert_fails(codec::decode::<Tree>(&answer), "not applied");
    assert_fails(machine.query(b"nonsense"), "found \"nonsense\"");
    assert_fails(machine.try_apply(2, &codec::encode(&"Newer").expect("encodes")), "unknown variant `Newer`");
    assert_fails(machine.try_apply(2, &Bytes::from_static(b"\xc1bq\x02")), "format=2");
    assert_eq!(machine.0.0, Tree::Empty);
}

#[test]
fn an_answer_that_cannot_be_encoded_does_not_stop_the_replica() {
    let mut machine = Typed::new(Register(Some(())));
    let answer = machine.try_apply(1, &codec::encode(&None::<()>).expect("encodes")).expect("applies");
    assert_fails(codec::decode::<Option<()>>(&answer), "answer cannot be encoded");
    assert_eq!(machine.0.0, None);
}

#[test]
fn a_large_state_is_restored_whole_or_not_at_all() {
    let state = "x".repeat(2 * CHUNK_BYTES_MAX);
    let chunks = snapshot(Register(state.clone())).expect("encodes");
    assert_eq!(chunks.len(), 3);
    let mut machine = Typed::new(Register("old".to_owned()));
    assert_fails(restore(&mut machine, &chunks[..2]), "cannot decode");
    assert_fails(restore(&mut machine, &[&chunks[..], &chunks[2..]].concat()), "trailing");
    assert_eq!(machine.0.0, "old");
    restore(&mut machine, &chunks).expect("complete");
    assert!(machine.0.0 == state);
}

#[test]
fn mutated_values_round_trip_or_are_rejected() {
    let mut random = StdRng::seed_from_u64(1);
    let mut accepted = 0;
    for depth in (0..4).cycle().take(4000) {
        let value = (f64::from_bits(random.random()), tree(depth, Tree::Leaf("leaf".into(), Some(random.random()))));
        let mut bytes = codec::encode(&value).expect("encodes").to_vec();
        assert_round_trip(value);
        let at = random.random_range(0..bytes.len());
        assert_fails(codec::decode::<(f64, Tree)>(&bytes[..at]), "cannot decode");
        bytes[at] = random.random();
        if let Ok(value) = codec::decode::<(f64, Tree)>(&bytes) {
            accepted += 1;
            assert_round_trip(value);
        }
    }
    assert!((100..3900).contains(&accepted), "accepted={accepted}");
}
