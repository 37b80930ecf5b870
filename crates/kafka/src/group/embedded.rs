//! The subscriptions and assignments that consumers embed as bytes in the classic protocol.

use bytes::Bytes;

use super::MAX_NAME_BYTES;
use super::types::Partition;
use crate::codec::{self, Value as _, structs};
use crate::wire::{Reader, Writer};

/// The protocol type of the members that use these formats.
pub(super) const CONSUMER_PROTOCOL_TYPE: &str = "consumer";

structs! {
    /// The fields that follow the version of a subscription. Later versions only append fields.
    pub(super) struct EmbeddedSubscription {
        topics: Vec<String>,
        user_data: Option<Bytes>,
        owned_partitions: Vec<NamedPartitions> { versions: 1.. },
        generation_id: i32 { versions: 2.. },
        rack_id: Option<String> { versions: 3.. },
    }

    /// The start of an assignment, which is the same in all of its versions.
    struct EmbeddedAssignment {
        version: i16,
        assigned_partitions: Vec<NamedPartitions>,
    }

    pub(super) struct NamedPartitions {
        topic: String,
        partitions: Vec<i32>,
    }
}

impl EmbeddedSubscription {
    /// Returns `None` if the metadata has another format.
    pub(super) fn decode(metadata: &Bytes) -> Option<Self> {
        let mut reader = Reader::new(metadata);
        reader.format.version = codec::read(&mut reader).ok().filter(|version| *version >= 0)?;
        codec::read(&mut reader).ok()
    }
}

/// A decoded assignment.
#[derive(Debug, Default)]
pub(super) struct ClassicAssignment {
    pub(super) topics: Vec<NamedPartitions>,
    /// The assignor has added data of its own.
    pub(super) has_user_data: bool,
}

impl ClassicAssignment {
    /// Returns `None` if the bytes have another format. A member without an assignment has no bytes.
    pub(super) fn decode(bytes: &Bytes) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Self::default());
        }
        let mut reader = Reader::new(bytes);
        let assignment: EmbeddedAssignment = codec::read(&mut reader).ok()?;
        let user_data: Bytes = codec::read(&mut reader).unwrap_or_default();
        Some(Self { topics: assignment.assigned_partitions, has_user_data: !user_data.is_empty() })
    }

    /// Encodes version 0, which every client reads.
    pub(super) fn encode(topics: Vec<NamedPartitions>) -> Bytes {
        let mut writer = Writer::default();
        EmbeddedAssignment::default().assigned_partitions(topics).write(&mut writer);
        // Some clients cannot read null user data.
        Bytes::new().write(&mut writer);
        writer.bytes.into()
    }

    pub(super) fn into_partitions(self) -> Vec<Partition> {
        let mut partitions = Vec::new();
        for assigned in self.topics {
            // The name is repeated for each partition, so a long one would multiply the memory.
            if assigned.topic.len() > MAX_NAME_BYTES {
                continue;
            }
            for number in assigned.partitions {
                partitions.push((assigned.topic.clone(), number));
            }
        }
        partitions
    }
}
