//! The open channels of a connection, and their closing handshakes.

use std::collections::BTreeMap;

use super::content::{Assembly, Publish, unexpected};
use crate::method::{ChannelClose, ChannelCloseOk, ChannelOpenOk, Method};
use crate::{Exception, Payload, ReplyCode};

/// Maximum size of all incomplete messages of a connection, unless one message may be larger.
const MAX_INCOMPLETE_BYTES: u64 = 64 << 20;

/// A step of a channel. The server must execute the commands of one channel in their order.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(clippy::large_enum_variant, reason = "a box would cost each publish an allocation")]
pub enum Command {
    /// Any method but those that open or close the channel, and `basic.publish`.
    Method(Method),
    Publish(Publish),
    /// The last command, with the client's error if it has made one. The server finishes the channel's
    /// work, and then calls [`Session::finish_channel`](super::Session::finish_channel).
    Close(Option<Exception>),
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "almost every channel is open")]
enum State {
    Open {
        incomplete: Option<Assembly>,
    },
    /// The server finishes the channel's work, and discards further frames.
    Finishing {
        owes_close_ok: bool,
    },
    /// The server has sent `channel.close`, and discards further frames.
    AwaitingCloseOk,
}

#[derive(Debug)]
pub(super) struct Channels {
    states: BTreeMap<u16, State>,
    max_body_bytes: u64,
    /// The sum of [`Assembly::bytes`].
    incomplete_bytes: usize,
}

impl Channels {
    pub(super) const fn new(max_body_bytes: u64) -> Self {
        Self { states: BTreeMap::new(), max_body_bytes, incomplete_bytes: 0 }
    }

    pub(super) const fn incomplete_bytes(&self) -> usize {
        self.incomplete_bytes
    }

    pub(super) fn open(&mut self, channel: u16, out: &mut Vec<u8>) -> Result<(), Exception> {
        if self.states.contains_key(&channel) {
            let detail = format!("channel {channel} is already open");
            return Err(Exception::new(ReplyCode::ChannelError, detail));
        }
        self.states.insert(channel, State::Open { incomplete: None });
        ChannelOpenOk {}.encode(channel, out);
        Ok(())
    }

    pub(super) fn receive(
        &mut self,
        channel: u16,
        payload: Payload,
        out: &mut Vec<u8>,
    ) -> Result<Option<Command>, Exception> {
        match (self.states.get_mut(&channel), payload) {
            (Some(State::Open { .. }), Payload::Method(Method::ChannelClose(_))) => {
                self.stop(channel);
                self.states.insert(channel, State::Finishing { owes_close_ok: true });
                return Ok(Some(Command::Close(None)));
            }
            (
                Some(State::Finishing { owes_close_ok }),
                Payload::Method(Method::ChannelClose(_)),
            ) => {
                *owes_close_ok = true;
            }
            (Some(State::AwaitingCloseOk), Payload::Method(Method::ChannelClose(_))) => {
                ChannelCloseOk {}.encode(channel, out);
            }
            // If both sides have closed the channel, it is gone before the client's reply arrives.
            (Some(State::AwaitingCloseOk) | None, Payload::Method(Method::ChannelCloseOk(_))) => {
                self.states.remove(&channel);
            }
            (Some(State::Open { incomplete }), payload) => {
                self.incomplete_bytes -= incomplete.as_ref().map_or(0, Assembly::bytes);
                let result = assemble(incomplete, payload, self.max_body_bytes);
                self.incomplete_bytes += incomplete.as_ref().map_or(0, Assembly::bytes);
                return self.check(channel, result);
            }
            (Some(_), _) => (),
            (None, _) => {
                let detail = format!("channel {channel} is not open; expected 'channel.open'");
                return Err(Exception::new(ReplyCode::ChannelError, detail));
            }
        }
        Ok(None)
    }

    /// Turns a soft error into the channel's last command, and limits the incomplete messages.
    fn check(
        &mut self,
        channel: u16,
        result: Result<Option<Command>, Exception>,
    ) -> Result<Option<Command>, Exception> {
        let limit = MAX_INCOMPLETE_BYTES.max(self.max_body_bytes.saturating_mul(2));
        match result {
            Err(exception) if !exception.code.closes_connection() => {
                self.stop(channel);
                Ok(Some(Command::Close(Some(exception))))
            }
            Ok(_) if self.incomplete_bytes as u64 > limit => {
                let detail = format!(
                    "the incomplete messages of all channels exceed {limit} bytes; send the frames \
                     of each message together"
                );
                Err(Exception::new(ReplyCode::ResourceError, detail))
            }
            result => result,
        }
    }

    fn stop(&mut self, channel: u16) {
        if let Some(state) = self.states.get_mut(&channel)
            && let State::Open { incomplete } = state
        {
            self.incomplete_bytes -= incomplete.as_ref().map_or(0, Assembly::bytes);
            *state = State::Finishing { owes_close_ok: false };
        }
    }

    pub(super) fn finish(&mut self, channel: u16, error: Option<&Exception>, out: &mut Vec<u8>) {
        self.stop(channel);
        let state = self.states.remove(&channel);
        if let Some(exception) = error {
            ChannelClose::from(exception).encode(channel, out);
        }
        if matches!(state, Some(State::Finishing { owes_close_ok: true })) {
            ChannelCloseOk {}.encode(channel, out);
        } else if error.is_some() {
            self.states.insert(channel, State::AwaitingCloseOk);
        }
    }
}

/// Handles a frame of an open channel, whose current message is `incomplete`.
fn assemble(
    incomplete: &mut Option<Assembly>,
    payload: Payload,
    max_body_bytes: u64,
) -> Result<Option<Command>, Exception> {
    let complete = match (incomplete.as_mut(), payload) {
        (None, Payload::Method(Method::BasicPublish(method))) => {
            *incomplete = Some(Assembly::new(method));
            None
        }
        (None, Payload::Method(method)) => return Ok(Some(Command::Method(method))),
        (None, _) => return Err(unexpected("expected a method, but got a content frame")),
        (Some(assembly), Payload::Header(header)) => assembly.add_header(header, max_body_bytes)?,
        (Some(assembly), Payload::Body(chunk)) => assembly.add_body(chunk)?,
        (Some(_), _) => return Err(unexpected("expected a content frame, but got a method")),
    };
    if complete.is_some() {
        *incomplete = None;
    }
    Ok(complete.map(Command::Publish))
}
