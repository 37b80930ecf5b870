//! Finds the keys that only the target has, such as those that the source has deleted since their copy.

use anyhow::bail;
use bytes::Bytes;
use redis::Reply;

use super::connection::{Command, Connection, command};
use super::entry::{NO_SUCH_KEY, TTL_TOLERANCE};
use super::staging;

/// Returns those of the target's `keys` that the source lacks. `source` is `None` if it has no such
/// database. A key that is about to expire does not count, because its copy may expire slightly later.
pub(super) async fn find(
    source: Option<&mut Connection>,
    target: &mut Connection,
    mut keys: Vec<Bytes>,
) -> anyhow::Result<Vec<Bytes>> {
    keys.retain(|key| !staging::is_temporary(key));
    if let Some(source) = source {
        let replies = source.pipeline(&commands("EXISTS", &keys)).await?;
        let mut missing = Vec::new();
        for (key, reply) in keys.into_iter().zip(replies) {
            let is_missing = match &reply {
                // The key belongs to another node of a Redis Cluster.
                Reply::Error(error) if matches!(error.code(), "MOVED" | "ASK") => false,
                Reply::Error(error) => {
                    bail!("cannot look up \"{}\" in the source: {error}", key.escape_ascii())
                }
                _ => reply == Reply::Integer(0),
            };
            if is_missing {
                missing.push(key);
            }
        }
        keys = missing;
    }
    let mut ttls = target.pipeline(&commands("PTTL", &keys)).await?.into_iter();
    keys.retain(|_| ttls.next().is_none_or(|ttl| !is_about_to_expire(&ttl)));
    Ok(keys)
}

pub(super) fn commands(name: &'static str, keys: &[Bytes]) -> Vec<Command> {
    keys.iter().map(|key| command(name, [key.clone()])).collect()
}

fn is_about_to_expire(ttl: &Reply) -> bool {
    let Reply::Integer(ms) = *ttl else { return false };
    ms == NO_SUCH_KEY || u128::try_from(ms).is_ok_and(|ms| ms < TTL_TOLERANCE.as_millis())
}
