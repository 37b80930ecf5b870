//! The wall-clock time of a log entry, which only continuous backups read.
//!
//! Layout: 8 little-endian bytes after the command, with the Unix time in milliseconds and, in the highest
//! bit, [`EntryTime::is_maintenance`]. Every release ignores them when it applies the entry. The leader
//! appends its own time to a forwarded command, so the last 8 bytes count. Command version 5 may end with
//! a user name, and therefore has no time.

use bytes::Bytes;
use serde::Deserialize;

use super::auth::Caller;
use super::command::{Command, DecodeError, Stamp};
use super::consul::{self, ConsulAuthor, ConsulCommand};
use super::{NodeCommand, command_author, key_ttl, node_command};

const MAINTENANCE_BIT: u64 = 1 << 63;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryTime {
    pub(crate) unix_ms: u64,
    /// The node has proposed the command on its own behalf, as it does for an automatic compaction.
    pub(crate) is_maintenance: bool,
}

impl EntryTime {
    /// Appends this time to an encoded command, unless its version cannot have one.
    pub(crate) fn append_to(self, command: Bytes) -> Bytes {
        if command.first().is_none_or(|version| *version == command_author::VERSION) {
            return command;
        }
        let flag = if self.is_maintenance { MAINTENANCE_BIT } else { 0 };
        let trailer = (self.unix_ms | flag).to_le_bytes();
        let mut buffer = Vec::from(command);
        buffer.reserve_exact(trailer.len());
        buffer.extend_from_slice(&trailer);
        buffer.into()
    }

    fn decode(rest: &[u8]) -> Option<Self> {
        let trailer = u64::from_le_bytes(*rest.last_chunk()?);
        let is_maintenance = trailer & MAINTENANCE_BIT != 0;
        Some(Self { unix_ms: trailer & !MAINTENANCE_BIT, is_maintenance })
    }
}

/// A command of any version.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AnyCommand {
    Store(Command),
    Consul(ConsulCommand),
    Node(NodeCommand),
}

/// A decoded log entry with its times.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TimedCommand {
    pub(crate) stamp: Stamp,
    /// `None` for command version 5, and if a release before 0.3.0 wrote the entry.
    pub(crate) time: Option<EntryTime>,
    pub(crate) command: AnyCommand,
}

impl TimedCommand {
    pub(crate) fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let (&version, body) = payload.split_first().ok_or(DecodeError::Empty)?;
        let (stamp, mut rest) = postcard::take_from_bytes(body).map_err(DecodeError::Malformed)?;
        let command = match version {
            super::command::BASELINE_VERSION => {
                take::<Caller>(&mut rest)?;
                AnyCommand::Store(take(&mut rest)?)
            }
            key_ttl::VERSION => {
                let (_ttl_seconds, _caller, _user): (u64, Caller, &str) = take(&mut rest)?;
                AnyCommand::Store(take(&mut rest)?)
            }
            consul::FIRST_VERSION | consul::VERSION => {
                take::<ConsulAuthor>(&mut rest)?;
                AnyCommand::Consul(take(&mut rest)?)
            }
            node_command::FIRST_VERSION | node_command::VERSION => {
                AnyCommand::Node(take(&mut rest)?)
            }
            _ => {
                let (_, _, command) = Command::decode_with_author(payload)?;
                return Ok(Self { stamp, time: None, command: AnyCommand::Store(command) });
            }
        };
        Ok(Self { stamp, time: EntryTime::decode(rest), command })
    }
}

fn take<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Result<T, DecodeError> {
    let (value, rest) = postcard::take_from_bytes(bytes).map_err(DecodeError::Malformed)?;
    *bytes = rest;
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Author, LeaseId, LoggedCommand};

    const STAMP: Stamp = Stamp { now_ms: 5, quota_bytes: 1000 };
    const TIME: EntryTime = EntryTime { unix_ms: 1_800_000_000_000, is_maintenance: true };

    #[test]
    fn every_command_version_keeps_its_meaning_with_time() {
        let renew = NodeCommand::RenewWithTtl { id: LeaseId(1), ttl_seconds: 2 };
        for untimed in [
            Command::Tick.encode(STAMP, Caller::Node),
            Command::Tick.encode_with_ttl(STAMP, Author::Certificate("alice"), 3),
            ConsulCommand::Expire.encode(STAMP, &ConsulAuthor::Caller(Caller::Node)),
            renew.encode(STAMP),
            NodeCommand::KeepKeys.encode(STAMP),
        ] {
            let timed = TIME.append_to(untimed.clone());
            assert_eq!(timed[untimed.len()..], [0, 0x50, 0x5c, 0x18, 0xa3, 1, 0, 0x80]);
            let expected = TimedCommand::decode(&untimed).unwrap();
            assert_eq!(expected.time, None);
            let expected = TimedCommand { time: Some(TIME), ..expected };
            assert_eq!(TimedCommand::decode(&timed).unwrap(), expected);
        }
    }

    #[test]
    fn leader_time_overrides_follower_time() {
        let forwarded = TIME.append_to(Command::Tick.encode(STAMP, Caller::Node));
        let leader = EntryTime { unix_ms: 7, is_maintenance: false };
        assert_eq!(TimedCommand::decode(&leader.append_to(forwarded)).unwrap().time, Some(leader));
    }

    #[test]
    fn certificate_user_is_not_extended_by_time() {
        let author = Author::Certificate("alice-the-operator");
        let encoded = TIME.append_to(Command::Tick.encode_with_author(STAMP, author));
        assert_eq!(LoggedCommand::decode(&encoded).unwrap().author, author);
        assert_eq!(TimedCommand::decode(&encoded).unwrap().time, None);
    }
}
