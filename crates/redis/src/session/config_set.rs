//! `CONFIG SET`, which changes only `notify-keyspace-events`.

use super::{Node, Session};
use crate::access::Role;
use crate::arguments::{Arguments, Keyword};
use crate::error::{Error, Result, excerpt};
use crate::pubsub::EventFlags;
use crate::reply::Reply;

pub(super) const EVENT_FLAGS: &str = "notify-keyspace-events";

/// `CONFIG SET notify-keyspace-events flags`
pub(super) fn set(
    session: &mut Session,
    node: &dyn Node,
    arguments: Arguments<'_>,
) -> Result<Reply> {
    let pairs = arguments.pairs().map_err(|_| Error::arity("config|set"))?;
    let mut flags = None;
    for [name, value] in pairs {
        if Keyword::new(name).as_str() != EVENT_FLAGS {
            return Err(Error::generic(format_args!(
                "CONFIG SET supports only {EVENT_FLAGS}, not '{}'; other settings are in the \
                 replica's configuration",
                excerpt(name)
            )));
        }
        flags = Some(parse_flags(value)?);
    }
    let flags = flags.ok_or_else(|| Error::arity("config|set"))?;
    session.reject_in_transaction()?;

    let access = &session.context.access;
    if access.require(Role::Write, "config|set").is_ok() && !access.is_restricted() {
        session.pubsub_update().event_flags = Some(flags);
    } else if flags != node.topology().event_flags {
        // An application may set the flags that it needs on each start, although they are in effect.
        return Err(Error::new(format_args!(
            "NOPERM changing {EVENT_FLAGS} needs the role `write` without prefixes; set \
             redis.notify_keyspace_events in the replica's configuration instead"
        )));
    }
    Ok(Reply::OK)
}

fn parse_flags(value: &[u8]) -> Result<EventFlags> {
    String::from_utf8_lossy(value).parse().map_err(|error| {
        Error::generic(format_args!(
            "CONFIG SET failed (possibly related to argument '{EVENT_FLAGS}') - {error}"
        ))
    })
}
