//! The commands that return random elements of a hash, a set or a sorted set.

use std::collections::BTreeMap;

use super::Command;
use super::Effect::Read;
use super::sorted_sets::entries_reply;
use crate::ITEM_BYTES;
use crate::arguments::Arity::AtLeast;
use crate::arguments::{Arguments, Keyword};
use crate::collections::{CollectedBytes, Dictionary, Pair, SortedSet};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::signed_count;
use crate::reply::Reply;
use crate::resources::Resources;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "hrandfield", arity: AtLeast(1), effect: Read, run: hrandfield },
    Command { name: "srandmember", arity: AtLeast(1), effect: Read, run: srandmember },
    Command { name: "zrandmember", arity: AtLeast(1), effect: Read, run: zrandmember },
];

/// The arguments after the key.
struct Selection {
    /// Without it, the reply is one element and not an array.
    count: Option<usize>,
    /// The count was negative, so an element may appear several times.
    allows_repeats: bool,
    /// The reply has the values or the scores too.
    returns_values: bool,
}

impl Selection {
    /// `values_option` is the name of the command's option for values or scores, if it has one.
    fn parse(mut arguments: Arguments<'_>, values_option: Option<&str>) -> Result<Self> {
        if values_option.is_none() && arguments.len() > 1 {
            return Err(Error::syntax());
        }
        let Some(count) = arguments.next_argument() else {
            return Ok(Self { count: None, allows_repeats: false, returns_values: false });
        };
        let count = signed_count(count)?;
        let returns_values = match arguments.optional()? {
            None => false,
            Some(option) if Some(Keyword::new(option).as_str()) == values_option => true,
            Some(_) => return Err(Error::syntax()),
        };
        if returns_values && count.abs() > i64::MAX / 2 {
            return Err(Error::generic("value is out of range"));
        }
        Ok(Self {
            count: Some(count.unsigned_abs() as usize),
            allows_repeats: count < 0,
            returns_values,
        })
    }

    /// Returns the number of elements to choose among `len`.
    fn count_among(&self, keyspace: &Keyspace<'_>, len: usize) -> Result<usize> {
        let count = self.count.unwrap_or(1);
        let count = if self.allows_repeats && len > 0 { count } else { count.min(len) };
        keyspace.allowance.check_reply(count.saturating_mul(ITEM_BYTES))?;
        Ok(count)
    }

    fn reply_from(&self, keyspace: &mut Keyspace<'_>, dictionary: &Dictionary) -> Result<Reply> {
        let count = self.count_among(keyspace, dictionary.len())?;
        let mut pairs = if self.allows_repeats {
            dictionary.sample_with_repeats(keyspace, count)?
        } else {
            dictionary.sample(keyspace, count)?
        };
        if self.count.is_none() {
            return Ok(pairs.pop().map(|pair| pair.field).into());
        }
        if self.returns_values {
            let items = pairs.into_iter().flat_map(|Pair { field, value }| [field, value]);
            return Ok(Reply::Pairs(Reply::bulks(items)));
        }
        Ok(Reply::Array(Reply::bulks(pairs.into_iter().map(|pair| pair.field))))
    }
}

/// `HRANDFIELD key [count [WITHVALUES]]`
fn hrandfield(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let selection = Selection::parse(arguments, Some("withvalues"))?;
    let hash = Dictionary::open_hash(keyspace, key)?;
    selection.reply_from(keyspace, &hash)
}

/// `SRANDMEMBER key [count]`
fn srandmember(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let selection = Selection::parse(arguments, None)?;
    let set = Dictionary::open_set(keyspace, key)?;
    selection.reply_from(keyspace, &set)
}

/// `ZRANDMEMBER key [count [WITHSCORES]]`
fn zrandmember(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let selection = Selection::parse(arguments, Some("withscores"))?;
    let mut set = SortedSet::open(keyspace, key)?;
    let len = set.len();
    let count = selection.count_among(keyspace, len)?;
    let resources = keyspace.resources;

    // A lookup by rank reads a page per level, so it pays only for a small part of the set.
    let mut entries = if count > len / 16 {
        let all = set.range(keyspace, 0..len)?;
        if selection.allows_repeats {
            resources.choose_with_repeats(&all, count)
        } else if count == len {
            all
        } else {
            resources.choose_distinct(all, count)
        }
    } else {
        let mut entries = Vec::new();
        let mut collected = CollectedBytes::within_budget(keyspace);
        for rank in random_ranks(resources, len, count, &selection) {
            for entry in set.range(keyspace, rank..rank + 1)? {
                collected.add(entry.member.len())?;
                entries.push(entry);
            }
        }
        entries
    };
    if selection.count.is_none() {
        return Ok(entries.pop().map(|entry| entry.member).into());
    }
    Ok(entries_reply(entries, selection.returns_values))
}

/// Returns `count` ranks below `len`. Distinct ones are the start of a Fisher-Yates shuffle.
fn random_ranks(
    resources: &Resources,
    len: usize,
    count: usize,
    selection: &Selection,
) -> Vec<usize> {
    if selection.allows_repeats {
        return (0..count).map(|_| resources.random(len)).collect();
    }
    let mut swapped = BTreeMap::new();
    let mut ranks = Vec::with_capacity(count);
    for index in 0..count {
        let other = index + resources.random(len - index);
        let at_index = swapped.get(&index).copied().unwrap_or(index);
        ranks.push(swapped.insert(other, at_index).unwrap_or(other));
    }
    ranks
}
