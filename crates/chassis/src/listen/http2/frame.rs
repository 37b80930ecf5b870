//! The boundaries and headers of HTTP/2 frames (RFC 9113 §4.1).

/// The client's connection preface (RFC 9113 §3.4).
pub(in crate::listen) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const SETTINGS: u8 = 4;
pub(super) const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;
pub(super) const WINDOW_UPDATE: u8 = 8;
pub(super) const CONTINUATION: u8 = 9;

pub(super) const ACK: u8 = 0x01;
pub(super) const END_STREAM: u8 = 0x01;
pub(super) const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

/// The bytes of a frame's length, type, flags and stream.
const HEADER_BYTES: usize = 9;

/// The bytes of a stream dependency and weight in a HEADERS frame.
const PRIORITY_BYTES: usize = 5;

pub(super) struct Frame<'a> {
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
    pub(super) len: u32,
    /// Empty for DATA.
    pub(super) payload: &'a [u8],
}

impl<'a> Frame<'a> {
    pub(super) const fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Returns the part of a header block in a HEADERS or CONTINUATION frame, or `None` if the frame is
    /// malformed.
    pub(super) fn header_fragment(&self) -> Option<&'a [u8]> {
        let mut fragment = self.payload;
        if self.kind == HEADERS && self.has(PADDED) {
            let (&padding, rest) = fragment.split_first()?;
            fragment = &rest[..rest.len().checked_sub(padding.into())?];
        }
        let has_priority = self.kind == HEADERS && self.has(PRIORITY);
        fragment.get(if has_priority { PRIORITY_BYTES } else { 0 }..)
    }
}

/// Reads a stream identifier or a window increment, whose highest bit is reserved.
pub(super) const fn u31(bytes: [u8; 4]) -> u32 {
    u32::from_be_bytes(bytes) & i32::MAX.cast_unsigned()
}

pub(super) fn encode(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = (payload.len() as u32).to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Returns the frame that raises the connection's flow control window, or nothing if `bytes` is not
/// positive.
pub(super) fn window_update(bytes: i64) -> Vec<u8> {
    match u32::try_from(bytes) {
        Ok(bytes @ 1..) => encode(WINDOW_UPDATE, 0, 0, &bytes.to_be_bytes()),
        _ => Vec::new(),
    }
}

/// Finds the frames in one direction of a connection.
#[derive(Default)]
pub(super) struct FrameScanner {
    /// The start of an incomplete frame. h2 closes the connection if a frame is too large.
    partial: Vec<u8>,
    /// The remaining bytes of the preface or of a DATA frame.
    skipped: usize,
}

impl FrameScanner {
    pub(super) const fn after_preface() -> Self {
        Self { partial: Vec::new(), skipped: PREFACE.len() }
    }

    pub(super) const fn is_between_frames(&self) -> bool {
        self.partial.is_empty() && self.skipped == 0
    }

    /// Visits each frame that `bytes` completes. It visits a DATA frame as soon as it has the header.
    pub(super) fn scan(&mut self, bytes: &[u8], mut visit: impl FnMut(&Frame<'_>)) {
        let mut joined = std::mem::take(&mut self.partial);
        let mut rest = if joined.is_empty() {
            bytes
        } else {
            joined.extend_from_slice(bytes);
            &joined
        };
        loop {
            let skipped = self.skipped.min(rest.len());
            self.skipped -= skipped;
            rest = &rest[skipped..];
            let Some((header, after)) = rest.split_first_chunk::<HEADER_BYTES>() else { break };
            let [len_high, len_middle, len_low, kind, flags, stream @ ..] = *header;
            let len = u32::from_be_bytes([0, len_high, len_middle, len_low]);
            let payload = if kind == DATA { Some(&[][..]) } else { after.get(..len as usize) };
            let Some(payload) = payload else { break };
            visit(&Frame { kind, flags, stream: u31(stream), len, payload });
            self.skipped = len as usize;
            rest = after;
        }
        self.partial = rest.to_vec();
    }
}
