//! Sets.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::collection::{Collection, Type};
use super::{Command, read, scan, take, write};
use crate::ITEM_BYTES;
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::{count, integer};
use crate::reply::{Reply, check_size};
use crate::resources::Resources;

type Set = BTreeSet<Bytes>;
type Operation = fn(&mut Set, Set);

const UNION: Operation = |set, other| set.extend(other);
const INTERSECTION: Operation = |set, other| set.retain(|it| other.contains(it));
const DIFFERENCE: Operation = |set, other| set.retain(|it| !other.contains(it));

impl Collection for Set {
    const TYPE: Type = Type::Set;

    fn from_items(items: Vec<Bytes>) -> Option<Self> {
        Some(items.into_iter().collect())
    }

    fn into_items(self) -> Vec<Bytes> {
        self.into_iter().collect()
    }
}

pub(super) const COMMANDS: &[Command] = &[
    read("scard", 2, |keys, it| Ok(Set::read(keys, &it[1])?.len().into())),
    read("smembers", 2, |keys, it| Set::read(keys, &it[1]).map(members)),
    read("sismember", 3, |keys, it| Ok(Set::read(keys, &it[1])?.contains(&it[2]).into())),
    read("smismember", -3, |keys, it| {
        let set = Set::read(keys, &it[1])?;
        Ok(Reply::Array(it[2..].iter().map(|member| set.contains(member).into()).collect()))
    }),
    read("sscan", -3, |keys, it| {
        let (options, set) = (scan::Options::parse("sscan", &it[2..])?, Set::read(keys, &it[1])?);
        options.all_of(keys, set.into_iter().map(|member| (member, None)))
    }),
    read("srandmember", -2, random_members),
    read("sunion", -2, |keys, it| combine(keys, &it[1..], UNION).map(members)),
    read("sinter", -2, |keys, it| combine(keys, &it[1..], INTERSECTION).map(members)),
    read("sdiff", -2, |keys, it| combine(keys, &it[1..], DIFFERENCE).map(members)),
    take("sunionstore", -3, |keys, it| store(keys, it, UNION)),
    take("sinterstore", -3, |keys, it| store(keys, it, INTERSECTION)),
    take("sdiffstore", -3, |keys, it| store(keys, it, DIFFERENCE)),
    write("sadd", -3, |keys, it| change(keys, &it[1], &it[2..], Set::insert).map(Reply::from)),
    write("srem", -3, |keys, it| change(keys, &it[1], &it[2..], remove).map(Reply::from)),
    take("spop", -2, pop),
    write("smove", 4, move_member),
];

fn members(set: Set) -> Reply {
    Reply::Set(Reply::bulks(set))
}

fn remove(set: &mut Set, member: Bytes) -> bool {
    set.remove(&member)
}

/// Returns the number of members for which `apply` has changed the set.
fn change(
    keys: &mut Keyspace<'_>,
    key: &[u8],
    members: &[Bytes],
    apply: fn(&mut Set, Bytes) -> bool,
) -> Result<usize> {
    Set::update(keys, key, |set| Ok(members.iter().filter(|it| apply(set, (*it).clone())).count()))
}

fn move_member(keys: &mut Keyspace<'_>, arguments: &[Bytes]) -> Result<Reply> {
    let (from, to, member) = (&arguments[1], &arguments[2], &arguments[3..]);
    let source = Set::read(keys, from)?;
    if !source.is_empty() {
        Type::Set.get(keys, to)?;
    }
    if from != to && change(keys, from, member, remove)? > 0 {
        change(keys, to, member, Set::insert)?;
    }
    Ok(source.contains(&member[0]).into())
}

fn combine(keys: &mut Keyspace<'_>, names: &[Bytes], operation: Operation) -> Result<Set> {
    let mut result = Set::read(keys, &names[0])?;
    let mut bytes = 0;
    for name in &names[1..] {
        let (before, record) = (result.len(), Type::Set.get(keys, name)?);
        operation(&mut result, Set::of(record.as_ref())?);
        // A member keeps the whole record of its set in memory.
        if let Some(record) = record.filter(|_| result.len() > before) {
            bytes += record.value.len() + (result.len() - before) * ITEM_BYTES;
            check_size(bytes)?;
        }
    }
    Ok(result)
}

fn store(keys: &mut Keyspace<'_>, arguments: &[Bytes], operation: Operation) -> Result<Reply> {
    let result = combine(keys, &arguments[2..], operation)?;
    keys.remove(&arguments[1])?;
    Set::update(keys, &arguments[1], |set| {
        *set = result;
        Ok(set.len().into())
    })
}

/// Returns up to `count` distinct members.
fn sample(set: &Set, count: usize, resources: &Resources) -> Vec<Bytes> {
    let mut rest = Vec::from_iter(set);
    (0..count.min(set.len()))
        .map(|_| rest.swap_remove(resources.random(rest.len())).clone())
        .collect()
}

fn pop(keys: &mut Keyspace<'_>, arguments: &[Bytes]) -> Result<Reply> {
    let (count, resources) = (count(&arguments[2..])?, keys.resources);
    Set::update(keys, &arguments[1], |set| {
        let mut popped = sample(set, count.unwrap_or(1), resources);
        popped.iter().for_each(|member| _ = set.remove(member));
        Ok(if count.is_some() { Reply::Set(Reply::bulks(popped)) } else { popped.pop().into() })
    })
}

fn random_members(keys: &mut Keyspace<'_>, arguments: &[Bytes]) -> Result<Reply> {
    let count = match &arguments[2..] {
        [] => return Ok(sample(&Set::read(keys, &arguments[1])?, 1, keys.resources).pop().into()),
        [count] => integer(count)?,
        _ => return Err(Error::syntax()),
    };
    let (set, len) = (Set::read(keys, &arguments[1])?, count.unsigned_abs() as usize);
    if count >= 0 || set.is_empty() {
        return Ok(Reply::Array(Reply::bulks(sample(&set, len, keys.resources))));
    }
    check_size(len.saturating_mul(ITEM_BYTES))?;
    let all = set.into_items();
    Ok(Reply::Array(Reply::bulks((0..len).map(|_| all[keys.resources.random(all.len())].clone()))))
}
