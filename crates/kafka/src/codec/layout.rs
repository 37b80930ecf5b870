//! Reads and writes the fields of a struct, as its declaration describes them.
//!
//! ```text
//! struct        = the untagged fields of the version, in order; tagged fields if it is flexible
//! tagged fields = count; then tag, size and value of each, by ascending tag (all unsigned varints)
//! ```

use bytes::Bytes;

use super::{Nullable, TaggedField, Value};
use crate::wire::{DecodeError, Decoded, Reader, Writer};

/// The byte that precedes a nullable struct.
const STRUCT_IS_NULL: i8 = -1;
const STRUCT_IS_PRESENT: i8 = 1;

/// The properties of a field, which [`structs!`](super::structs) describes.
#[derive(Debug)]
pub(crate) struct Field {
    #[cfg(test)]
    pub(crate) name: &'static str,
    pub(crate) first_version: i16,
    pub(crate) last_version: i16,
    pub(crate) first_nullable_version: i16,
    pub(crate) tag: Option<u32>,
    pub(crate) is_omittable: bool,
}

impl Field {
    pub(crate) const IN_ALL_VERSIONS: Self = Self {
        #[cfg(test)]
        name: "",
        first_version: 0,
        last_version: i16::MAX,
        first_nullable_version: 0,
        tag: None,
        is_omittable: false,
    };

    pub(super) fn exists_in(&self, version: i16) -> bool {
        (self.first_version..=self.last_version).contains(&version)
    }

    fn write(&self, value: &dyn Value, writer: &mut Writer) {
        if writer.format.version >= self.first_nullable_version {
            value.write(writer);
        } else {
            value.write_non_null(writer);
        }
    }
}

/// Marks the types that [`structs!`](super::structs) has declared.
pub(crate) trait Struct: Value + Default {}

impl<T: Struct> Nullable for T {
    fn read_nullable(reader: &mut Reader<'_>) -> Decoded<Option<Self>> {
        let marker: i8 = super::read(reader)?;
        if marker < 0 { Ok(None) } else { super::read(reader).map(Some) }
    }

    fn write_nullable(value: Option<&Self>, writer: &mut Writer) {
        match value {
            Some(value) => {
                STRUCT_IS_PRESENT.write(writer);
                value.write(writer);
            }
            None => STRUCT_IS_NULL.write(writer),
        }
    }
}

/// Decodes a struct. `values` has one element for each of `fields`.
pub(crate) fn read_struct(
    reader: &mut Reader<'_>,
    fields: &[Field],
    values: &mut [&mut dyn Value],
    unknown: &mut Vec<TaggedField>,
) -> Decoded<()> {
    for (field, value) in fields.iter().zip(values.iter_mut()) {
        let is_omitted = field.is_omittable && reader.rest.is_empty();
        if field.tag.is_none() && field.exists_in(reader.format.version) && !is_omitted {
            value.read(reader)?;
        }
    }
    if reader.format.is_flexible {
        read_tagged_fields(reader, fields, values, unknown)?;
    }
    Ok(())
}

/// Decodes the tagged fields at the end of a struct. Those that are not in `fields` go to `unknown`.
pub(crate) fn read_tagged_fields(
    reader: &mut Reader<'_>,
    fields: &[Field],
    values: &mut [&mut dyn Value],
    unknown: &mut Vec<TaggedField>,
) -> Decoded<()> {
    let version = reader.format.version;
    let count = read_varint_u32(reader)?;
    reader.claim_elements(count as usize)?;
    let mut previous_tag = None;
    for _ in 0..count {
        let tag = read_varint_u32(reader)?;
        // The required order also rules out a second value for one field.
        if previous_tag.is_some_and(|previous| tag <= previous) {
            return Err(DecodeError::Invalid);
        }
        previous_tag = Some(tag);
        let size = read_varint_u32(reader)?;
        let data = reader.take(size as usize)?;
        match fields.iter().position(|field| field.tag == Some(tag) && field.exists_in(version)) {
            Some(index) => read_exactly(reader, data, values[index])?,
            None => unknown.push(TaggedField::new(tag, Bytes::copy_from_slice(data))),
        }
    }
    Ok(())
}

/// Decodes a value that must fill `data`. It uses the reader of the whole message, so that its
/// elements count against the same limit.
fn read_exactly<'a>(reader: &mut Reader<'a>, data: &'a [u8], value: &mut dyn Value) -> Decoded<()> {
    let after_data = std::mem::replace(&mut reader.rest, data);
    value.read(reader)?;
    if !reader.rest.is_empty() {
        return Err(DecodeError::Invalid);
    }
    reader.rest = after_data;
    Ok(())
}

pub(super) fn read_varint_u32(reader: &mut Reader<'_>) -> Decoded<u32> {
    reader.unsigned_varint()?.try_into().map_err(|_| DecodeError::Invalid)
}

/// Encodes a struct. `has_default` returns true for the tag of a field that need not be written.
pub(crate) fn write_struct(
    writer: &mut Writer,
    fields: &[Field],
    values: &[&dyn Value],
    unknown: &[TaggedField],
    has_default: &dyn Fn(u32) -> bool,
) {
    let format = writer.format;
    let mut known = Vec::new();
    for (field, value) in fields.iter().zip(values) {
        if !field.exists_in(format.version) {
            continue;
        }
        match field.tag {
            None => field.write(*value, writer),
            Some(tag) if has_default(tag) => {}
            Some(tag) => {
                // The size precedes the value, so the value needs a buffer of its own.
                let mut data = Writer::default();
                data.format = format;
                field.write(*value, &mut data);
                known.push(TaggedField::new(tag, data.bytes.into()));
            }
        }
    }
    if format.is_flexible {
        write_tagged_fields(writer, &known, unknown);
    }
}

/// Encodes tagged fields by ascending tag. Of two fields with one tag, only the first is written.
pub(crate) fn write_tagged_fields(
    writer: &mut Writer,
    known: &[TaggedField],
    unknown: &[TaggedField],
) {
    let mut ordered: Vec<&TaggedField> = Vec::new();
    for field in known.iter().chain(unknown) {
        if let Err(position) = ordered.binary_search_by_key(&field.tag, |other| other.tag) {
            ordered.insert(position, field);
        }
    }
    writer.unsigned_varint(ordered.len() as u64);
    for field in ordered {
        writer.unsigned_varint(field.tag.into());
        writer.unsigned_varint(field.data.len() as u64);
        writer.raw(&field.data);
    }
}
