//! The frames of a link, in the encoding of [`replication::wire`]. Add variants and fields only at
//! the end.

use bytes::Bytes;
use redis::{EventFlags, Message, MessageKind};
use replication::{Epoch, Index, wire};
use serde::{Deserialize, Serialize};

/// Messages are split into frames of about this size.
const FRAME_BYTES: usize = 512 << 10;
/// Tokio's task budget limits a run of smaller broadcasts to 2 MiB.
const LARGE_BYTES: usize = 16 << 10;

/// The value that `CONFIG SET` has given to `notify-keyspace-events`. The highest version wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FlagsOverride {
    /// The group time of the command in milliseconds, or a higher number.
    pub(crate) version: u64,
    #[serde(with = "flags_text")]
    pub(crate) flags: EventFlags,
}

/// The data that the bus carries to every node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Broadcast {
    /// At least one message.
    Messages(#[serde(with = "message_list")] Vec<Message>),
    EventFlags(FlagsOverride),
}

/// A frame towards the primary.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Upstream {
    /// The first frame. The sender follows the log of `epoch`.
    Hello {
        group: String,
        node: String,
        epoch: Epoch,
    },
    KeepAlive,
    /// The reply is [`Downstream::Accepted`].
    Broadcast(Broadcast),
    /// Like [`Self::Hello`], but requests all messages of `epoch`. Releases before 0.4.0 end the link.
    Resume {
        group: String,
        node: String,
        epoch: Epoch,
    },
}

/// A frame from the direction of the primary.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Downstream {
    /// The reply to the hello. Every later message of the group follows.
    Welcome {
        flags_override: Option<FlagsOverride>,
    },
    KeepAlive,
    /// The receiver delivers it when it has the entry at the index `after`.
    Broadcast {
        after: Index,
        broadcast: Broadcast,
    },
    /// The primary has delivered the oldest forwarded broadcast that had no reply yet.
    Accepted,
    /// The primary is about to [hand over](super::handover). Releases before 0.4.0 end the link.
    Leaving,
    /// The epoch has no further messages.
    End,
}

impl Upstream {
    pub(crate) fn encode(&self) -> Bytes {
        wire::encode(self)
    }
}

impl Downstream {
    pub(crate) fn encode(&self) -> Bytes {
        wire::encode(self)
    }
}

impl Broadcast {
    /// Lets the subscribers write after a large delivery. A connection that keeps receiving could
    /// otherwise fill their queues before they get a turn.
    pub(crate) async fn yield_if_large(&self) {
        let Self::Messages(messages) = self else { return };
        if messages.iter().map(Message::bytes).sum::<usize>() > LARGE_BYTES {
            tokio::task::yield_now().await;
        }
    }

    /// Encodes it as one or more frames, each of which `wrap` builds from a part of it.
    pub(super) fn frames<F: Serialize>(&self, wrap: impl Fn(Self) -> F) -> Vec<Bytes> {
        let Self::Messages(messages) = self else { return vec![wire::encode(&wrap(self.clone()))] };
        let mut frames = Vec::new();
        let mut start = 0;
        let mut bytes = 0;
        for (index, message) in messages.iter().enumerate() {
            bytes += message.bytes();
            if bytes >= FRAME_BYTES || index + 1 == messages.len() {
                let part = Self::Messages(messages[start..=index].to_vec());
                frames.push(wire::encode_large(&wrap(part), bytes));
                start = index + 1;
                bytes = 0;
            }
        }
        frames
    }
}

/// Encodes event flags as the letters of `notify-keyspace-events`.
mod flags_text {
    use redis::EventFlags;
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(flags: &EventFlags, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&flags.to_string())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<EventFlags, D::Error> {
        String::deserialize(input)?.parse().map_err(D::Error::custom)
    }
}

/// The encoding of a [`Message`].
#[derive(Serialize, Deserialize)]
struct WireMessage {
    is_sharded: bool,
    channel: Bytes,
    payload: Bytes,
}

impl From<&Message> for WireMessage {
    fn from(message: &Message) -> Self {
        Self {
            is_sharded: message.kind == MessageKind::Sharded,
            channel: message.channel.clone(),
            payload: message.payload.clone(),
        }
    }
}

impl From<WireMessage> for Message {
    fn from(message: WireMessage) -> Self {
        let kind = if message.is_sharded { MessageKind::Sharded } else { MessageKind::Regular };
        Self::new(kind, message.channel, message.payload)
    }
}

mod message_list {
    use redis::Message;
    use serde::{Deserialize as _, Deserializer, Serializer};

    use super::WireMessage;

    pub(super) fn serialize<S: Serializer>(
        messages: &[Message],
        out: S,
    ) -> Result<S::Ok, S::Error> {
        out.collect_seq(messages.iter().map(WireMessage::from))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        input: D,
    ) -> Result<Vec<Message>, D::Error> {
        Ok(Vec::<WireMessage>::deserialize(input)?.into_iter().map(Message::from).collect())
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;

    #[test]
    fn encoding_of_version_1_is_stable() {
        let message = Message::new(MessageKind::Sharded, "c".into(), "hi".into());
        let broadcast = Broadcast::Messages(vec![message]);
        let frame = Downstream::Broadcast { after: Index(7), broadcast };
        assert_eq!(frame.encode(), &b"\x0a\0\0\0\x02\x07\0\x01\x01\x01c\x02hi"[..]);
        let flags = FlagsOverride { version: 5, flags: "Ex".parse().unwrap() };
        let frame = Upstream::Broadcast(Broadcast::EventFlags(flags));
        assert_eq!(frame.encode(), &b"\x06\0\0\0\x02\x01\x05\x02xE"[..]);
    }

    #[test]
    fn large_broadcast_is_split_in_order() {
        let message = |number: u8| {
            Message::new(MessageKind::Regular, "c".into(), vec![number; 300 << 10].into())
        };
        let sent: Vec<_> = (0..5).map(message).collect();
        let frames = Broadcast::Messages(sent.clone()).frames(|part| part);
        assert_eq!(frames.len(), 3);
        let mut buffer = BytesMut::from(&frames.concat()[..]);
        let mut received = Vec::new();
        while let Some(Broadcast::Messages(part)) = wire::decode(&mut buffer).unwrap() {
            received.extend(part);
        }
        assert!(received == sent);
    }
}
