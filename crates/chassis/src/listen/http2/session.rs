//! The state of an HTTP/2 connection that outlasts its streams, as observed in its frames.
//!
//! The session sees input before h2 has validated it. After a GOAWAY or a frame that it cannot read, it
//! records nothing more and is never idle, so that h2 keeps the connection.

use std::collections::BTreeSet;

use super::frame::{self, Frame, FrameScanner};
use super::header_table::{HeaderTable, TABLE_BYTES};

/// The initial flow control window of a connection and of a stream.
pub(super) const INITIAL_WINDOW_BYTES: u32 = 65_535;

/// The identifier of `SETTINGS_HEADER_TABLE_SIZE`.
pub(super) const HEADER_TABLE_SIZE: u16 = 1;

/// The initial values of the settings with the identifiers 1 to 6 (RFC 9113 §6.5.2).
const INITIAL_SETTINGS: [u32; 6] =
    [TABLE_BYTES, 1, u32::MAX, INITIAL_WINDOW_BYTES, 16_384, u32::MAX];

pub(super) struct Session {
    input: FrameScanner,
    output: FrameScanner,
    pub(super) client: Endpoint,
    pub(super) server: Endpoint,
    pub(super) client_state: ClientState,
    /// The client is about to send its first request, or may have frames in flight on a stream that the
    /// server has reset. Only the connection that has sent the reset would ignore those frames.
    pub(super) expects_input: bool,
    has_ended: bool,
}

/// The state that is the same for the client and the server.
pub(super) struct Endpoint {
    /// The bytes of DATA that the endpoint may still send on the connection.
    pub(super) window: i64,
    /// The streams on which it has not finished sending.
    streams: BTreeSet<u32>,
    /// Its SETTINGS and PING frames that the peer has not acknowledged.
    unacknowledged: u32,
}

/// The state that only the client's frames change.
pub(super) struct ClientState {
    /// The highest stream that the client has opened, or 0.
    pub(super) last_stream: u32,
    /// The current values, in the order of their identifiers.
    pub(super) settings: [u32; 6],
    /// The smallest header table that the client has allowed the server.
    pub(super) min_table_bytes: u32,
    pub(super) header_table: HeaderTable,
    /// The start of a header block that a CONTINUATION frame will continue.
    partial_block: Option<Vec<u8>>,
}

impl Session {
    pub(super) fn new() -> Self {
        let endpoint = || Endpoint {
            window: INITIAL_WINDOW_BYTES.into(),
            streams: BTreeSet::new(),
            unacknowledged: 0,
        };
        Self {
            input: FrameScanner::after_preface(),
            output: FrameScanner::default(),
            client: endpoint(),
            server: endpoint(),
            client_state: ClientState {
                last_stream: 0,
                settings: INITIAL_SETTINGS,
                min_table_bytes: TABLE_BYTES,
                header_table: HeaderTable::default(),
                partial_block: None,
            },
            expects_input: true,
            has_ended: false,
        }
    }

    /// Returns true if no frame, stream or acknowledgment is outstanding in either direction.
    pub(super) fn is_idle(&self) -> bool {
        !self.has_ended
            && self.input.is_between_frames()
            && self.output.is_between_frames()
            && self.client_state.partial_block.is_none()
            && self.client.is_idle()
            && self.server.is_idle()
    }

    pub(super) fn record_input(&mut self, bytes: &[u8]) {
        let Self { input, client, server, client_state, expects_input, has_ended, .. } = self;
        input.scan(bytes, |frame| {
            if *has_ended {
                return;
            }
            let is_client_stream = frame.stream % 2 == 1;
            let is_new_stream = is_client_stream && frame.stream > client_state.last_stream;
            if frame.kind == frame::HEADERS && is_new_stream {
                if client_state.last_stream == 0 {
                    // This is the first request, which the session has expected.
                    *expects_input = false;
                }
                client_state.last_stream = frame.stream;
                client.streams.insert(frame.stream);
                server.streams.insert(frame.stream);
            }
            let continues = client.record(frame, server).is_some();
            let is_well_formed = client_state.record(frame).is_some();
            *has_ended = !continues || !is_well_formed;
        });
    }

    pub(super) fn record_output(&mut self, bytes: &[u8]) {
        let Self { output, client, server, expects_input, has_ended, .. } = self;
        output.scan(bytes, |frame| {
            *expects_input |= frame.kind == frame::RST_STREAM;
            *has_ended |= server.record(frame, client).is_none();
        });
    }
}

impl Endpoint {
    fn is_idle(&self) -> bool {
        self.streams.is_empty() && self.unacknowledged == 0
    }

    /// Records a frame that this endpoint has sent. Returns `None` if it ends the session.
    fn record(&mut self, frame: &Frame<'_>, peer: &mut Self) -> Option<()> {
        match frame.kind {
            frame::DATA | frame::HEADERS => {
                if frame.kind == frame::DATA {
                    self.window -= i64::from(frame.len);
                }
                if frame.has(frame::END_STREAM) {
                    self.streams.remove(&frame.stream);
                }
            }
            frame::RST_STREAM => {
                self.streams.remove(&frame.stream);
                peer.streams.remove(&frame.stream);
            }
            frame::SETTINGS | frame::PING if frame.has(frame::ACK) => {
                peer.unacknowledged = peer.unacknowledged.saturating_sub(1);
            }
            frame::SETTINGS | frame::PING => self.unacknowledged += 1,
            frame::WINDOW_UPDATE if frame.stream == 0 => {
                peer.window += i64::from(frame::u31(frame.payload.try_into().ok()?));
            }
            frame::GOAWAY => return None,
            _ => (),
        }
        Some(())
    }
}

impl ClientState {
    /// Records a frame that the client has sent. Returns `None` if it is malformed.
    fn record(&mut self, frame: &Frame<'_>) -> Option<()> {
        match frame.kind {
            frame::SETTINGS => {
                for &[high, low, ref value @ ..] in frame.payload.as_chunks::<6>().0 {
                    self.record_setting(
                        u16::from_be_bytes([high, low]),
                        u32::from_be_bytes(*value),
                    );
                }
            }
            frame::HEADERS if frame.has(frame::END_HEADERS) => {
                self.header_table.record(frame.header_fragment()?)?;
            }
            frame::HEADERS | frame::CONTINUATION => {
                self.partial_block.get_or_insert_default().extend(frame.header_fragment()?);
                if frame.has(frame::END_HEADERS) {
                    self.header_table.record(&self.partial_block.take()?)?;
                }
            }
            _ => (),
        }
        Some(())
    }

    fn record_setting(&mut self, identifier: u16, value: u32) {
        if identifier == HEADER_TABLE_SIZE {
            self.min_table_bytes = self.min_table_bytes.min(value);
        }
        if let Some(setting) = self.settings.get_mut(usize::from(identifier).wrapping_sub(1)) {
            *setting = value;
        }
    }
}
