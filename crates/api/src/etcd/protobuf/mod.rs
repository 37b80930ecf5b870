//! The protobuf encoding of the messages, as etcd's gRPC API uses it.
//!
//! The message types are the same as for JSON. prost's derive macro cannot encode their field
//! types, and its decoder can neither limit the number of nested messages nor report an unknown
//! enum value. This module therefore maps the fields itself, on top of prost's varint and key
//! functions. The field numbers are in `schema`.

mod field;
mod schema;

use prost::encoding::{self, DecodeContext, WireType};

pub use field::Field;

/// The deepest nesting of messages, which is also the default of the protobuf libraries.
const MAX_DEPTH: usize = 100;

/// The reason why bytes are not a valid message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// A varint, a key or an unknown field is invalid.
    #[error(transparent)]
    Wire(#[from] prost::DecodeError),
    /// A field is longer than the rest of its message.
    #[error("the protobuf message is truncated")]
    Truncated,
    /// A string field is not UTF-8.
    #[error("a string in the protobuf message is not valid UTF-8")]
    InvalidUtf8,
    /// An enum field has a number that etcd does not define.
    #[error("{number} is not a value of the enum {name}")]
    UnknownEnumValue {
        /// The name of the enum, such as `SortOrder`.
        name: &'static str,
        /// The number in the message.
        number: i64,
    },
    /// The message contains more nested messages than the caller allows, or nests them too deeply.
    #[error("the protobuf message has too many nested messages")]
    TooManyMessages,
}

/// The remaining limits of one call of [`Message::decode_limited`].
#[derive(Debug)]
pub struct Limits {
    messages: usize,
    depth: usize,
}

/// A message with a protobuf encoding.
pub trait Message: Default {
    /// Returns the number of bytes that [`encode`](Self::encode) appends.
    fn encoded_len(&self) -> usize;

    /// Appends the fields that do not have their default value.
    fn encode(&self, output: &mut Vec<u8>);

    /// Reads the value of the field `number` from `input`, or skips it if the field is unknown.
    ///
    /// # Errors
    /// Fails if the value is invalid or exceeds `limits`.
    fn merge_field(
        &mut self,
        number: u32,
        wire_type: WireType,
        input: &mut &[u8],
        limits: &mut Limits,
    ) -> Result<(), DecodeError>;

    /// Returns the encoded message.
    fn to_vec(&self) -> Vec<u8> {
        let mut output = Vec::with_capacity(self.encoded_len());
        self.encode(&mut output);
        output
    }

    /// Decodes a message from a trusted source. The result does not refer to `input`.
    ///
    /// # Errors
    /// Fails if `input` is not a valid message.
    fn decode(input: &[u8]) -> Result<Self, DecodeError> {
        Self::decode_limited(input, usize::MAX)
    }

    /// Decodes a message that contains at most `max_messages` others. A nested message can be 2
    /// bytes long and take hundreds in memory, so the length of `input` does not bound the result.
    ///
    /// # Errors
    /// Fails if `input` is not a valid message or exceeds the limit.
    fn decode_limited(input: &[u8], max_messages: usize) -> Result<Self, DecodeError> {
        let mut message = Self::default();
        merge(&mut message, input, &mut Limits { messages: max_messages, depth: MAX_DEPTH })?;
        Ok(message)
    }
}

fn merge(
    message: &mut impl Message,
    mut input: &[u8],
    limits: &mut Limits,
) -> Result<(), DecodeError> {
    while !input.is_empty() {
        let (number, wire_type) = encoding::decode_key(&mut input)?;
        message.merge_field(number, wire_type, &mut input, limits)?;
    }
    Ok(())
}

fn skip_field(number: u32, wire_type: WireType, input: &mut &[u8]) -> Result<(), DecodeError> {
    Ok(encoding::skip_field(wire_type, number, input, DecodeContext::default())?)
}

/// Appends the key and the length of the field `number`, whose `len` bytes the caller appends next.
pub fn encode_field_head(number: u32, len: usize, output: &mut Vec<u8>) {
    encoding::encode_key(number, WireType::LengthDelimited, output);
    encoding::encode_varint(len as u64, output);
}

/// Returns the encoded length of the field `number` with `len` bytes of content.
#[must_use]
pub fn field_len(number: u32, len: usize) -> usize {
    encoding::key_len(number) + encoding::encoded_len_varint(len as u64) + len
}

#[cfg(test)]
mod tests {
    use super::super::{
        Blob, Enum, FilterType, Int, OpRequest, PutRequest, RangeRequest, TxnRequest,
        WatchCreateRequest, WatchResponse,
    };
    use super::*;

    fn nested(depth: usize) -> TxnRequest {
        (0..depth).fold(TxnRequest::default(), |inner, _| {
            let op = OpRequest { request_txn: Some(inner), ..OpRequest::default() };
            TxnRequest { success: vec![op], ..TxnRequest::default() }
        })
    }

    #[test]
    fn default_values_are_omitted_and_negative_integers_take_ten_bytes() {
        let put = PutRequest { key: Blob("a".into()), prev_kv: true, ..PutRequest::default() };
        assert_eq!(put.to_vec(), b"\x0a\x01a\x20\x01");
        assert_eq!(PutRequest::decode(&put.to_vec()), Ok(put));
        let progress = WatchResponse { watch_id: Int(-1), ..WatchResponse::default() };
        assert_eq!(progress.to_vec(), b"\x0a\x00\x10\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01");
        assert_eq!(progress.encoded_len(), 13);
    }

    #[test]
    fn unknown_fields_of_every_wire_type_are_skipped() {
        let input = b"\x78\x01\x79........\x7a\x02..\x7d....\x7b\x08\x01\x7c\x0a\x01a";
        assert_eq!(PutRequest::decode(input).unwrap().key, Blob("a".into()));
    }

    #[test]
    fn repeated_enum_is_accepted_packed_and_unpacked() {
        for input in [&b"\x2a\x02\x00\x01"[..], b"\x28\x00\x28\x01"] {
            let filters = WatchCreateRequest::decode(input).unwrap().filters;
            assert_eq!(filters, [Enum(FilterType::NoPut), Enum(FilterType::NoDelete)]);
        }
    }

    #[test]
    fn last_field_of_oneof_wins() {
        let op = OpRequest::decode(b"\x0a\x00\x12\x00").unwrap();
        assert!(op.request_range.is_none() && op.request_put.is_some());
    }

    #[test]
    fn invalid_messages_are_rejected() {
        assert_eq!(RangeRequest::decode(b"\x0a\x05ab"), Err(DecodeError::Truncated));
        assert!(matches!(RangeRequest::decode(b"\x08\x01"), Err(DecodeError::Wire(_))));
        let unknown = DecodeError::UnknownEnumValue { name: "SortOrder", number: 3 };
        assert_eq!(RangeRequest::decode(b"\x28\x03"), Err(unknown));
    }

    #[test]
    fn number_and_depth_of_nested_messages_are_limited() {
        let wide = b"\x12\x00".repeat(10);
        assert_eq!(TxnRequest::decode_limited(&wide, 10).unwrap().success.len(), 10);
        assert_eq!(TxnRequest::decode_limited(&wide, 9).err(), Some(DecodeError::TooManyMessages));
        assert!(TxnRequest::decode(&nested(MAX_DEPTH / 2).to_vec()).is_ok());
        let too_deep = TxnRequest::decode(&nested(MAX_DEPTH / 2 + 1).to_vec());
        assert_eq!(too_deep.err(), Some(DecodeError::TooManyMessages));
    }
}
