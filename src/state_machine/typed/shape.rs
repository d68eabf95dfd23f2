//! A serializer that writes nothing. It finds values that MessagePack would silently change, or that nest too deeply.

use rmp_serde::encode::Error;
use serde::ser::{self, Error as _, Serialize, Serializer};

pub(super) fn check(value: &impl Serialize, depth_max: usize) -> Result<(), Error> {
    value.serialize(Checker { depth: 0, depth_max }).map(|_| ())
}

/// How MessagePack encodes a value.
enum Shape {
    Nil,
    Other,
}

#[derive(Clone, Copy)]
struct Checker {
    depth: usize,
    depth_max: usize,
}

impl Checker {
    fn nested(self) -> Result<Self, Error> {
        if self.depth == self.depth_max {
            return Err(Error::custom(format!("nested deeper than {} levels; flatten the value", self.depth_max)));
        }
        Ok(Self { depth: self.depth + 1, ..self })
    }
}

type Name = &'static str;

macro_rules! leaves {
    ($shape:ident: $($method:ident($($argument:ty),*))*) => {$(
        fn $method(self $(, _: $argument)*) -> Result<Shape, Error> {
            Ok(Shape::$shape)
        }
    )*};
}

macro_rules! containers {
    ($($method:ident($($argument:ty),*) -> $container:ident;)*) => {$(
        type $container = Self;

        fn $method(self $(, _: $argument)*) -> Result<Self, Error> {
            self.nested()
        }
    )*};
}

impl Serializer for Checker {
    type Ok = Shape;
    type Error = Error;

    leaves! { Nil: serialize_none() serialize_unit() }
    leaves! { Other:
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_f32(f32) serialize_f64(f64) serialize_bool(bool) serialize_char(char) serialize_str(&str)
        serialize_bytes(&[u8]) serialize_unit_struct(Name) serialize_unit_variant(Name, u32, Name)
    }
    containers! {
        serialize_seq(Option<usize>) -> SerializeSeq;
        serialize_tuple(usize) -> SerializeTuple;
        serialize_tuple_struct(Name, usize) -> SerializeTupleStruct;
        serialize_tuple_variant(Name, u32, Name, usize) -> SerializeTupleVariant;
        serialize_map(Option<usize>) -> SerializeMap;
        serialize_struct(Name, usize) -> SerializeStruct;
        serialize_struct_variant(Name, u32, Name, usize) -> SerializeStructVariant;
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Shape, Error> {
        match value.serialize(self)? {
            Shape::Nil => Err(Error::custom("Some(None) and Some(()) would decode as None; use an enum")),
            Shape::Other => Ok(Shape::Other),
        }
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Result<Shape, Error> {
        value.serialize(self.nested()?)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        _: Name,
        value: &T,
    ) -> Result<Shape, Error> {
        value.serialize(self.nested()?).map(|_| Shape::Other)
    }
}

macro_rules! elements {
    ($($container:ident: $($method:ident($($key:ty)?))*;)*) => {$(
        impl ser::$container for Checker {
            type Ok = Shape;
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $key,)? value: &T) -> Result<(), Error> {
                value.serialize(*self).map(|_| ())
            })*

            fn end(self) -> Result<Shape, Error> {
                Ok(Shape::Other)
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
    SerializeStruct: serialize_field(Name);
    SerializeStructVariant: serialize_field(Name);
}
