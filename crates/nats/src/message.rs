//! Encodes the messages of one subscription as `MSG` and `HMSG`.

use crate::Message;

/// The most bytes of an operation besides its subjects, sid and content: the name, two sizes of 20
/// digits, their separators and two line ends.
const MAX_OVERHEAD_BYTES: usize = 51;

/// The encoder of one subscription's messages.
#[derive(Clone, Debug)]
pub struct MessageEncoder {
    /// The subscription's identifier, between two spaces.
    spaced_sid: Box<[u8]>,
    sends_headers: bool,
}

impl MessageEncoder {
    /// Creates an encoder that strips header blocks, as a client without the option `headers` needs.
    #[must_use]
    pub fn new(sid: &[u8]) -> Self {
        Self { spaced_sid: [b" ", sid, b" "].concat().into(), sends_headers: false }
    }

    /// Makes the encoder pass header blocks on unchanged.
    #[must_use]
    pub fn with_headers(self) -> Self {
        Self { sends_headers: true, ..self }
    }

    /// Returns the subscription's identifier.
    #[must_use]
    pub fn sid(&self) -> &[u8] {
        &self.spaced_sid[1..self.spaced_sid.len() - 1]
    }

    /// Returns an upper limit on the bytes that [`Self::encode`] appends.
    #[inline]
    #[must_use]
    pub fn max_len(&self, message: &Message<'_>) -> usize {
        let subjects = message.subject.len() + message.reply.len();
        subjects + self.spaced_sid.len() + message.size() + MAX_OVERHEAD_BYTES
    }

    /// Appends a message to `out`.
    #[inline]
    pub fn encode(&self, message: &Message<'_>, out: &mut Vec<u8>) {
        let headers = self.encode_line(message, out);
        if !headers.is_empty() {
            out.extend_from_slice(headers);
        }
        out.extend_from_slice(message.payload);
        out.extend_from_slice(b"\r\n");
    }

    /// Appends the first line of a message. The returned headers, the payload and a line end must
    /// follow it. This item is internal to Quartet.
    #[doc(hidden)]
    #[inline]
    pub fn encode_line<'a>(&self, message: &Message<'a>, out: &mut Vec<u8>) -> &'a [u8] {
        let has_headers = self.sends_headers && !message.headers.is_empty();
        if has_headers {
            out.push(b'H');
        }
        out.extend_from_slice(b"MSG ");
        out.extend_from_slice(message.subject);
        out.extend_from_slice(&self.spaced_sid);
        if !message.reply.is_empty() {
            out.extend_from_slice(message.reply);
            out.push(b' ');
        }
        if has_headers {
            append_number(message.headers.len(), out);
            out.push(b' ');
            append_number(message.size(), out);
            out.extend_from_slice(b"\r\n");
            message.headers
        } else {
            append_number(message.payload.len(), out);
            out.extend_from_slice(b"\r\n");
            &[]
        }
    }
}

#[inline]
fn append_number(number: usize, out: &mut Vec<u8>) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(encoder: &MessageEncoder, message: &Message<'_>) -> String {
        let mut out = Vec::new();
        encoder.encode(message, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn message_without_headers_is_msg() {
        let encoder = MessageEncoder::new(b"7").with_headers();
        assert_eq!(encode(&encoder, &Message::new(b"a.b", b"")), "MSG a.b 7 0\r\n\r\n");
    }

    #[test]
    fn header_block_is_unchanged_or_stripped() {
        let message =
            Message { subject: b"a", reply: b"r", headers: b"NATS/1.0\r\n\r\n", payload: b"hi" };
        let encoder = MessageEncoder::new(b"7");
        assert_eq!(encode(&encoder, &message), "MSG a 7 r 2\r\nhi\r\n");
        let expected = "HMSG a 7 r 12 14\r\nNATS/1.0\r\n\r\nhi\r\n";
        assert_eq!(encode(&encoder.with_headers(), &message), expected);
    }
}
