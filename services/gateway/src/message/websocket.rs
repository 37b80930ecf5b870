//! Follows the frame boundaries of a WebSocket stream (RFC 6455 §5.2), so that the gateway can insert
//! a Close frame.

/// A Close frame with the status 1001, "going away", for a client.
pub(crate) const CLOSE_TO_CLIENT: &[u8] = &[0x88, 0x02, 0x03, 0xE9];
/// The same for a server, which requires a masking key. The payload is constant, so the key can be.
pub(crate) const CLOSE_TO_SERVER: &[u8] = &[0x88, 0x82, 0, 0, 0, 0, 0x03, 0xE9];

const MAX_HEADER_BYTES: usize = 14;
const CLOSE_OPCODE: u8 = 8;

/// The position in one direction of a connection.
#[derive(Debug, Default)]
pub(crate) struct Frames {
    header: [u8; MAX_HEADER_BYTES],
    header_len: usize,
    payload_left: u64,
    /// A Close frame has passed, after which no frame may follow.
    pub has_closed: bool,
}

impl Frames {
    /// Returns a number of bytes that does not reach beyond the current frame. It is zero between frames.
    pub(crate) fn missing(&self) -> u64 {
        if self.header_len > 0 { 1 } else { self.payload_left }
    }

    /// Moves past the next `bytes` of the stream.
    pub(crate) fn advance(&mut self, mut bytes: &[u8]) {
        while let Some((first, rest)) = bytes.split_first() {
            if self.payload_left > 0 {
                let len = usize::try_from(self.payload_left).unwrap_or(usize::MAX).min(bytes.len());
                self.payload_left -= len as u64;
                bytes = &bytes[len..];
                continue;
            }
            self.header[self.header_len] = *first;
            self.header_len += 1;
            bytes = rest;
            if let Some(len) = payload_len(&self.header[..self.header_len]) {
                self.has_closed |= self.header[0] & 0x0F == CLOSE_OPCODE;
                self.header_len = 0;
                self.payload_left = len;
            }
        }
    }
}

/// Returns the length of the payload if `header` is complete.
fn payload_len(header: &[u8]) -> Option<u64> {
    let [_, second, rest @ ..] = header else { return None };
    let is_masked = second & 0x80 != 0;
    let key_bytes = if is_masked { 4 } else { 0 };
    let short = second & 0x7F;
    let length_bytes = match short {
        126 => 2,
        127 => 8,
        _ => 0,
    };
    (rest.len() == length_bytes + key_bytes).then(|| match &rest[..length_bytes] {
        [] => short.into(),
        digits => digits.iter().fold(0, |len, digit| len << 8 | u64::from(*digit)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boundaries_are_found_for_every_length_encoding_and_chunk_size() {
        let frames = [
            vec![0x89, 0x00],
            vec![0x81, 0x83, 9, 9, 9, 9, 0x88, 0x88, 0x88],
            [&[0x82, 126, 1, 0][..], &[0x88; 256]].concat(),
            [&[0x82, 0xFF, 0, 0, 0, 0, 0, 1, 0, 0, 9, 9, 9, 9][..], &vec![0x88; 65_536]].concat(),
        ];
        for size in [1, 3, 100_000] {
            let mut position = Frames::default();
            for frame in &frames {
                let (last, start) = frame.split_last().unwrap();
                for chunk in start.chunks(size) {
                    position.advance(chunk);
                    assert!(position.missing() > 0);
                }
                position.advance(&[*last]);
                assert_eq!((position.missing(), position.has_closed), (0, false));
            }
            position.advance(CLOSE_TO_SERVER);
            assert_eq!((position.missing(), position.has_closed), (0, true));
        }
    }
}
