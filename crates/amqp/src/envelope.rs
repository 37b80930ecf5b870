//! The bytes around the payload of every frame (section 4.2.3 of the specification).

use crate::wire::{Output, length_prefix};

/// The size of a frame's type, channel and payload length.
pub const HEADER_BYTES: usize = 7;
/// The last byte of every frame.
pub const END: u8 = 0xCE;

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameKind {
    Method = 1,
    Header = 2,
    Body = 3,
    Heartbeat = 8,
}

impl FrameKind {
    pub(crate) fn from_byte(byte: u8) -> Option<Self> {
        let kinds = [Self::Method, Self::Header, Self::Body, Self::Heartbeat];
        kinds.into_iter().find(|kind| *kind as u8 == byte)
    }
}

pub(crate) fn header(kind: FrameKind, channel: u16, payload_bytes: usize) -> [u8; HEADER_BYTES] {
    let mut header = [kind as u8; HEADER_BYTES];
    header[1..3].copy_from_slice(&channel.to_be_bytes());
    header[3..].copy_from_slice(&length_prefix(payload_bytes));
    header
}

/// Appends a frame with the payload that `put_payload` appends.
pub(crate) fn put<O: Output>(
    kind: FrameKind,
    channel: u16,
    out: &mut O,
    put_payload: impl FnOnce(&mut O),
) {
    let start = out.as_mut().len();
    out.put_slice(&[0; HEADER_BYTES]);
    put_payload(out);
    let (placeholder, payload) = out.as_mut()[start..].split_at_mut(HEADER_BYTES);
    placeholder.copy_from_slice(&header(kind, channel, payload.len()));
    out.put_u8(END);
}
