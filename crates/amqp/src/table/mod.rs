//! Field tables and arrays, which hold headers and arguments.
//!
//! Both stay in their encoded form, and decode a value when it is read. A table therefore keeps its
//! order, its repeated names and its exact types, and takes no more memory than it did on the wire.
//! A decoded table is a slice of its frame, so copy what must outlive the request.

#[cfg(test)]
mod tests;
mod value;

use std::fmt;

use bytes::Bytes;

pub use self::value::Value;
use crate::exception::Exception;
use crate::short_string::{ShortString, truncate};
use crate::wire::{Field, Malformed, Output, Reader, Writer};

/// The maximum depth of tables and arrays in a received table, including that table.
pub const MAX_NESTING: usize = 64;

/// An ordered list of named values. Two tables are equal if their encodings are.
///
/// ```
/// use amqp::{FieldTable, Value};
///
/// let arguments = FieldTable::new().with("x-max-length", 10).with("x-overflow", "drop-head");
/// assert_eq!(arguments.get("x-max-length"), Some(Value::I32(10)));
/// ```
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct FieldTable(Bytes);

impl FieldTable {
    /// Returns an empty table.
    #[must_use]
    pub const fn new() -> Self {
        Self(Bytes::new())
    }

    /// Validates the result of [`Self::as_bytes`].
    ///
    /// # Errors
    ///
    /// If the table is malformed or nested deeper than [`MAX_NESTING`].
    pub fn decode(fields: Bytes) -> Result<Self, Exception> {
        value::validate_table(Reader::new(&fields), 1)
            .map_err(|error| error.at("a table", "it"))?;
        Ok(Self(fields))
    }

    /// Returns the encoded fields, without the length that precedes them on the wire.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns true if the table has no fields.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the fields in their order.
    pub fn iter(&self) -> impl Iterator<Item = (ShortString, Value)> {
        let mut reader = Reader::new(&self.0);
        std::iter::from_fn(move || {
            let name = ShortString::read(&mut reader).ok()?;
            Some((name, value::read(&mut reader).ok()?))
        })
    }

    /// Returns the value of the first field with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Value> {
        let mut reader = Reader::new(&self.0);
        while reader.short().ok()? != name.as_bytes() {
            value::skip(&mut reader).ok()?;
        }
        value::read(&mut reader).ok()
    }

    /// Removes the fields with this name, and appends a new one. It copies the table.
    pub fn insert(&mut self, name: &str, value: impl Into<Value>) {
        self.remove(name);
        let mut fields = self.0.to_vec();
        let mut writer = Writer::new(&mut fields);
        writer.short(truncate(name).as_bytes());
        value::write(&value.into(), &mut writer);
        self.0 = fields.into();
    }

    /// Returns the table after [`Self::insert`].
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.insert(name, value);
        self
    }

    /// Removes the fields with this name, and returns the value of the first.
    pub fn remove(&mut self, name: &str) -> Option<Value> {
        let removed = self.get(name)?;
        *self = self.iter().filter(|(other, _)| *other != name).collect();
        Some(removed)
    }
}

impl<N: Into<ShortString>> FromIterator<(N, Value)> for FieldTable {
    fn from_iter<I: IntoIterator<Item = (N, Value)>>(fields: I) -> Self {
        let mut encoded = Vec::new();
        let mut writer = Writer::new(&mut encoded);
        for (name, value) in fields {
            name.into().write(&mut writer);
            value::write(&value, &mut writer);
        }
        Self(encoded.into())
    }
}

impl Field for FieldTable {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let fields = reader.long()?;
        value::validate_table(reader.nested(fields), 1)?;
        Ok(Self(reader.share(fields)))
    }

    fn write(&self, writer: &mut Writer<'_, impl Output>) {
        writer.long(&self.0);
    }
}

impl fmt::Debug for FieldTable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self.iter()).finish()
    }
}

/// A list of values, which may have different types.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct FieldArray(Bytes);

impl FieldArray {
    /// Returns the values in their order.
    pub fn iter(&self) -> impl Iterator<Item = Value> {
        let mut reader = Reader::new(&self.0);
        std::iter::from_fn(move || value::read(&mut reader).ok())
    }
}

impl FromIterator<Value> for FieldArray {
    fn from_iter<I: IntoIterator<Item = Value>>(values: I) -> Self {
        let mut encoded = Vec::new();
        let mut writer = Writer::new(&mut encoded);
        for value in values {
            value::write(&value, &mut writer);
        }
        Self(encoded.into())
    }
}

impl fmt::Debug for FieldArray {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_list().entries(self.iter()).finish()
    }
}
