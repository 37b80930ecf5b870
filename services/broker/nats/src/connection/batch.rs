//! Executes all operations in a connection's read buffer as one batch, without copying them.

use bytes::Buf as _;
use chassis::wire::{CloseReason, Frame, Input};
use nats::{Operation, Parsed, ServerError};

use super::{BATCH_BYTES, Connection};
use crate::session::Wait;

/// The operations that were executed together.
#[derive(Default)]
pub(crate) struct Batch {
    /// Their size in the input.
    pub(super) len: usize,
    /// The connection executes nothing more until these have ended.
    pub(super) waits: Vec<Wait>,
}

/// A message that exceeds a batch. As a frame, it gets a buffer of its own size, and must arrive within
/// the transfer timeout.
pub(super) enum LargeMessage {
    /// The control line has arrived, and the operation has this size.
    Arriving(usize),
    /// The message is complete, and may have to wait for the client's rate limit.
    Received(Frame),
}

/// The reason for which a session executes no further operation.
enum Stop<'a> {
    /// The batch is complete, although the input may have further operations.
    EndOfBatch,
    /// The next operation is a `CONNECT` with these options, and has been added to the batch.
    Connect(&'a [u8]),
    /// The handshake has ended, and the client needs a new `INFO`. A later one could arrive after a
    /// short-lived client has closed TLS, which Python reports as an error.
    OutdatedGreeting,
    ClientError,
    Invalid(ServerError),
}

impl Connection {
    /// Executes and removes the complete operations of `input`. Returns `None` if it has none.
    pub(super) fn execute_input(
        &mut self,
        input: &mut Input,
    ) -> Result<Option<Batch>, CloseReason> {
        if self.large_message.is_none() && !input.unconsumed().is_empty() {
            let batch = self.execute(input.unconsumed())?;
            input.buffer().advance(batch.len);
            if batch.len > 0 || !batch.waits.is_empty() {
                return Ok(Some(batch));
            }
        }
        let frame = match &self.large_message {
            Some(LargeMessage::Arriving(len)) => input.take_frame(0, *len),
            _ => None,
        };
        if let Some(frame) = frame {
            self.large_message = Some(LargeMessage::Received(frame));
        }
        let Some(LargeMessage::Received(frame)) = &self.large_message else { return Ok(None) };
        let batch = self.execute(&frame.bytes.clone())?;
        if batch.len > 0 {
            self.large_message = None;
        }
        Ok(Some(batch))
    }

    fn execute(&mut self, input: &[u8]) -> Result<Batch, CloseReason> {
        let mut batch = Batch::default();
        let stop = match self.session {
            Some(_) => self.execute_in_session(input, &mut batch),
            None => self.expect_connect(input, &mut batch),
        };
        if let Some(session) = &mut self.session {
            session.finish_batch(&mut batch.waits);
        }
        self.keep_alive.record_input();
        match stop {
            Stop::EndOfBatch => (),
            Stop::Connect(options) => self.log_in(options)?,
            Stop::OutdatedGreeting => self.send_info(),
            Stop::ClientError => return Err(CloseReason::Finished),
            Stop::Invalid(error) => {
                let cause = match error {
                    ServerError::AuthorizationViolation => "the first operation is not CONNECT",
                    ServerError::MaxPayload => "a message exceeds broker.max_message_bytes",
                    _ => "the input is not a valid operation",
                };
                return Err(self.fail(error, cause));
            }
        }
        Ok(batch)
    }

    fn expect_connect<'a>(&self, input: &'a [u8], batch: &mut Batch) -> Stop<'a> {
        if !input.first().is_some_and(|byte| byte.eq_ignore_ascii_case(&b'C')) {
            return Stop::Invalid(ServerError::AuthorizationViolation);
        }
        match self.parser.parse(input) {
            Ok(Parsed::Complete { operation: Operation::Connect(options), len }) => {
                batch.len = len;
                Stop::Connect(options)
            }
            Ok(_) => Stop::EndOfBatch,
            Err(error) => Stop::Invalid(error),
        }
    }

    fn execute_in_session<'a>(&mut self, input: &'a [u8], batch: &mut Batch) -> Stop<'a> {
        let Some(session) = &mut self.session else { return Stop::EndOfBatch };
        loop {
            let (operation, len) = match self.parser.parse(&input[batch.len..]) {
                Ok(Parsed::Complete { operation, len }) => (operation, len),
                Ok(Parsed::IncompleteMessage { len }) if len > BATCH_BYTES => {
                    self.large_message = Some(LargeMessage::Arriving(len));
                    return Stop::EndOfBatch;
                }
                Ok(_) => return Stop::EndOfBatch,
                Err(error) => return Stop::Invalid(error),
            };
            if matches!(operation, Operation::Publish(_) | Operation::Subscribe(_))
                && let Err(wait) = session.admit(len)
            {
                batch.waits.push(wait);
                return Stop::EndOfBatch;
            }
            batch.len += len;
            match operation {
                Operation::Publish(message) => {
                    session.publish(&message);
                    if session.is_congested() {
                        return Stop::EndOfBatch;
                    }
                }
                Operation::Subscribe(request) => session.subscribe(request),
                Operation::Unsubscribe(request) => session.unsubscribe(request),
                Operation::Ping => {
                    // Clients expect nothing but `PONG` as the reply to their handshake.
                    let is_outdated =
                        session.options.accepts_info && self.events.follow_cluster(&self.client);
                    batch.waits.extend(session.flush());
                    if is_outdated {
                        return Stop::OutdatedGreeting;
                    }
                    if !batch.waits.is_empty() {
                        return Stop::EndOfBatch;
                    }
                }
                Operation::Connect(options) => return Stop::Connect(options),
                Operation::Error => return Stop::ClientError,
                _ => (),
            }
        }
    }
}
