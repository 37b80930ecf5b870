//! The patterns of `BY` and `GET`, which name a value for each element.

use bytes::Bytes;

use super::collections::read_field;
use crate::collections::Type;
use crate::error::Result;
use crate::keyspace::Keyspace;

const FIELD_SEPARATOR: &[u8] = b"->";

#[derive(Clone, Copy)]
pub(super) enum Pattern<'a> {
    /// `#`: the element itself.
    Element,
    /// `prefix*suffix` or `prefix*suffix->field`: a string, or a field of a hash. The element replaces
    /// the `*` in the key.
    Key { prefix: &'a [u8], suffix: &'a [u8], field: Option<&'a [u8]> },
    /// Any other pattern, which names no value.
    Nothing,
}

impl<'a> Pattern<'a> {
    pub(super) fn parse(text: &'a [u8]) -> Self {
        let Some(star) = memchr::memchr(b'*', text) else {
            return if text == b"#" { Self::Element } else { Self::Nothing };
        };
        let prefix = &text[..star];
        let rest = &text[star + 1..];
        match memchr::memmem::find(rest, FIELD_SEPARATOR) {
            // A separator without a field is part of the key.
            Some(separator) if separator + FIELD_SEPARATOR.len() < rest.len() => {
                let field = &rest[separator + FIELD_SEPARATOR.len()..];
                Self::Key { prefix, suffix: &rest[..separator], field: Some(field) }
            }
            _ => Self::Key { prefix, suffix: rest, field: None },
        }
    }

    /// Returns the value for `element`. A key of another type has none.
    pub(super) fn look_up(
        self,
        keyspace: &mut Keyspace<'_>,
        element: &Bytes,
    ) -> Result<Option<Bytes>> {
        match self {
            Self::Element => Ok(Some(element.clone())),
            Self::Nothing => Ok(None),
            Self::Key { prefix, suffix, field } => {
                let key = [prefix, element, suffix].concat();
                if let Some(field) = field {
                    return read_field(keyspace, &key.into(), field);
                }
                let string = keyspace.get(&key)?.filter(|record| Type::of(record) == Type::String);
                // The value may be part of a larger buffer, which the size limits would not count.
                Ok(string.map(|record| Bytes::copy_from_slice(&record.value)))
            }
        }
    }
}
