//! The JSON form of messages, as etcd's gateway writes and accepts it.
//!
//! Output has the protobuf field names, 64-bit numbers as strings, bytes as base64 and enumerations as names. It omits
//! defaults, which clients rely on. Input may also have plain numbers, camelCase names, nulls and unknown fields.

use std::io::Write;
use std::marker::PhantomData;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde_json::Value;

/// A value with a JSON form.
pub(crate) trait Json: Sized {
    fn write(&self, out: &mut Vec<u8>);
    fn read(value: Value) -> Result<Self, Malformed>;
}

/// A `oneof`, whose case is a field of the enclosing object.
pub(crate) trait Oneof: Sized {
    fn write(&self, object: &mut Object<'_>);
    /// Returns `None` if `name` is not one of the cases.
    fn read(name: &str, value: Value) -> Result<Option<Self>, Malformed>;
}

pub(crate) trait Enumeration {
    /// The names of the values 0, 1, 2 and so on.
    const NAMES: &'static [&'static str];
}

/// Selects the JSON form of a field. prost gives enumerations the type `i32`, so the type alone is not enough.
pub(crate) trait Form<T> {
    fn write(value: &T, out: &mut Vec<u8>);
    fn read(value: Value) -> Result<T, Malformed>;
}

/// The form of a field's type.
pub(crate) struct Plain;

/// The form of the enumeration `E`.
pub(crate) struct Named<E>(PhantomData<E>);

/// A value of the wrong type. The text never quotes the value, which may be a password.
#[derive(Debug, thiserror::Error)]
#[error("request{path} must be {expected}")]
pub(crate) struct Malformed {
    path: String,
    expected: String,
}

impl Malformed {
    fn expected(expected: &str) -> Self {
        Self { path: String::new(), expected: expected.into() }
    }

    pub(crate) fn within(self, field: &str) -> Self {
        Self { path: format!(".{field}{}", self.path), ..self }
    }
}

/// Writes the fields of one object.
pub(crate) struct Object<'a> {
    out: &'a mut Vec<u8>,
    empty: bool,
}

impl<'a> Object<'a> {
    pub(crate) fn open(out: &'a mut Vec<u8>) -> Self {
        out.push(b'{');
        Self { out, empty: true }
    }

    /// Writes a name that needs no escaping, and returns the buffer for its value.
    pub(crate) fn field(&mut self, name: &str) -> &mut Vec<u8> {
        if !std::mem::take(&mut self.empty) {
            self.out.push(b',');
        }
        quote(name, self.out);
        self.out.push(b':');
        self.out
    }

    pub(crate) fn close(self) {
        self.out.push(b'}');
    }
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Whether `given` is `name` in snake_case or camelCase.
pub(crate) fn is_name(given: &str, name: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> + '_ {
        name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
    }
    letters(given).eq(letters(name))
}

/// The fields of an object that are not null.
pub(crate) fn fields(value: Value) -> Result<impl Iterator<Item = (String, Value)>, Malformed> {
    match value {
        Value::Object(fields) => Ok(fields.into_iter().filter(|(_, value)| !value.is_null())),
        _ => Err(Malformed::expected("an object")),
    }
}

fn quote(text: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

fn write_list<T>(items: &[T], write: fn(&T, &mut Vec<u8>), out: &mut Vec<u8>) {
    out.push(b'[');
    for (position, item) in items.iter().enumerate() {
        if position > 0 {
            out.push(b',');
        }
        write(item, out);
    }
    out.push(b']');
}

fn read_list<T>(value: Value, read: fn(Value) -> Result<T, Malformed>) -> Result<Vec<T>, Malformed> {
    match value {
        Value::Array(items) => items.into_iter().map(read).collect(),
        _ => Err(Malformed::expected("an array")),
    }
}

impl<T: Json> Form<T> for Plain {
    fn write(value: &T, out: &mut Vec<u8>) {
        value.write(out);
    }

    fn read(value: Value) -> Result<T, Malformed> {
        T::read(value)
    }
}

impl<E: Enumeration> Form<i32> for Named<E> {
    fn write(value: &i32, out: &mut Vec<u8>) {
        match usize::try_from(*value).ok().and_then(|number| E::NAMES.get(number)) {
            Some(name) => quote(name, out),
            None => out.extend_from_slice(value.to_string().as_bytes()),
        }
    }

    fn read(value: Value) -> Result<i32, Malformed> {
        let number = match &value {
            Value::String(name) => E::NAMES.iter().position(|known| known == name).map(|number| number as i32),
            _ => value.as_i64().and_then(|number| number.try_into().ok()),
        };
        number.ok_or_else(|| Malformed::expected(&format!("a number or one of {}", E::NAMES.join(", "))))
    }
}

impl<E: Enumeration> Form<Vec<i32>> for Named<E> {
    fn write(values: &Vec<i32>, out: &mut Vec<u8>) {
        write_list(values, <Self as Form<i32>>::write, out);
    }

    fn read(value: Value) -> Result<Vec<i32>, Malformed> {
        read_list(value, <Self as Form<i32>>::read)
    }
}

macro_rules! integer {
    ($type:ty, $format:literal, $expected:literal) => {
        impl Json for $type {
            fn write(&self, out: &mut Vec<u8>) {
                write!(out, $format, self).expect("writing to memory succeeds");
            }

            fn read(value: Value) -> Result<Self, Malformed> {
                let number = match value {
                    Value::String(text) => text.parse().ok(),
                    other => serde_json::from_value(other).ok(),
                };
                number.ok_or_else(|| Malformed::expected($expected))
            }
        }
    };
}

integer!(i64, "\"{}\"", "a signed 64-bit integer");
integer!(u64, "\"{}\"", "an unsigned 64-bit integer");
integer!(u32, "{}", "an unsigned 32-bit integer");

impl Json for bool {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(if *self { b"true" } else { b"false" });
    }

    fn read(value: Value) -> Result<Self, Malformed> {
        value.as_bool().ok_or_else(|| Malformed::expected("true or false"))
    }
}

impl Json for String {
    fn write(&self, out: &mut Vec<u8>) {
        serde_json::to_writer(out, self).expect("writing to memory succeeds");
    }

    fn read(value: Value) -> Result<Self, Malformed> {
        match value {
            Value::String(text) => Ok(text),
            _ => Err(Malformed::expected("a string")),
        }
    }
}

impl Json for Bytes {
    fn write(&self, out: &mut Vec<u8>) {
        quote(&STANDARD.encode(self), out);
    }

    fn read(value: Value) -> Result<Self, Malformed> {
        let decoded = value.as_str().and_then(|text| {
            let text = text.trim_end_matches('=');
            STANDARD_NO_PAD.decode(text).or_else(|_| URL_SAFE_NO_PAD.decode(text)).ok()
        });
        decoded.map(Bytes::from).ok_or_else(|| Malformed::expected("a base64 string"))
    }
}

impl<T: Json> Json for Option<T> {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Some(value) => value.write(out),
            None => out.extend_from_slice(b"null"),
        }
    }

    fn read(value: Value) -> Result<Self, Malformed> {
        T::read(value).map(Some)
    }
}

impl<T: Json> Json for Vec<T> {
    fn write(&self, out: &mut Vec<u8>) {
        write_list(self, T::write, out);
    }

    fn read(value: Value) -> Result<Self, Malformed> {
        read_list(value, T::read)
    }
}
