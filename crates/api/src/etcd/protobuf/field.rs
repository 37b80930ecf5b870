//! The protobuf encoding of each field type.

use bytes::Bytes;
use prost::encoding::{self, WireType, check_wire_type, decode_varint};

use super::super::codec::{Blob, Enum, Int, ProtoEnum, Uint};
use super::{DecodeError, Limits, Message, encode_field_head, field_len, merge};

/// A value that can be a field of a [`Message`].
pub trait Field {
    /// Returns true if a message omits this value, as proto3 omits default scalars.
    fn is_omitted(&self) -> bool;

    /// Returns the number of bytes that [`encode_field`](Self::encode_field) appends.
    fn field_len(&self, number: u32) -> usize;

    /// Appends the value as the field `number`, even if it is the default.
    fn encode_field(&self, number: u32, output: &mut Vec<u8>);

    /// Reads one occurrence of the field. It replaces a scalar, extends a list, and is merged into
    /// a message.
    ///
    /// # Errors
    /// Fails if the value is invalid or exceeds `limits`.
    fn merge(
        &mut self,
        wire_type: WireType,
        input: &mut &[u8],
        limits: &mut Limits,
    ) -> Result<(), DecodeError>;

    /// Reads one occurrence of a repeated field into `list`.
    ///
    /// # Errors
    /// Fails like [`merge`](Self::merge).
    fn merge_repeated(
        list: &mut Vec<Self>,
        wire_type: WireType,
        input: &mut &[u8],
        limits: &mut Limits,
    ) -> Result<(), DecodeError>
    where
        Self: Default,
    {
        list.push_mut(Self::default()).merge(wire_type, input, limits)
    }
}

fn length_delimited<'a>(
    wire_type: WireType,
    input: &mut &'a [u8],
) -> Result<&'a [u8], DecodeError> {
    check_wire_type(WireType::LengthDelimited, wire_type)?;
    let len = usize::try_from(decode_varint(input)?).unwrap_or(usize::MAX);
    input.split_off(..len).ok_or(DecodeError::Truncated)
}

/// Implements [`Field`] for a type that is encoded as a varint, given the conversions to and from
/// `u64`. A list of them is read packed or unpacked.
macro_rules! varint_field {
    ($type:ty $(where $param:ident: $bound:ident)?, $to_varint:expr, $from_varint:expr) => {
        impl $(<$param: $bound>)? Field for $type {
            fn is_omitted(&self) -> bool {
                *self == Self::default()
            }

            fn field_len(&self, number: u32) -> usize {
                encoding::key_len(number) + encoding::encoded_len_varint($to_varint(*self))
            }

            fn encode_field(&self, number: u32, output: &mut Vec<u8>) {
                encoding::encode_key(number, WireType::Varint, output);
                encoding::encode_varint($to_varint(*self), output);
            }

            fn merge(
                &mut self,
                wire_type: WireType,
                input: &mut &[u8],
                _: &mut Limits,
            ) -> Result<(), DecodeError> {
                check_wire_type(WireType::Varint, wire_type)?;
                let from_varint: fn(u64) -> Result<Self, DecodeError> = $from_varint;
                *self = from_varint(decode_varint(input)?)?;
                Ok(())
            }

            fn merge_repeated(
                list: &mut Vec<Self>,
                wire_type: WireType,
                input: &mut &[u8],
                limits: &mut Limits,
            ) -> Result<(), DecodeError> {
                if wire_type != WireType::LengthDelimited {
                    return list.push_mut(Self::default()).merge(wire_type, input, limits);
                }
                let mut packed = length_delimited(wire_type, input)?;
                while !packed.is_empty() {
                    list.push_mut(Self::default()).merge(WireType::Varint, &mut packed, limits)?;
                }
                Ok(())
            }
        }
    };
}

varint_field!(Int, |number: Int| number.0.cast_unsigned(), |varint| Ok(Int(varint.cast_signed())));
varint_field!(Uint, |number: Uint| number.0, |varint| Ok(Uint(varint)));
varint_field!(u32, u64::from, |varint| Ok(varint as u32));
varint_field!(bool, u64::from, |varint| Ok(varint != 0));
varint_field!(Enum<T> where T: ProtoEnum, enum_number, enum_value);

fn enum_number<T: ProtoEnum>(value: Enum<T>) -> u64 {
    T::VALUES.iter().position(|(_, listed)| *listed == value.0).unwrap_or_default() as u64
}

fn enum_value<T: ProtoEnum>(number: u64) -> Result<Enum<T>, DecodeError> {
    let listed = usize::try_from(number).ok().and_then(|number| T::VALUES.get(number));
    let unknown = || DecodeError::UnknownEnumValue { name: T::NAME, number: number.cast_signed() };
    listed.map(|(_, value)| Enum(*value)).ok_or_else(unknown)
}

impl Field for Blob {
    fn is_omitted(&self) -> bool {
        self.is_empty()
    }

    fn field_len(&self, number: u32) -> usize {
        field_len(number, self.0.len())
    }

    fn encode_field(&self, number: u32, output: &mut Vec<u8>) {
        encode_field_head(number, self.0.len(), output);
        output.extend_from_slice(&self.0);
    }

    fn merge(
        &mut self,
        wire_type: WireType,
        input: &mut &[u8],
        _: &mut Limits,
    ) -> Result<(), DecodeError> {
        // A slice of the input would keep a whole request in memory for as long as a watch lives.
        self.0 = Bytes::copy_from_slice(length_delimited(wire_type, input)?);
        Ok(())
    }
}

impl Field for String {
    fn is_omitted(&self) -> bool {
        self.is_empty()
    }

    fn field_len(&self, number: u32) -> usize {
        field_len(number, self.len())
    }

    fn encode_field(&self, number: u32, output: &mut Vec<u8>) {
        encode_field_head(number, self.len(), output);
        output.extend_from_slice(self.as_bytes());
    }

    fn merge(
        &mut self,
        wire_type: WireType,
        input: &mut &[u8],
        limits: &mut Limits,
    ) -> Result<(), DecodeError> {
        // An empty string in a list takes as much memory as a small message.
        limits.messages = limits.messages.checked_sub(1).ok_or(DecodeError::TooManyMessages)?;
        let text = str::from_utf8(length_delimited(wire_type, input)?);
        text.map_err(|_invalid| DecodeError::InvalidUtf8)?.clone_into(self);
        Ok(())
    }
}

impl<M: Message> Field for M {
    fn is_omitted(&self) -> bool {
        false
    }

    fn field_len(&self, number: u32) -> usize {
        field_len(number, self.encoded_len())
    }

    fn encode_field(&self, number: u32, output: &mut Vec<u8>) {
        encode_field_head(number, self.encoded_len(), output);
        self.encode(output);
    }

    fn merge(
        &mut self,
        wire_type: WireType,
        input: &mut &[u8],
        limits: &mut Limits,
    ) -> Result<(), DecodeError> {
        limits.messages = limits.messages.checked_sub(1).ok_or(DecodeError::TooManyMessages)?;
        limits.depth = limits.depth.checked_sub(1).ok_or(DecodeError::TooManyMessages)?;
        merge(self, length_delimited(wire_type, input)?, limits)?;
        limits.depth += 1;
        Ok(())
    }
}

impl<M: Message> Field for Option<M> {
    fn is_omitted(&self) -> bool {
        self.is_none()
    }

    fn field_len(&self, number: u32) -> usize {
        self.as_ref().map_or(0, |message| message.field_len(number))
    }

    fn encode_field(&self, number: u32, output: &mut Vec<u8>) {
        if let Some(message) = self {
            message.encode_field(number, output);
        }
    }

    fn merge(
        &mut self,
        wire_type: WireType,
        input: &mut &[u8],
        limits: &mut Limits,
    ) -> Result<(), DecodeError> {
        self.get_or_insert_default().merge(wire_type, input, limits)
    }
}

impl<T: Field + Default> Field for Vec<T> {
    fn is_omitted(&self) -> bool {
        self.is_empty()
    }

    fn field_len(&self, number: u32) -> usize {
        self.iter().map(|item| item.field_len(number)).sum()
    }

    fn encode_field(&self, number: u32, output: &mut Vec<u8>) {
        self.iter().for_each(|item| item.encode_field(number, output));
    }

    fn merge(
        &mut self,
        wire_type: WireType,
        input: &mut &[u8],
        limits: &mut Limits,
    ) -> Result<(), DecodeError> {
        T::merge_repeated(self, wire_type, input, limits)
    }
}
