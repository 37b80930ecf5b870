//! The encodings of numbers, strings, byte strings and arrays.
//!
//! The decoder reads null as empty where a field cannot be null, because some clients send that.

use bytes::Bytes;

use super::layout::read_varint_u32;
use super::{Float64, Nullable, Records, ResponseCode, Uuid, Value, read};
use crate::wire::{DecodeError, Decoded, NULL_LENGTH, Reader, Writer, nullable_length};

/// Maximum size of a string. It also applies to compact strings, so a response can repeat any name.
const MAX_STRING_BYTES: usize = i16::MAX as usize;
/// Maximum number of elements that are allocated before they have been received.
const MAX_PREALLOCATED_ELEMENTS: usize = 16;

/// The integer that holds a length in a version that is not flexible.
#[derive(Clone, Copy)]
enum LengthType {
    Int16,
    Int32,
}

/// Reads a length, and returns `None` for null. A compact length is one more than the length.
fn read_length(reader: &mut Reader<'_>, length_type: LengthType) -> Decoded<Option<usize>> {
    let len = match length_type {
        _ if reader.format.is_flexible => i64::from(read_varint_u32(reader)?) - 1,
        LengthType::Int16 => read::<i16>(reader)?.into(),
        LengthType::Int32 => read::<i32>(reader)?.into(),
    };
    nullable_length(len)
}

/// The length is cast, because the limits of requests and responses keep it in range.
fn write_length(writer: &mut Writer, length_type: LengthType, len: Option<usize>) {
    let len = len.map_or(NULL_LENGTH, |len| len as i64);
    match length_type {
        _ if writer.format.is_flexible => writer.unsigned_varint((len + 1).cast_unsigned()),
        LengthType::Int16 => (len as i16).write(writer),
        LengthType::Int32 => (len as i32).write(writer),
    }
}

macro_rules! big_endian {
    ($($integer:ty),*) => {$(
        impl Value for $integer {
            fn read(&mut self, reader: &mut Reader<'_>) -> Decoded<()> {
                *self = Self::from_be_bytes(reader.take_array()?);
                Ok(())
            }

            fn write(&self, writer: &mut Writer) {
                writer.raw(&self.to_be_bytes());
            }
        }
    )*};
}

big_endian!(i8, i16, i32, i64, u16, u32);

impl Value for bool {
    fn read(&mut self, reader: &mut Reader<'_>) -> Decoded<()> {
        *self = read::<i8>(reader)? != 0;
        Ok(())
    }

    fn write(&self, writer: &mut Writer) {
        i8::from(*self).write(writer);
    }
}

impl Value for Float64 {
    fn read(&mut self, reader: &mut Reader<'_>) -> Decoded<()> {
        self.0 = u64::from_be_bytes(reader.take_array()?);
        Ok(())
    }

    fn write(&self, writer: &mut Writer) {
        writer.raw(&self.0.to_be_bytes());
    }
}

impl Value for Uuid {
    fn read(&mut self, reader: &mut Reader<'_>) -> Decoded<()> {
        *self = Self::from_bytes(reader.take_array()?);
        Ok(())
    }

    fn write(&self, writer: &mut Writer) {
        writer.raw(&self.to_bytes());
    }
}

impl Value for ResponseCode {
    fn read(&mut self, reader: &mut Reader<'_>) -> Decoded<()> {
        self.0.read(reader)
    }

    fn write(&self, writer: &mut Writer) {
        self.0.write(writer);
    }
}

impl<T: Nullable> Value for Option<T> {
    fn read(&mut self, reader: &mut Reader<'_>) -> Decoded<()> {
        *self = T::read_nullable(reader)?;
        Ok(())
    }

    fn write(&self, writer: &mut Writer) {
        T::write_nullable(self.as_ref(), writer);
    }

    fn write_non_null(&self, writer: &mut Writer) {
        match self {
            Some(value) => value.write(writer),
            None => T::default().write(writer),
        }
    }
}

/// The methods of [`Value`] for a type whose length can stand for null.
macro_rules! null_is_empty {
    () => {
        fn read(&mut self, reader: &mut Reader<'_>) -> Decoded<()> {
            *self = Self::read_nullable(reader)?.unwrap_or_default();
            Ok(())
        }

        fn write(&self, writer: &mut Writer) {
            Self::write_nullable(Some(self), writer);
        }
    };
}

impl Value for String {
    null_is_empty!();
}

impl Nullable for String {
    fn read_nullable(reader: &mut Reader<'_>) -> Decoded<Option<Self>> {
        let Some(len) = read_length(reader, LengthType::Int16)? else { return Ok(None) };
        if len > MAX_STRING_BYTES {
            return Err(DecodeError::Invalid);
        }
        let text = str::from_utf8(reader.take(len)?).map_err(|_| DecodeError::Invalid)?;
        Ok(Some(text.to_owned()))
    }

    fn write_nullable(text: Option<&Self>, writer: &mut Writer) {
        write_length(writer, LengthType::Int16, text.map(Self::len));
        if let Some(text) = text {
            writer.raw(text.as_bytes());
        }
    }
}

impl Value for Bytes {
    null_is_empty!();
}

impl Nullable for Bytes {
    /// Copies the bytes. A group keeps those of its members, and a slice would keep the whole frame.
    fn read_nullable(reader: &mut Reader<'_>) -> Decoded<Option<Self>> {
        let Some(len) = read_length(reader, LengthType::Int32)? else { return Ok(None) };
        Ok(Some(Self::copy_from_slice(reader.take(len)?)))
    }

    fn write_nullable(bytes: Option<&Self>, writer: &mut Writer) {
        write_length(writer, LengthType::Int32, bytes.map(Self::len));
        if let Some(bytes) = bytes {
            writer.raw(bytes);
        }
    }
}

impl Value for Records {
    null_is_empty!();
}

impl Nullable for Records {
    fn read_nullable(reader: &mut Reader<'_>) -> Decoded<Option<Self>> {
        let Some(len) = read_length(reader, LengthType::Int32)? else { return Ok(None) };
        Ok(Some(reader.take_shared(len)?.into()))
    }

    fn write_nullable(records: Option<&Self>, writer: &mut Writer) {
        write_length(writer, LengthType::Int32, records.map(Self::len));
        if let Some(records) = records {
            for chunk in records.chunks() {
                writer.shared(chunk);
            }
        }
    }
}

impl<T: Value + Default> Value for Vec<T> {
    null_is_empty!();
}

impl<T: Value + Default> Nullable for Vec<T> {
    fn read_nullable(reader: &mut Reader<'_>) -> Decoded<Option<Self>> {
        let Some(len) = read_length(reader, LengthType::Int32)? else { return Ok(None) };
        reader.claim_elements(len)?;
        let mut elements = Self::with_capacity(len.min(MAX_PREALLOCATED_ELEMENTS));
        for _ in 0..len {
            elements.push(read(reader)?);
        }
        Ok(Some(elements))
    }

    fn write_nullable(elements: Option<&Self>, writer: &mut Writer) {
        write_length(writer, LengthType::Int32, elements.map(Self::len));
        for element in elements.into_iter().flatten() {
            element.write(writer);
        }
    }
}
