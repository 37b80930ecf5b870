//! Lists.

use std::collections::VecDeque;

use bytes::Bytes;

use super::collection::{Collection, Type};
use super::{Command, read, take, word, write};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::{count, index_range, integer};
use crate::reply::Reply;

type List = VecDeque<Bytes>;

impl Collection for List {
    const TYPE: Type = Type::List;

    fn from_items(items: Vec<Bytes>) -> Option<Self> {
        Some(items.into())
    }

    fn into_items(self) -> Vec<Bytes> {
        self.into()
    }
}

#[derive(Clone, Copy)]
enum End {
    Left,
    Right,
}

impl End {
    fn parse(argument: &[u8]) -> Result<Self> {
        match &*word(argument) {
            "left" => Ok(Self::Left),
            "right" => Ok(Self::Right),
            _ => Err(Error::syntax()),
        }
    }

    fn push(self, list: &mut List, element: Bytes) {
        match self {
            Self::Left => list.push_front(element),
            Self::Right => list.push_back(element),
        }
    }

    fn pop(self, list: &mut List) -> Option<Bytes> {
        match self {
            Self::Left => list.pop_front(),
            Self::Right => list.pop_back(),
        }
    }
}

pub(super) const COMMANDS: &[Command] = &[
    read("llen", 2, |keys, it| Ok(List::read(keys, &it[1])?.len().into())),
    read("lindex", 3, |keys, it| match &mut List::read(keys, &it[1])? {
        list if list.is_empty() => Ok(Reply::Null),
        list => Ok(element(list, &it[2])?.cloned().into()),
    }),
    read("lrange", 4, |keys, it| {
        let (start, end, mut list) =
            (integer(&it[2])?, integer(&it[3])?, List::read(keys, &it[1])?);
        Ok(Reply::Array(Reply::bulks(list.drain(index_range(start, end, list.len())))))
    }),
    write("lpush", -3, |keys, it| push(keys, it, End::Left, true)),
    write("rpush", -3, |keys, it| push(keys, it, End::Right, true)),
    write("lpushx", -3, |keys, it| push(keys, it, End::Left, false)),
    write("rpushx", -3, |keys, it| push(keys, it, End::Right, false)),
    take("lpop", -2, |keys, it| pop(keys, it, End::Left)),
    take("rpop", -2, |keys, it| pop(keys, it, End::Right)),
    take("lmove", 5, |keys, it| move_element(keys, it, End::parse(&it[3])?, End::parse(&it[4])?)),
    take("rpoplpush", 3, |keys, it| move_element(keys, it, End::Right, End::Left)),
    write("lset", 4, |keys, it| {
        List::update(keys, &it[1], |list| {
            list.front().ok_or_else(|| Error::generic("no such key"))?;
            *element(list, &it[2])?.ok_or_else(|| Error::generic("index out of range"))? =
                it[3].clone();
            Ok(Reply::OK)
        })
    }),
    write("ltrim", 4, |keys, it| {
        let (start, end) = (integer(&it[2])?, integer(&it[3])?);
        List::update(keys, &it[1], |list| {
            *list = list.drain(index_range(start, end, list.len())).collect();
            Ok(Reply::OK)
        })
    }),
    write("lrem", 4, remove),
    write("linsert", 5, insert),
];

fn element<'a>(list: &'a mut List, index: &[u8]) -> Result<Option<&'a mut Bytes>> {
    let index = integer(index)?;
    let index = if index < 0 { index + list.len() as i64 } else { index };
    Ok(usize::try_from(index).ok().and_then(|index| list.get_mut(index)))
}

fn push(keys: &mut Keyspace<'_>, arguments: &[Bytes], end: End, creates: bool) -> Result<Reply> {
    List::update(keys, &arguments[1], |list| {
        if creates || !list.is_empty() {
            arguments[2..].iter().for_each(|element| end.push(list, element.clone()));
        }
        Ok(list.len().into())
    })
}

fn pop(keys: &mut Keyspace<'_>, arguments: &[Bytes], end: End) -> Result<Reply> {
    if arguments.len() > 3 {
        return Err(Error::arity(&word(&arguments[0])));
    }
    let count = count(&arguments[2..])?;
    List::update(keys, &arguments[1], |list| {
        Ok(match count {
            None => end.pop(list).into(),
            Some(_) if list.is_empty() => Reply::NullArray,
            Some(count) => Reply::Array(Reply::bulks((0..count).map_while(|_| end.pop(list)))),
        })
    })
}

fn move_element(keys: &mut Keyspace<'_>, arguments: &[Bytes], from: End, to: End) -> Result<Reply> {
    // A list that rotates must not be empty in between, or it would lose its TTL.
    let Some(element) = from.pop(&mut List::read(keys, &arguments[1])?) else {
        return Ok(Reply::Null);
    };
    let is_rotation = arguments[1] == arguments[2];
    List::update(keys, &arguments[2], |list| {
        is_rotation.then(|| from.pop(list));
        to.push(list, element.clone());
        Ok(())
    })?;
    if !is_rotation {
        List::update(keys, &arguments[1], |list| Ok(from.pop(list)))?;
    }
    Ok(Reply::Bulk(element))
}

fn remove(keys: &mut Keyspace<'_>, arguments: &[Bytes]) -> Result<Reply> {
    let (count, element) = (integer(&arguments[2])?, &arguments[3]);
    List::update(keys, &arguments[1], |list| {
        let found = list.iter().filter(|it| *it == element).count();
        let removed = if count == 0 { found } else { found.min(count.unsigned_abs() as usize) };
        let (range, mut seen) = (if count < 0 { found - removed..found } else { 0..removed }, 0..);
        list.retain(|it| it != element || !seen.next().is_some_and(|at| range.contains(&at)));
        Ok(removed.into())
    })
}

fn insert(keys: &mut Keyspace<'_>, arguments: &[Bytes]) -> Result<Reply> {
    let offset = ["before", "after"].iter().position(|it| **it == *word(&arguments[2]));
    let offset = offset.ok_or_else(Error::syntax)?;
    List::update(keys, &arguments[1], |list| {
        let Some(pivot) = list.iter().position(|it| *it == arguments[3]) else {
            return Ok(Reply::Integer(if list.is_empty() { 0 } else { -1 }));
        };
        list.insert(pivot + offset, arguments[4].clone());
        Ok(list.len().into())
    })
}
