//! Protobuf messages whose repeated fields are encoded while the client reads them.
//!
//! A message starts with its length, so each list is read twice: once to measure it, and once to
//! send it. Both passes read the same immutable snapshot.

use api::etcd::protobuf::{self, Field, Message};

use super::super::super::chunked_body::ChunkedBody;
use super::super::error::{EtcdError, GrpcCode};
use super::frame::{self, MAX_RESPONSE_BYTES};

const TOO_LARGE: EtcdError = EtcdError::new(
    GrpcCode::ResourceExhausted,
    "grpc: trying to send message larger than max (2 GiB); read the range in pages, with a limit",
);

/// The fields of a message. Their total length is at most [`MAX_RESPONSE_BYTES`].
#[derive(Default)]
pub(in super::super) struct ProtobufBody {
    fields: ChunkedBody,
    len: usize,
}

impl ProtobufBody {
    /// Encodes the fields of a small message.
    pub(in super::super) fn of(message: &impl Message) -> Self {
        Self::encoded(message.to_vec())
    }

    fn encoded(bytes: Vec<u8>) -> Self {
        let mut body = Self { fields: ChunkedBody::default(), len: bytes.len() };
        body.fields.push(bytes);
        body
    }

    /// Returns the repeated field `number`. `measured` and `items` must yield the same values.
    pub(in super::super) fn repeated<T: Field>(
        number: u32,
        mut measured: impl Iterator<Item = T>,
        mut items: impl Iterator<Item = T> + Send + 'static,
    ) -> Result<Self, EtcdError> {
        let len = measured.try_fold(0, |len, item| limited(len + item.field_len(number)))?;
        let mut fields = ChunkedBody::default();
        fields.push_list(move |chunk| {
            let Some(item) = items.next() else { return false };
            item.encode_field(number, chunk);
            true
        });
        Ok(Self { fields, len })
    }

    /// Appends further fields.
    pub(in super::super) fn and(mut self, other: Self) -> Result<Self, EtcdError> {
        self.fields.append(other.fields);
        Ok(Self { fields: self.fields, len: limited(self.len + other.len)? })
    }

    /// Returns this message as the field `number` of another.
    pub(in super::super) fn nested(self, number: u32) -> Result<Self, EtcdError> {
        let mut head = Vec::new();
        protobuf::encode_field_head(number, self.len, &mut head);
        Self::encoded(head).and(self)
    }

    /// Returns the message with its gRPC prefix.
    pub(in super::super) fn framed(self) -> ChunkedBody {
        let mut body = ChunkedBody::default();
        body.push(frame::prefix(self.len).into());
        body.append(self.fields);
        body
    }
}

const fn limited(len: usize) -> Result<usize, EtcdError> {
    if len > MAX_RESPONSE_BYTES { Err(TOO_LARGE) } else { Ok(len) }
}

#[cfg(test)]
mod tests {
    use api::etcd::Blob;

    use super::*;

    #[test]
    fn list_above_message_limit_is_rejected_without_reading_all_of_it() {
        let endless = std::iter::repeat(Blob(vec![0; 1 << 20].into()));
        assert_eq!(ProtobufBody::repeated(1, endless.clone(), endless).err(), Some(TOO_LARGE));
    }
}
