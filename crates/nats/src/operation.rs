//! The operations that a client sends. Their fields are slices of the input.

/// One operation of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation<'a> {
    /// `CONNECT`, with the JSON of its [options](crate::ConnectOptions).
    Connect(&'a [u8]),
    /// `PUB` or `HPUB`.
    Publish(Message<'a>),
    /// `SUB`.
    Subscribe(Subscribe<'a>),
    /// `UNSUB`.
    Unsubscribe(Unsubscribe<'a>),
    /// `PING`.
    Ping,
    /// `PONG`.
    Pong,
    /// `+OK` or `INFO`, which nats-server accepts from a client without any effect.
    Ignored,
    /// `-ERR`, with which the client ends the connection.
    Error,
}

/// A message that a client publishes or receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message<'a> {
    /// The subject, which has not been validated.
    pub subject: &'a [u8],
    /// Empty if the publisher expects no reply.
    pub reply: &'a [u8],
    /// The header block, with its status line and its final empty line. Empty if there is none.
    pub headers: &'a [u8],
    /// The body.
    pub payload: &'a [u8],
}

impl<'a> Message<'a> {
    /// Creates a message without a reply subject and headers.
    #[inline]
    #[must_use]
    pub const fn new(subject: &'a [u8], payload: &'a [u8]) -> Self {
        Self { subject, reply: &[], headers: &[], payload }
    }

    /// Returns the size that `max_payload` limits.
    #[inline]
    #[must_use]
    pub const fn size(&self) -> usize {
        self.headers.len() + self.payload.len()
    }
}

/// The arguments of `SUB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Subscribe<'a> {
    /// A subject, which may have wildcards.
    pub pattern: &'a [u8],
    /// The queue group.
    pub group: Option<&'a [u8]>,
    /// The client's identifier of the subscription.
    pub sid: &'a [u8],
}

/// The arguments of `UNSUB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unsubscribe<'a> {
    /// The client's identifier of the subscription.
    pub sid: &'a [u8],
    /// The number of messages after which the subscription ends, counted from its start. It is
    /// positive. Without it, the subscription ends immediately.
    pub max_messages: Option<u64>,
}
