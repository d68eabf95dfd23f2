//! A hash of a typed answer that depends on its value, and not on how a replica happens to encode it.
//!
//! A false alarm takes a replica out of service, so the hash leaves out whatever may differ between equal replicas:
//!
//! - The order of every collection that is not known to be a list.
//! - Fields whose value is empty, zero, `false` or `None`, because a newer build may have added them.
//! - The width of a number, the sign of zero, and the bits of a NaN.
//!
//! It is taken from the value, because MessagePack encodes a set like a list, and a map like a struct. Peers compare
//! these hashes, so they must not change.

mod v0_1_8;

use std::any::type_name;
use std::cell::Cell;
use std::collections::{LinkedList, VecDeque};
use std::fmt::Error;
use std::sync::LazyLock;

use bytes::Bytes;
use serde::ser::{self, Serialize, Serializer};
use twox_hash::XxHash3_128;

use crate::state_machine::digest::Fingerprint;

thread_local! {
    /// The last answer that this thread has encoded, and its hash. A method of `StateMachine` could not pass the hash
    /// on, because a user's wrapper around a typed state machine would not forward it.
    static LAST: Cell<Option<(Bytes, Hash)>> = const { Cell::new(None) };
}

/// Keeps the hash of `answer` for [`take`]. That it has been `encoded` bounds its depth.
pub(super) fn record(answer: &impl Serialize, encoded: &Bytes) {
    let hash = answer.serialize(Hasher).ok();
    LAST.set(hash.map(|hash| (encoded.clone(), hash)));
}

/// Returns the hash of an answer that this thread has just encoded. The stored answer to a retry has none.
pub(crate) fn take(answer: &[u8]) -> Option<Fingerprint> {
    let (_, hash) = LAST.take().filter(|(encoded, _)| encoded == answer)?;
    let for_0_1_8 = if hash.has_varying_bytes { None } else { v0_1_8::hash(answer) };
    Some(Fingerprint { value: hash.value, for_0_1_8 })
}

/// Whether the order of the collection `I` is known to be part of its value. serde does not say, so the name decides.
fn is_list<I: IntoIterator>() -> bool {
    // Compilers may spell a name differently, and replicas that they have built must still agree.
    static PREFIXES: LazyLock<[&str; 4]> = LazyLock::new(|| {
        [type_name::<&Vec<()>>(), type_name::<&[()]>(), type_name::<&VecDeque<()>>(), type_name::<&LinkedList<()>>()]
            .map(|name| name.split("()").next().unwrap_or(name))
    });
    PREFIXES.iter().any(|prefix| type_name::<I>().starts_with(prefix)) && !is_untyped::<I::Item>()
}

/// Whether `T` may stand for a value of any type, so that its list may be a set, and its map a struct. That holds for
/// `serde_json::Value` and its like, and for the `Content` in which serde buffers a flattened enum.
fn is_untyped<T: ?Sized>() -> bool {
    let name = type_name::<T>();
    (name.ends_with("::Value") || name.ends_with("::Content")) && name.trim_start_matches('&').starts_with("serde")
}

fn chain(seed: u64, bytes: &[u8]) -> u64 {
    XxHash3_128::oneshot_with_seed(seed, bytes) as u64
}

#[derive(Clone, Copy, PartialEq)]
struct Hash {
    value: u64,
    is_default: bool,
    /// Equal values may be encoded differently, other than by the order of a map.
    has_varying_bytes: bool,
}

impl Hash {
    const NULL: Self = Self { value: u64::from_le_bytes(*b"no value"), is_default: true, has_varying_bytes: false };

    /// `kind` keeps equal bytes of different types apart.
    fn of(kind: u8, bytes: &[u8], is_default: bool) -> Self {
        Self { value: chain(kind.into(), bytes), is_default, has_varying_bytes: false }
    }

    fn text(text: &str) -> Self {
        Self::of(b's', text.as_bytes(), text.is_empty())
    }

    /// The hash of a key or a variant together with its content.
    fn with(self, content: Self) -> Self {
        let has_varying_bytes = self.has_varying_bytes || content.has_varying_bytes;
        Self { value: chain(self.value, &content.value.to_le_bytes()), is_default: false, has_varying_bytes }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Layout {
    List,
    /// A list of a fixed length, whose default has default elements.
    Tuple,
    /// A sequence whose order may not be part of its value.
    Set,
    Map,
}

/// The hash of a container, up to its current part.
struct Parts {
    layout: Layout,
    variant: Option<Name>,
    hash: Hash,
    /// The key whose value comes next.
    key: Hash,
    /// That key may name a field.
    is_field: bool,
}

impl Parts {
    fn new(layout: Layout, variant: Option<Name>) -> Self {
        Self { layout, variant, hash: Hash::NULL, key: Hash::NULL, is_field: false }
    }

    fn add(&mut self, part: Hash) {
        self.hash.value = match self.layout {
            Layout::List | Layout::Tuple => self.hash.with(part).value,
            Layout::Set | Layout::Map => self.hash.value.wrapping_add(part.value),
        };
        self.hash.is_default &= self.layout == Layout::Tuple && part.is_default;
        self.hash.has_varying_bytes |= self.layout == Layout::Set || part.has_varying_bytes;
    }

    fn finish(self) -> Hash {
        let hash = Hash { value: chain(b'c'.into(), &self.hash.value.to_le_bytes()), ..self.hash };
        self.variant.map_or(hash, |variant| Hash::text(variant).with(hash))
    }
}

struct Hasher;

type Name = &'static str;

macro_rules! scalars {
    ($($method:ident($($argument:tt: $type:ty),*) = $hash:expr;)*) => {$(
        fn $method(self $(, $argument: $type)*) -> Result<Hash, Error> {
            Ok($hash)
        }
    )*};
}

macro_rules! widened {
    ($wide:ident: $($method:ident($type:ty))*) => {$(
        fn $method(self, value: $type) -> Result<Hash, Error> {
            self.$wide(value.into())
        }
    )*};
}

macro_rules! containers {
    ($($method:ident($($argument:tt: $type:ty),*) -> $container:ident = $layout:ident, $variant:expr;)*) => {$(
        type $container = Parts;

        fn $method(self $(, $argument: $type)*) -> Result<Parts, Error> {
            Ok(Parts::new(Layout::$layout, $variant))
        }
    )*};
}

impl Serializer for Hasher {
    type Ok = Hash;
    type Error = Error;

    scalars! {
        serialize_none() = Hash::NULL;
        serialize_unit() = Hash::NULL;
        serialize_unit_struct(_: Name) = Hash::NULL;
        serialize_bool(value: bool) = Hash::of(b'b', &[value.into()], !value);
        serialize_i128(value: i128) = Hash::of(b'i', &value.to_le_bytes(), value == 0);
        serialize_u128(value: u128) = Hash::of(b'i', &value.to_le_bytes(), value == 0);
        serialize_char(value: char) = Hash::text(value.encode_utf8(&mut [0; 4]));
        serialize_str(value: &str) = Hash::text(value);
        serialize_bytes(value: &[u8]) = Hash::of(b'y', value, value.is_empty());
        serialize_unit_variant(_: Name, _: u32, variant: Name) = Hash::text(variant);
    }
    widened! { serialize_i128: serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) }
    widened! { serialize_u128: serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) }
    widened! { serialize_f64: serialize_f32(f32) }
    containers! {
        serialize_seq(_: Option<usize>) -> SerializeSeq = Set, None;
        serialize_tuple(_: usize) -> SerializeTuple = Tuple, None;
        serialize_tuple_struct(_: Name, _: usize) -> SerializeTupleStruct = Tuple, None;
        serialize_tuple_variant(_: Name, _: u32, name: Name, _: usize) -> SerializeTupleVariant = Tuple, Some(name);
        serialize_map(_: Option<usize>) -> SerializeMap = Map, None;
        serialize_struct(_: Name, _: usize) -> SerializeStruct = Map, None;
        serialize_struct_variant(_: Name, _: u32, name: Name, _: usize) -> SerializeStructVariant = Map, Some(name);
    }

    fn serialize_f64(self, value: f64) -> Result<Hash, Error> {
        // Rust specifies neither the bits of a NaN, nor which zero `min` and `max` return.
        let bits = match value {
            0.0 => 0,
            _ if value.is_nan() => u64::MAX,
            _ => value.to_bits(),
        };
        let has_varying_bytes = value.is_nan() || bits != value.to_bits();
        Ok(Hash { has_varying_bytes, ..Hash::of(b'f', &bits.to_le_bytes(), bits == 0) })
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Hash, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Result<Hash, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T>(self, _: Name, _: u32, variant: Name, value: &T) -> Result<Hash, Error>
    where
        T: Serialize + ?Sized,
    {
        Ok(Hash::text(variant).with(value.serialize(self)?))
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<Hash, Error> {
        let layout = if is_list::<I>() { Layout::List } else { Layout::Set };
        let mut parts = Parts::new(layout, None);
        for item in items {
            parts.add(item.serialize(Self)?);
        }
        Ok(parts.finish())
    }
}

impl ser::SerializeMap for Parts {
    type Ok = Hash;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = key.serialize(Hasher)?;
        // A struct with a flattened field is written as a map. Its names are `str`, which no map has as its key type.
        self.is_field = type_name::<T>() == type_name::<str>() || is_untyped::<T>();
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let value = value.serialize(Hasher)?;
        // In a JSON object, a new field is null and a map's value rarely is.
        let is_unused = if self.is_field { value.is_default } else { value == Hash::NULL && is_untyped::<T>() };
        if !is_unused {
            self.add(self.key.with(value));
        }
        Ok(())
    }

    fn end(self) -> Result<Hash, Error> {
        Ok(self.finish())
    }
}

macro_rules! parts {
    ($($container:ident: $method:ident($($key:ident)?) = $add:expr;)*) => {$(
        impl ser::$container for Parts {
            type Ok = Hash;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $($key: Name,)? value: &T) -> Result<(), Error> {
                $add(self, $($key,)? value)
            }

            fn end(self) -> Result<Hash, Error> {
                Ok(self.finish())
            }
        }
    )*};
}

fn add_element<T: Serialize + ?Sized>(parts: &mut Parts, element: &T) -> Result<(), Error> {
    parts.add(element.serialize(Hasher)?);
    Ok(())
}

parts! {
    SerializeSeq: serialize_element() = add_element;
    SerializeTuple: serialize_element() = add_element;
    SerializeTupleStruct: serialize_field() = add_element;
    SerializeTupleVariant: serialize_field() = add_element;
    SerializeStruct: serialize_field(name) = ser::SerializeMap::serialize_entry;
    SerializeStructVariant: serialize_field(name) = ser::SerializeMap::serialize_entry;
}

#[cfg(test)]
mod tests;
