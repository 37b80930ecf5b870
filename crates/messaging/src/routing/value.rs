//! Typed values for the arguments of exchanges, bindings and queues, and for message headers.
//!
//! The type does not record the width of a number, so two declarations that differ only in the
//! encoding of an integer are equivalent.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Maximum nesting of lists and tables in stored [`Arguments`].
pub const MAX_ARGUMENT_DEPTH: usize = 16;
/// Maximum [size](Arguments::size) of the arguments of one exchange, binding or queue, in bytes.
pub const MAX_ARGUMENT_BYTES: usize = 16 * 1024;

/// The size that every value counts for, in addition to its content.
const VALUE_OVERHEAD_BYTES: usize = 8;

/// A typed value. The order of the variants is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Value {
    Null,
    Bool(bool),
    /// An integer of any width.
    Integer(i64),
    Float(Float),
    /// `digits` divided by 10 to the power of `scale`.
    Decimal {
        scale: u8,
        digits: u32,
    },
    /// Seconds since the Unix epoch.
    Timestamp(u64),
    Text(String),
    /// Bytes that are not UTF-8. [`Value::from_bytes`] chooses between this variant and `Text`.
    Bytes(Vec<u8>),
    List(Vec<Self>),
    Table(Arguments),
}

/// A floating-point number that is compared by its bits, so that every value equals itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Float(u64);

impl Float {
    #[must_use]
    pub const fn new(number: f64) -> Self {
        Self(number.to_bits())
    }

    #[must_use]
    pub const fn get(self) -> f64 {
        f64::from_bits(self.0)
    }
}

impl Value {
    /// Returns `Text` if the bytes are UTF-8, and `Bytes` otherwise.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Self::Text(text.to_owned()),
            Err(_) => Self::Bytes(bytes.to_vec()),
        }
    }

    #[must_use]
    pub fn as_text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            _ => None,
        }
    }

    #[must_use]
    pub const fn as_integer(&self) -> Option<i64> {
        match self {
            Self::Integer(integer) => Some(*integer),
            _ => None,
        }
    }

    #[must_use]
    pub const fn as_bool(&self) -> Option<bool> {
        match self {
            Self::Bool(flag) => Some(*flag),
            _ => None,
        }
    }

    pub(super) fn size(&self) -> usize {
        let content = match self {
            Self::Text(text) => text.len(),
            Self::Bytes(bytes) => bytes.len(),
            Self::List(items) => items.iter().map(Self::size).sum(),
            Self::Table(table) => table.size(),
            _ => 0,
        };
        VALUE_OVERHEAD_BYTES + content
    }

    fn depth(&self) -> usize {
        match self {
            Self::List(items) => 1 + items.iter().map(Self::depth).max().unwrap_or(0),
            Self::Table(table) => 1 + table.depth(),
            _ => 0,
        }
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<i64> for Value {
    fn from(integer: i64) -> Self {
        Self::Integer(integer)
    }
}

impl From<bool> for Value {
    fn from(flag: bool) -> Self {
        Self::Bool(flag)
    }
}

/// Named values, ordered by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Arguments(BTreeMap<String, Value>);

/// Arguments exceed a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum ArgumentsError {
    #[error("the arguments have {0} bytes, and the limit is {MAX_ARGUMENT_BYTES}")]
    TooLarge(usize),
    #[error("the arguments are nested more than {MAX_ARGUMENT_DEPTH} levels deep")]
    TooDeep,
}

impl Arguments {
    #[must_use]
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.0.get(name)
    }

    /// Sets a value, and returns the one that it replaces.
    pub fn insert(&mut self, name: impl Into<String>, value: impl Into<Value>) -> Option<Value> {
        self.0.insert(name.into(), value.into())
    }

    pub fn remove(&mut self, name: &str) -> Option<Value> {
        self.0.remove(name)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value))
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The length of all names and contents, plus 8 bytes per value.
    #[must_use]
    pub fn size(&self) -> usize {
        self.iter().map(|(name, value)| name.len() + value.size()).sum()
    }

    /// Checks the limits for arguments that are stored in the catalog.
    pub fn check(&self) -> Result<(), ArgumentsError> {
        if self.depth() > MAX_ARGUMENT_DEPTH {
            return Err(ArgumentsError::TooDeep);
        }
        match self.size() {
            size if size > MAX_ARGUMENT_BYTES => Err(ArgumentsError::TooLarge(size)),
            _ => Ok(()),
        }
    }

    fn depth(&self) -> usize {
        self.0.values().map(Value::depth).max().unwrap_or(0)
    }
}

impl<N: Into<String>> FromIterator<(N, Value)> for Arguments {
    fn from_iter<I: IntoIterator<Item = (N, Value)>>(pairs: I) -> Self {
        let mut arguments = Self::new();
        for (name, value) in pairs {
            arguments.insert(name, value);
        }
        arguments
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_rejects_large_and_deep_arguments() {
        let with = |value: Value| Arguments::from_iter([("a", value)]).check();
        let nested = |depth| (0..depth).fold(Value::Null, |inner, _| Value::List(vec![inner]));
        assert_eq!(with(nested(MAX_ARGUMENT_DEPTH)), Ok(()));
        assert_eq!(with(nested(MAX_ARGUMENT_DEPTH + 1)), Err(ArgumentsError::TooDeep));
        let text = |len| Value::Text("x".repeat(len));
        assert_eq!(with(text(MAX_ARGUMENT_BYTES - 9)), Ok(()));
        let too_large = ArgumentsError::TooLarge(MAX_ARGUMENT_BYTES + 1);
        assert_eq!(with(text(MAX_ARGUMENT_BYTES - 8)), Err(too_large));
    }

    #[test]
    fn nan_equals_itself() {
        assert_eq!(Float::new(f64::NAN), Float::new(f64::NAN));
    }
}
