//! A live message, borrowed from its publisher's buffer or owned.

use bytes::Bytes;
use chassis::payload;

/// A live message that borrows its parts. The subject and the reply subject of a delivered message
/// are valid UTF-8.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Message<'a> {
    pub subject: &'a [u8],
    /// The subject for replies. Empty if the publisher expects none.
    pub reply: &'a [u8],
    /// The [header block](super::headers). Empty if the message has none.
    pub headers: &'a [u8],
    pub payload: &'a [u8],
}

impl Message<'_> {
    /// Returns the size of the headers and the payload, to which `broker.max_message_bytes` applies.
    #[inline]
    pub const fn size(&self) -> usize {
        self.headers.len() + self.payload.len()
    }
}

/// A copy of a live message. All copies share its large parts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnedMessage {
    pub subject: String,
    pub reply: Option<String>,
    pub headers: Bytes,
    pub payload: Bytes,
}

impl OwnedMessage {
    pub fn borrow(&self) -> Message<'_> {
        Message {
            subject: self.subject.as_bytes(),
            reply: self.reply.as_deref().unwrap_or_default().as_bytes(),
            headers: &self.headers,
            payload: &self.payload,
        }
    }
}

impl From<&Message<'_>> for OwnedMessage {
    fn from(message: &Message<'_>) -> Self {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Self {
            subject: text(message.subject),
            reply: (!message.reply.is_empty()).then(|| text(message.reply)),
            headers: payload::copy(message.headers),
            payload: payload::copy(message.payload),
        }
    }
}
