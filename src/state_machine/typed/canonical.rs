//! Hashes a typed state so that equal states have equal hashes, in whichever order their hash tables iterate.
//!
//! Only the elements of a `HashMap` or `HashSet` are sorted. The order of any other collection may be part of the data.
//! Groups that were created from a state store its hash, so the hash must not change.

use std::any::type_name;

use rmp_serde::encode::{Error, write};
use serde::ser::{self, Serialize, Serializer};

/// No MessagePack value starts with 0xc1, so these cannot be taken for one.
const OPEN: [u8; 2] = *b"\xc1(";
const CLOSE: [u8; 2] = *b"\xc1)";

pub(super) fn hash(state: &impl Serialize) -> Result<[u8; 32], Error> {
    Ok(blake3::hash(&encode(state)?).into())
}

fn encode(value: impl Serialize) -> Result<Vec<u8>, Error> {
    let mut encoder = Encoder(Vec::new());
    value.serialize(&mut encoder).map(|()| encoder.0)
}

/// Whether `T` is a `HashMap` or `HashSet`, judged by its name, because serde does not say whether a collection is
/// ordered. An unrecognized name only makes equal states look different.
fn is_hash_table<T>() -> bool {
    let path = type_name::<T>().split('<').next().unwrap_or_default();
    path.ends_with("::HashMap") || path.ends_with("::HashSet")
}

/// Writes scalars as MessagePack, and everything else as a list between [`OPEN`] and [`CLOSE`].
struct Encoder(Vec<u8>);

impl Encoder {
    fn open(&mut self, variant: &str) -> Result<&mut Self, Error> {
        self.0.extend(OPEN);
        write(&mut self.0, variant).map(|()| self)
    }

    fn close(&mut self) -> Result<(), Error> {
        self.0.extend(CLOSE);
        Ok(())
    }

    fn collection<I: IntoIterator<Item: Serialize>>(&mut self, items: I) -> Result<(), Error> {
        self.open("")?;
        if is_hash_table::<I>() {
            let mut encoded = items.into_iter().map(encode).collect::<Result<Vec<_>, _>>()?;
            encoded.sort_unstable();
            self.0.extend(encoded.into_iter().flatten());
        } else {
            for item in items {
                item.serialize(&mut *self)?;
            }
        }
        self.close()
    }
}

type Name = &'static str;

macro_rules! scalars {
    ($($method:ident($type:ty))*) => {$(
        fn $method(self, value: $type) -> Result<(), Error> {
            rmp_serde::Serializer::new(&mut self.0).$method(value)
        }
    )*};
}

macro_rules! containers {
    ($($method:ident($($name:tt: $argument:ty),*) -> $container:ident = $variant:expr;)*) => {$(
        type $container = Self;

        fn $method(self $(, $name: $argument)*) -> Result<Self, Error> {
            self.open($variant)
        }
    )*};
}

impl Serializer for &mut Encoder {
    type Ok = ();
    type Error = Error;

    scalars! {
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_f32(f32) serialize_f64(f64) serialize_bool(bool) serialize_char(char) serialize_str(&str)
        serialize_bytes(&[u8]) serialize_unit_struct(Name)
    }
    containers! {
        serialize_seq(_: Option<usize>) -> SerializeSeq = "";
        serialize_tuple(_: usize) -> SerializeTuple = "";
        serialize_tuple_struct(_: Name, _: usize) -> SerializeTupleStruct = "";
        serialize_tuple_variant(_: Name, _: u32, variant: Name, _: usize) -> SerializeTupleVariant = variant;
        serialize_map(_: Option<usize>) -> SerializeMap = "{}";
        serialize_struct(_: Name, _: usize) -> SerializeStruct = "{}";
        serialize_struct_variant(_: Name, _: u32, variant: Name, _: usize) -> SerializeStructVariant = variant;
    }

    fn serialize_unit(self) -> Result<(), Error> {
        write(&mut self.0, &())
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_unit_variant(self, _: Name, _: u32, variant: Name) -> Result<(), Error> {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T>(self, _: Name, _: u32, variant: Name, value: &T) -> Result<(), Error>
    where
        T: Serialize + ?Sized,
    {
        value.serialize(self.open(variant)?)?;
        self.close()
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<(), Error> {
        self.collection(items)
    }

    fn collect_map<K: Serialize, V: Serialize, I: IntoIterator<Item = (K, V)>>(self, entries: I) -> Result<(), Error> {
        self.collection(entries)
    }
}

macro_rules! elements {
    ($($container:ident: $($method:ident($($key:ident)?))*;)*) => {$(
        impl ser::$container for &mut Encoder {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($key: Name,)? value: &T) -> Result<(), Error> {
                $(write(&mut self.0, $key)?;)?
                value.serialize(&mut **self)
            })*

            fn end(self) -> Result<(), Error> {
                self.close()
            }
        }
    )*};
}

elements! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key() serialize_value();
    SerializeStruct: serialize_field(key);
    SerializeStructVariant: serialize_field(key);
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeSet, HashMap, HashSet};

    use serde::Serialize;

    use super::*;

    fn of(value: impl Serialize) -> Vec<u8> {
        encode(value).expect("it can be encoded")
    }

    #[derive(Serialize)]
    enum Event {
        Opened,
        Paid(i8),
        Refunded(i8),
        Moved { from: u8, to: Option<u8> },
    }

    #[test]
    fn nested_hash_tables_are_equal_in_any_order() {
        let state = || HashMap::<_, _>::from_iter((0..50u8).map(|key| (key, HashSet::<_>::from_iter(0..key))));
        assert_eq!(of(state()), of(state()));
    }

    #[test]
    fn states_with_the_same_bytes_in_another_order_differ() {
        let states = [
            of(HashMap::from([("ann", 70), ("bob", 30)])),
            of(HashMap::from([("ann", 30), ("bob", 70)])),
            of(vec![HashSet::from([1]), HashSet::from([2])]),
            of(vec![HashSet::from([2]), HashSet::from([1])]),
            of(vec![vec![1, 2], vec![]]),
            of(vec![vec![2, 1], vec![]]),
            of(vec![Event::Paid(1), Event::Refunded(2)]),
            of(vec![Event::Refunded(1), Event::Paid(2)]),
        ];
        assert_eq!(BTreeSet::from_iter(&states).len(), states.len());
    }

    #[test]
    fn the_encoding_is_that_of_stored_hashes() {
        let events = vec![Event::Opened, Event::Paid(-1), Event::Moved { from: 1, to: None }];
        let expected =
            b"\xc1(\xa0\xc1(\xa0\xa6Opened\xc1(\xa4Paid\xff\xc1)\xc1(\xa5Moved\xa4from\x01\xa2to\xc0\xc1)\xc1)\
                         \xc1(\xa0\xc1(\xa0\x01\xc3\xc1)\xc1(\xa0\x02\xc2\xc1)\xc1)\xc1)";
        assert_eq!(of((events, HashMap::from([(2, false), (1, true)]))), expected);
    }
}
