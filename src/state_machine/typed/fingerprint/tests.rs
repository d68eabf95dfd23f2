use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap, HashSet};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde::Serialize;
use serde_json::{Value, json};

use super::*;
use crate::state_machine::typed::codec;

fn of(answer: impl Serialize) -> u64 {
    both_of(answer).value
}

fn both_of(answer: impl Serialize) -> Fingerprint {
    let command = codec::encode(&()).expect("encodes");
    let encoded = codec::apply(1, &command, |()| Ok(answer)).expect("applies");
    take(&encoded).expect("it has a hash")
}

#[derive(Serialize)]
struct Members(HashSet<u64>);

#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum Tagged {
    Inner { inner: Tree },
}

#[derive(Serialize)]
#[serde(untagged)]
enum Untagged {
    Inner(Tree),
}

#[derive(Serialize)]
enum Variant<T> {
    Inner { inner: T },
}

#[derive(Serialize)]
struct Flat<T> {
    #[serde(flatten)]
    rest: T,
}

#[derive(Serialize)]
enum Tree {
    Set(Option<Box<Members>>),
    Heap(BinaryHeap<u64>),
    Json(Value),
    List(Vec<Tree>),
    Map(HashMap<u64, Tree>),
    Tagged(Box<Tagged>),
    Untagged(Box<Untagged>),
    FlatMap(Flat<HashMap<String, Tree>>),
    FlatVariant(Box<Flat<Variant<Tree>>>),
}

/// Builds the answer that `values` determines, and fills its collections in the sequence that `order` determines.
struct Replica {
    values: StdRng,
    order: StdRng,
    /// How many numbers it has drawn.
    drawn: u32,
    /// The draw that gives another number than on other replicas.
    wrong: Option<u32>,
}

impl Replica {
    fn new(seed: u64, node: u64, wrong: Option<u32>) -> Self {
        Self { values: StdRng::seed_from_u64(seed), order: StdRng::seed_from_u64(node), drawn: 0, wrong }
    }

    fn number(&mut self) -> u64 {
        let is_wrong = self.wrong == Some(self.drawn);
        self.drawn += 1;
        self.values.random::<u64>() ^ u64::from(is_wrong)
    }

    fn shuffled<T, C: FromIterator<T>>(&mut self, item: impl Fn(&mut Self) -> T) -> C {
        let count = self.values.random_range(1..6);
        let mut items = Vec::from_iter((0..count).map(|_| item(self)));
        items.shuffle(&mut self.order);
        items.into_iter().collect()
    }

    fn tree(&mut self, depth: u32) -> Tree {
        let child = |replica: &mut Self| replica.tree(depth - 1);
        match self.values.random_range(0..if depth == 0 { 3 } else { 9 }) {
            0 => Tree::Set(Some(Box::new(Members(self.shuffled(Self::number))))),
            1 => Tree::Heap(self.shuffled(Self::number)),
            2 => Tree::Json(json!({ "members": Members(self.shuffled(Self::number)) })),
            3 => Tree::List(vec![child(self), child(self)]),
            4 => Tree::Map(self.shuffled(|replica| (replica.number(), child(replica)))),
            5 => Tree::Tagged(Box::new(Tagged::Inner { inner: child(self) })),
            6 => Tree::Untagged(Box::new(Untagged::Inner(child(self)))),
            7 => Tree::FlatMap(Flat { rest: self.shuffled(|replica| (replica.number().to_string(), child(replica))) }),
            _ => Tree::FlatVariant(Box::new(Flat { rest: Variant::Inner { inner: child(self) } })),
        }
    }
}

#[test]
fn answers_are_equal_in_any_order_and_differ_with_any_key_or_element() {
    for seed in 0..500 {
        let mut first = Replica::new(seed, 1, None);
        let expected = of(first.tree(3));
        assert_eq!(of(Replica::new(seed, 2, None).tree(3)), expected, "seed {seed}");
        let wrong = first.values.random_range(0..first.drawn);
        assert_ne!(of(Replica::new(seed, 2, Some(wrong)).tree(3)), expected, "seed {seed}");
    }
}

#[test]
fn a_key_counts_whatever_its_value() {
    fn assert_counts<M: Serialize>(map: impl Fn(&'static str) -> M) {
        assert_ne!(of(map("alice")), of(map("bob")), "{}", type_name::<M>());
    }
    assert_counts(|key| HashMap::from([(key.to_owned(), 0)]));
    assert_counts(|key| BTreeMap::from([(key, ())]));
    assert_counts(|key| Variant::Inner { inner: BTreeMap::from([(key, None::<u8>)]) });
    assert_counts(|key| Flat { rest: HashMap::from([(key, false)]) });
    assert_counts(|key| json!({ key: 0 }));
    assert_ne!(of(HashMap::from([("alice", 0)])), of(HashMap::<&str, u8>::new()));
    assert_ne!(of(HashMap::from([("alice", 1), ("bob", 2)])), of(HashMap::from([("alice", 2), ("bob", 1)])));
}

#[test]
fn the_order_of_a_list_counts() {
    fn assert_counts<L: Serialize>(list: impl Fn([u8; 2]) -> L) {
        assert_ne!(of(list([1, 2])), of(list([2, 1])), "{}", type_name::<L>());
    }
    assert_counts(|array| array);
    assert_counts(Vec::from);
    assert_counts(Box::<[u8]>::from);
    assert_counts(VecDeque::from);
    assert_counts(LinkedList::from);
    assert_counts(|array| Vec::from(array.map(|number| HashSet::from([number]))));
}

#[test]
fn only_an_unused_field_is_ignored() {
    #[derive(Serialize)]
    struct Old {
        fee: u8,
    }
    #[derive(Default, Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct New {
        note: Option<String>,
        #[serde(rename = "fee", skip_serializing_if = "is_zero")]
        charge: u64,
        tags: Vec<u8>,
        owners: HashMap<String, u8>,
        others: (bool, f32, String, Duration, [i8; 2], Value),
    }
    fn is_zero(number: &u64) -> bool {
        *number == 0
    }
    for fee in [0, 1] {
        let old = || Old { fee };
        let new = || New { charge: fee.into(), ..New::default() };
        assert_eq!(of(old()), of(new()));
        assert_eq!(of(old()), of(Flat { rest: new() }));
        assert_eq!(
            of(Flat { rest: Variant::Inner { inner: Flat { rest: old() } } }),
            of(Flat { rest: Variant::Inner { inner: Flat { rest: new() } } })
        );
        assert_eq!(of(json!({ "fee": fee })), of(json!({ "fee": fee, "note": null })));
        assert_ne!(of(old()), of(New { tags: vec![0], ..new() }));
        assert_ne!(of(old()), of(New { owners: [(String::new(), 0)].into(), ..new() }));
    }
}

#[test]
fn a_collection_may_become_its_hashed_twin() {
    assert_eq!(of(BTreeSet::from_iter(0..50)), of(HashSet::<_>::from_iter(0..50)));
    assert_eq!(of(BTreeMap::from([(1, 0), (2, 3)])), of(HashMap::from([(1, 0), (2, 3)])));
}

#[test]
fn every_nan_is_equal_and_so_is_every_zero() {
    for nan in [-f64::NAN, f64::from_bits(f64::NAN.to_bits() | 1)] {
        assert_eq!(of(nan), of(f32::NAN));
    }
    assert_eq!(of(-0.0), of(0.0));
    assert_ne!(of(f64::NAN), of(0.0));
    assert_ne!(of(-1.0), of(1.0));
}

#[test]
fn empty_values_differ_outside_a_field() {
    let hashes = [
        of(None::<u8>),
        of(Some(0)),
        of(""),
        of(Ok::<(), ()>(())),
        of(Err::<(), ()>(())),
        of(Vec::<()>::new()),
        of(vec![()]),
        of(vec![(), ()]),
        of(Variant::Inner { inner: () }),
    ];
    assert_eq!(BTreeSet::from(hashes).len(), hashes.len());
}

#[test]
fn a_hash_is_given_once_and_only_for_its_answer() {
    let encoded = codec::encode(&1).expect("encodes");
    record(&1, &encoded);
    assert_eq!(take(&encoded).map(|found| found.value), Some(of(1)));
    assert!(take(&encoded).is_none());
    record(&1, &encoded);
    assert!(take(&codec::encode(&2).expect("encodes")).is_none());
}

#[test]
fn the_hash_is_stable() {
    let collections = (vec![1, 2], HashSet::from([1, 2]), HashMap::from([("a", 0)]), json!([1, { "a": null }]));
    let scalars = ("a", -1, 0.5, true, (), serde_bytes::Bytes::new(b"a"));
    assert_eq!(of((collections, scalars, Variant::Inner { inner: Ok::<_, ()>(1) })), 12_371_216_317_401_751_530);
}

#[test]
fn release_0_1_8_gets_its_own_hash_unless_that_could_raise_a_false_alarm() {
    #[derive(Serialize)]
    struct Fee {
        fee: u8,
    }
    assert_eq!(both_of((Fee { fee: 1 }, "a", -1, 0.5, true, ())).for_0_1_8, Some(9_274_678_992_454_958_828));
    assert!(both_of(HashMap::from([(1, vec![2, 3]), (4, vec![])])).for_0_1_8.is_some());
    assert_eq!(both_of(HashMap::from([(1, Some(HashSet::from([2, 3])))])).for_0_1_8, None);
    assert_eq!(both_of([f64::NAN]).for_0_1_8, None);
}
