//! The typed values of tables and arrays.
//!
//! The tags are RabbitMQ's, which all clients use. They differ from the specification's:
//! <https://www.rabbitmq.com/amqp-0-9-1-errata#section_3>.

use bytes::Bytes;

use super::{FieldArray, FieldTable, MAX_NESTING};
use crate::wire::{Field, Malformed, Output, Reader, Writer};

/// A value in a table or an array. Values of different types are never equal, so compare integers
/// through [`Value::as_integer`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Value {
    /// Tag `t`.
    Bool(bool),
    /// Tag `b`.
    I8(i8),
    /// Tag `B`.
    U8(u8),
    /// Tag `s`.
    I16(i16),
    /// Tag `u`.
    U16(u16),
    /// Tag `I`.
    I32(i32),
    /// Tag `i`.
    U32(u32),
    /// Tag `l`.
    I64(i64),
    /// Tag `L`, the specification's signed 64-bit integer. Celery's client sends it, and reads `l` as
    /// unsigned.
    LongLong(i64),
    /// Tag `f`.
    F32(f32),
    /// Tag `d`.
    F64(f64),
    /// Tag `D`: `unscaled` divided by 10 to the power of `scale`.
    Decimal {
        /// The number of decimal places.
        scale: u8,
        /// The digits.
        unscaled: i32,
    },
    /// Tag `S`: a long string, which is usually UTF-8.
    String(Bytes),
    /// Tag `x`.
    Bytes(Bytes),
    /// Tag `T`: Unix seconds.
    Timestamp(u64),
    /// Tag `A`.
    Array(FieldArray),
    /// Tag `F`.
    Table(FieldTable),
    /// Tag `V`: no value.
    Void,
}

impl Value {
    /// Returns the value of an integer of any width.
    #[must_use]
    pub fn as_integer(&self) -> Option<i64> {
        match *self {
            Self::I8(number) => Some(number.into()),
            Self::U8(number) => Some(number.into()),
            Self::I16(number) => Some(number.into()),
            Self::U16(number) => Some(number.into()),
            Self::I32(number) => Some(number.into()),
            Self::U32(number) => Some(number.into()),
            Self::I64(number) | Self::LongLong(number) => Some(number),
            _ => None,
        }
    }

    /// Returns the text of a long string that is UTF-8.
    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Self::String(bytes) => str::from_utf8(bytes).ok(),
            _ => None,
        }
    }

    /// Returns the value of a boolean.
    #[must_use]
    pub const fn as_bool(&self) -> Option<bool> {
        match self {
            Self::Bool(value) => Some(*value),
            _ => None,
        }
    }
}

macro_rules! value_conversions {
    ($($variant:ident($source:ty)),*) => {$(
        impl From<$source> for Value {
            fn from(value: $source) -> Self {
                Self::$variant(value.into())
            }
        }
    )*};
}

value_conversions!(
    Bool(bool),
    I32(i32),
    I64(i64),
    F64(f64),
    String(String),
    Array(FieldArray),
    Table(FieldTable)
);

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::String(Bytes::copy_from_slice(text.as_bytes()))
    }
}

/// Advances past one value, and returns its tag and its bytes without a length.
pub(super) fn skip<'a>(reader: &mut Reader<'a>) -> Result<(u8, &'a [u8]), Malformed> {
    let tag = u8::read(reader)?;
    let bytes = match tag {
        b'V' => reader.take(0),
        b't' | b'b' | b'B' => reader.take(1),
        b's' | b'u' => reader.take(2),
        b'I' | b'i' | b'f' => reader.take(4),
        b'D' => reader.take(5),
        b'l' | b'L' | b'd' | b'T' => reader.take(8),
        b'S' | b'x' | b'A' | b'F' => reader.long(),
        _ => Err(Malformed::UnknownType(tag)),
    }?;
    Ok((tag, bytes))
}

/// Validates the fields of a table at nesting level `depth`.
pub(super) fn validate_table(mut reader: Reader<'_>, depth: usize) -> Result<(), Malformed> {
    while !reader.is_empty() {
        reader.short()?;
        validate_value(&mut reader, depth)?;
    }
    Ok(())
}

fn validate_value(reader: &mut Reader<'_>, depth: usize) -> Result<(), Malformed> {
    match skip(reader)? {
        (b'F' | b'A', _) if depth >= MAX_NESTING => Err(Malformed::NestedDeeperThan(MAX_NESTING)),
        (b'F', fields) => validate_table(reader.nested(fields), depth + 1),
        (b'A', values) => {
            let mut values = reader.nested(values);
            while !values.is_empty() {
                validate_value(&mut values, depth + 1)?;
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Reads one value of a validated table or array.
pub(super) fn read(reader: &mut Reader<'_>) -> Result<Value, Malformed> {
    Ok(match u8::read(reader)? {
        b't' => Value::Bool(u8::read(reader)? != 0),
        b'b' => Value::I8(Field::read(reader)?),
        b'B' => Value::U8(Field::read(reader)?),
        b's' => Value::I16(Field::read(reader)?),
        b'u' => Value::U16(Field::read(reader)?),
        b'I' => Value::I32(Field::read(reader)?),
        b'i' => Value::U32(Field::read(reader)?),
        b'l' => Value::I64(Field::read(reader)?),
        b'L' => Value::LongLong(Field::read(reader)?),
        b'f' => Value::F32(Field::read(reader)?),
        b'd' => Value::F64(Field::read(reader)?),
        b'D' => Value::Decimal { scale: Field::read(reader)?, unscaled: Field::read(reader)? },
        b'S' => Value::String(Field::read(reader)?),
        b'x' => Value::Bytes(Field::read(reader)?),
        b'T' => Value::Timestamp(Field::read(reader)?),
        b'A' => Value::Array(FieldArray(Field::read(reader)?)),
        b'F' => Value::Table(FieldTable(Field::read(reader)?)),
        b'V' => Value::Void,
        tag => return Err(Malformed::UnknownType(tag)),
    })
}

pub(super) fn write(value: &Value, writer: &mut Writer<'_, impl Output>) {
    fn tagged(tag: u8, field: &impl Field, writer: &mut Writer<'_, impl Output>) {
        tag.write(writer);
        field.write(writer);
    }

    match value {
        Value::Bool(value) => tagged(b't', &u8::from(*value), writer),
        Value::I8(number) => tagged(b'b', number, writer),
        Value::U8(number) => tagged(b'B', number, writer),
        Value::I16(number) => tagged(b's', number, writer),
        Value::U16(number) => tagged(b'u', number, writer),
        Value::I32(number) => tagged(b'I', number, writer),
        Value::U32(number) => tagged(b'i', number, writer),
        Value::I64(number) => tagged(b'l', number, writer),
        Value::LongLong(number) => tagged(b'L', number, writer),
        Value::F32(number) => tagged(b'f', number, writer),
        Value::F64(number) => tagged(b'd', number, writer),
        Value::Decimal { scale, unscaled } => {
            tagged(b'D', scale, writer);
            unscaled.write(writer);
        }
        Value::String(bytes) => tagged(b'S', bytes, writer),
        Value::Bytes(bytes) => tagged(b'x', bytes, writer),
        Value::Timestamp(seconds) => tagged(b'T', seconds, writer),
        Value::Array(values) => tagged(b'A', &values.0, writer),
        Value::Table(fields) => tagged(b'F', fields, writer),
        Value::Void => b'V'.write(writer),
    }
}
