//! `RANDOMKEY`.
//!
//! The store cannot find a key by its rank. The command therefore takes the keys as a trie, and
//! follows random branches until few keys are left. Every key can be chosen, but in a large database
//! not with the same probability. The number of reads depends on the depth of the trie, and not on
//! the number of keys.

use bytes::Bytes;

use super::Command;
use super::Effect::Scan;
use crate::MAX_KEY_BYTES;
use crate::arguments::Arguments;
use crate::arguments::Arity::Exactly;
use crate::error::Result;
use crate::keyspace::Keyspace;
use crate::reply::Reply;

/// Among this many keys, the choice is uniform.
const SAMPLE_KEYS: usize = 100;

pub(super) const COMMANDS: &[Command] =
    &[Command { name: "randomkey", arity: Exactly(0), effect: Scan, run: randomkey }];

/// `RANDOMKEY`
fn randomkey(keyspace: &mut Keyspace<'_>, _: Arguments<'_>) -> Result<Reply> {
    // The latest choice stands if another client deletes the keys of the branch that follows.
    let mut chosen = None;
    let mut prefix = Bytes::new();
    let mut has_branched = true;
    loop {
        if has_branched {
            let sample = first_keys(keyspace, &prefix, None, SAMPLE_KEYS + 1)?;
            chosen = choose(keyspace, &sample).or(chosen);
            if sample.len() <= SAMPLE_KEYS {
                return Ok(chosen.into());
            }
        }
        let branches = first_key_of_each_branch(keyspace, &prefix)?;
        has_branched = branches.len() > 1;
        match choose(keyspace, &branches) {
            Some(key) if key.len() > prefix.len() => prefix = key.slice(..=prefix.len()),
            key => return Ok(key.or(chosen).into()),
        }
    }
}

fn choose(keyspace: &Keyspace<'_>, keys: &[Bytes]) -> Option<Bytes> {
    if keys.is_empty() {
        return None;
    }
    Some(keys[keyspace.resources.random(keys.len())].clone())
}

/// Returns the first `count` keys with `prefix`, or all if there are fewer.
fn first_keys(
    keyspace: &mut Keyspace<'_>,
    prefix: &[u8],
    mut after: Option<Bytes>,
    count: usize,
) -> Result<Vec<Bytes>> {
    let mut keys = Vec::new();
    loop {
        let page = keyspace.page(prefix, after.as_ref(), count)?;
        keys.extend(page.records.into_iter().map(|(key, _)| key));
        after = page.continue_after;
        if after.is_none() || keys.len() >= count {
            keys.truncate(count);
            return Ok(keys);
        }
    }
}

/// Returns one key for each byte that follows `prefix` in a key, and `prefix` itself if it is a key.
fn first_key_of_each_branch(keyspace: &mut Keyspace<'_>, prefix: &[u8]) -> Result<Vec<Bytes>> {
    let mut keys = Vec::new();
    let mut after = None;
    while let Some(key) = first_keys(keyspace, prefix, after, 1)?.pop() {
        after = Some(match key.get(..=prefix.len()) {
            Some(branch) => last_possible_key(branch),
            None => key.clone(),
        });
        keys.push(key);
    }
    Ok(keys)
}

fn last_possible_key(prefix: &[u8]) -> Bytes {
    let mut key = prefix.to_vec();
    key.resize(MAX_KEY_BYTES.max(prefix.len()), u8::MAX);
    key.into()
}
