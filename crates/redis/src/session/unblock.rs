//! `CLIENT UNBLOCK`, which ends the wait of another connection's blocking command.

use bytes::Bytes;

use super::Node;
use crate::arguments::Keyword;
use crate::error::{Error, Result};
use crate::number::integer;
use crate::reply::Reply;
use crate::wait::Unblock;

/// `CLIENT UNBLOCK id [TIMEOUT | ERROR]`
pub(super) fn unblock(node: &mut dyn Node, id: &[u8], reason: Option<&Bytes>) -> Result<Reply> {
    let reason = reason.map(|reason| Keyword::new(reason));
    let reason = match reason.as_ref().map(Keyword::as_str) {
        None | Some("timeout") => Unblock::Timeout,
        Some("error") => Unblock::Error,
        Some(_) => return Err(Error::generic("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
    };
    // No connection has a negative id.
    let Ok(id) = u64::try_from(integer(id)?) else { return Ok(false.into()) };
    node.unblock(id, reason).map(Reply::from)
}
