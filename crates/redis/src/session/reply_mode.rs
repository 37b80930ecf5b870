//! `CLIENT REPLY`, which suppresses replies. Messages and confirmations of Pub/Sub are still sent.

use super::Session;
use crate::arguments::Keyword;
use crate::error::{Error, Result};
use crate::reply::Reply;

/// The commands whose replies a connection suppresses.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ReplyMode {
    #[default]
    On,
    Off,
    /// The running command, which is `CLIENT REPLY SKIP`, and the next one.
    SkipTwo,
    SkipOne,
}

impl ReplyMode {
    /// Moves on to the next command, and returns whether the one that has just run gets no reply.
    pub(super) fn finish_command(&mut self) -> bool {
        let next = match *self {
            Self::On | Self::SkipOne => Self::On,
            Self::Off => Self::Off,
            Self::SkipTwo => Self::SkipOne,
        };
        std::mem::replace(self, next) != Self::On
    }
}

/// `CLIENT REPLY <ON | OFF | SKIP>`
pub(super) fn set(session: &mut Session, mode: &[u8]) -> Result<Reply> {
    session.reject_in_transaction()?;
    session.reply_mode = match Keyword::new(mode).as_str() {
        "on" => ReplyMode::On,
        "off" => ReplyMode::Off,
        "skip" if session.reply_mode == ReplyMode::Off => ReplyMode::Off,
        "skip" => ReplyMode::SkipTwo,
        _ => return Err(Error::syntax()),
    };
    Ok(Reply::OK)
}
