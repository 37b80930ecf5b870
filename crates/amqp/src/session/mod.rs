//! The server's state of one connection and its channels.
//!
//! The server passes each frame to [`Session::receive`], which checks it against the state, appends
//! the replies that need no decision, and returns an [`Event`] for everything else. The server keeps
//! a [`ConfirmLedger`], a [`DeliveryLedger`] and a [`Prefetch`] for each channel.
//!
//! **Invariant:** a channel yields no command after its [`Command::Close`], and its number is not
//! reused before [`Session::finish_channel`].

mod channels;
mod confirms;
mod content;
mod deliveries;
mod handshake;
#[cfg(test)]
mod tests;

use self::channels::Channels;
pub use self::channels::Command;
pub use self::confirms::{Confirm, ConfirmLedger, Verdict};
pub use self::content::Publish;
pub use self::deliveries::{DeliveryLedger, Prefetch, Selection};
pub use self::handshake::{FRAME_MAX, Login, Tuning};
use crate::method::{ConnectionOpenOk, ConnectionStart, ConnectionUpdateSecret, Method};
use crate::{Exception, Frame, Payload, ReplyCode};

/// Maximum size of a frame before the connection is open, when the client is still anonymous.
const HANDSHAKE_FRAME_MAX: u32 = 16 << 10;

/// A frame that needs a decision of the server.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(clippy::large_enum_variant, reason = "a box would cost each publish an allocation")]
pub enum Event {
    /// The server calls [`Session::accept_login`], or closes the connection.
    Login(Login),
    /// The server calls [`Session::accept_virtual_host`], or closes the connection.
    Open {
        virtual_host: String,
    },
    /// The server finishes the work of all channels, and sends `connection.close-ok`.
    Close,
    /// The session has opened the channel with this number.
    ChannelOpened(u16),
    Command {
        channel: u16,
        command: Command,
    },
    /// The server sends `connection.update-secret-ok`, or closes the connection. This item is
    /// internal to Quartet.
    #[doc(hidden)]
    UpdateSecret(ConnectionUpdateSecret),
}

/// The method that the server expects next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    StartOk,
    TuneOk,
    Open,
    Running,
}

/// The state of a connection after its protocol header.
#[derive(Debug)]
pub struct Session {
    phase: Phase,
    tuning: Tuning,
    channels: Channels,
}

impl Session {
    /// Creates a session that offers `tuning`. A larger body than `max_body_bytes` closes its channel.
    #[must_use]
    pub const fn new(tuning: Tuning, max_body_bytes: u64) -> Self {
        Self { phase: Phase::StartOk, tuning, channels: Channels::new(max_body_bytes) }
    }

    /// Returns the server's reply to the protocol header.
    #[must_use]
    pub fn greeting() -> ConnectionStart {
        handshake::greeting()
    }

    /// Returns the negotiated limits, or the offer until the client has chosen.
    #[must_use]
    pub const fn tuning(&self) -> Tuning {
        self.tuning
    }

    /// Returns the size limit of the next frame.
    #[must_use]
    pub fn frame_limit(&self) -> u32 {
        if self.phase == Phase::Running { self.tuning.frame_max } else { HANDSHAKE_FRAME_MAX }
    }

    /// Returns the memory of the messages whose frames are still arriving.
    #[must_use]
    pub const fn incomplete_bytes(&self) -> usize {
        self.channels.incomplete_bytes()
    }

    /// Handles one frame of the client.
    ///
    /// # Errors
    ///
    /// If the client has violated the protocol. The server must close the connection.
    pub fn receive(&mut self, frame: Frame, out: &mut Vec<u8>) -> Result<Option<Event>, Exception> {
        let method_id = match &frame.payload {
            Payload::Method(method) => Some(method.id()),
            _ => None,
        };
        let result = match (frame.channel, frame.payload) {
            (_, Payload::Heartbeat) => Ok(None),
            (0, Payload::Method(method)) => self.receive_connection_method(method),
            (0, _) => Err(content::unexpected("channel 0 carries no content")),
            (channel, payload) => self.receive_on_channel(channel, payload, out),
        };
        result.map_err(|exception| match method_id {
            Some(id) => exception.in_method(id),
            None => exception,
        })
    }

    fn receive_connection_method(&mut self, method: Method) -> Result<Option<Event>, Exception> {
        let event = match (self.phase, method) {
            (_, Method::ConnectionClose(_)) => Event::Close,
            (Phase::StartOk, Method::ConnectionStartOk(start_ok)) => {
                Event::Login(Login::parse(&start_ok)?)
            }
            (Phase::TuneOk, Method::ConnectionTuneOk(choice)) => {
                self.tuning = self.tuning.negotiate(&choice)?;
                self.phase = Phase::Open;
                return Ok(None);
            }
            (Phase::Open, Method::ConnectionOpen(open)) => {
                Event::Open { virtual_host: open.virtual_host }
            }
            (Phase::Running, Method::ConnectionUpdateSecret(update)) => Event::UpdateSecret(update),
            (Phase::Running, Method::ConnectionBlocked(_) | Method::ConnectionUnblocked(_)) => {
                return Ok(None);
            }
            (_, method) => {
                let detail = format!("unexpected method '{}' on channel 0", method.name());
                return Err(Exception::new(ReplyCode::CommandInvalid, detail));
            }
        };
        Ok(Some(event))
    }

    fn receive_on_channel(
        &mut self,
        channel: u16,
        payload: Payload,
        out: &mut Vec<u8>,
    ) -> Result<Option<Event>, Exception> {
        if self.phase != Phase::Running {
            let detail = format!("cannot use channel {channel} before 'connection.open'");
            return Err(Exception::new(ReplyCode::ChannelError, detail));
        }
        if !matches!(payload, Payload::Method(Method::ChannelOpen(_))) {
            let command = self.channels.receive(channel, payload, out)?;
            return Ok(command.map(|command| Event::Command { channel, command }));
        }
        let channel_max = self.tuning.channel_max;
        if channel > channel_max {
            let detail = format!("channel {channel} exceeds the channel_max of {channel_max}");
            return Err(Exception::new(ReplyCode::NotAllowed, detail));
        }
        self.channels.open(channel, out)?;
        Ok(Some(Event::ChannelOpened(channel)))
    }

    /// Accepts an [`Event::Login`], and offers the server's limits.
    pub fn accept_login(&mut self, out: &mut Vec<u8>) {
        self.phase = Phase::TuneOk;
        self.tuning.offer().encode(0, out);
    }

    /// Accepts an [`Event::Open`], which completes the handshake.
    pub fn accept_virtual_host(&mut self, out: &mut Vec<u8>) {
        self.phase = Phase::Running;
        ConnectionOpenOk {}.encode(0, out);
    }

    /// Closes a channel whose work is finished: it reports `error`, and confirms the client's close.
    pub fn finish_channel(&mut self, channel: u16, error: Option<&Exception>, out: &mut Vec<u8>) {
        self.channels.finish(channel, error, out);
    }
}
