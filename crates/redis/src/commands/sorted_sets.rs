//! Sorted sets.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;

use super::collection::{Collection, Type, paired};
use super::{Command, read, scan, take, word, write};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::{count, float, index_range, integer, parse_float, score_text};
use crate::reply::Reply;

type Entry = (Bytes, f64);
/// The members, in the order of their scores and then of their bytes.
type SortedSet = Vec<Entry>;

impl Collection for SortedSet {
    const TYPE: Type = Type::SortedSet;

    fn from_items(items: Vec<Bytes>) -> Option<Self> {
        let entries = paired(items)?.map(|(member, score)| Some((member, parse_float(&score)?)));
        entries.collect::<Option<_>>().map(sorted)
    }

    fn into_items(self) -> Vec<Bytes> {
        self.into_iter().flat_map(|(member, score)| [member, score_text(score).into()]).collect()
    }
}

fn compare(left: f64, right: f64) -> Ordering {
    left.partial_cmp(&right).unwrap_or(Ordering::Equal)
}

fn sorted(mut set: SortedSet) -> SortedSet {
    set.sort_by(|left, right| compare(left.1, right.1).then_with(|| left.0.cmp(&right.0)));
    set
}

pub(super) const COMMANDS: &[Command] = &[
    read("zcard", 2, |keys, it| Ok(SortedSet::read(keys, &it[1])?.len().into())),
    read("zscore", 3, |keys, it| Ok(scores(keys, it)?.remove(0))),
    read("zmscore", -3, |keys, it| scores(keys, it).map(Reply::Array)),
    read("zrank", -3, |keys, it| rank(keys, it, false)),
    read("zrevrank", -3, |keys, it| rank(keys, it, true)),
    read("zcount", 4, |keys, it| {
        let bounds = Bounds::parse(By::Score, &it[2], &it[3])?;
        Ok(bounds.within(&SortedSet::read(keys, &it[1])?).len().into())
    }),
    read("zrange", -4, |keys, it| range(keys, it, None, None)),
    read("zrevrange", -4, |keys, it| range(keys, it, Some(By::Rank), Some(true))),
    read("zrangebyscore", -4, |keys, it| range(keys, it, Some(By::Score), Some(false))),
    read("zrevrangebyscore", -4, |keys, it| range(keys, it, Some(By::Score), Some(true))),
    read("zrangebylex", -4, |keys, it| range(keys, it, Some(By::Member), Some(false))),
    read("zscan", -3, |keys, it| {
        let (options, set) =
            (scan::Options::parse("zscan", &it[2..])?, SortedSet::read(keys, &it[1])?);
        options.all_of(
            keys,
            set.into_iter().map(|(member, score)| (member, Some(score_text(score).into()))),
        )
    }),
    write("zadd", -4, |keys, it| add(keys, it, false)),
    write("zincrby", 4, |keys, it| add(keys, it, true)),
    write("zrem", -3, |keys, it| {
        let members = BTreeSet::from_iter(&it[2..]);
        SortedSet::update(keys, &it[1], |set| {
            Ok(set.extract_if(.., |(member, _)| members.contains(member)).count().into())
        })
    }),
    write("zremrangebyrank", 4, |keys, it| remove_range(keys, it, By::Rank)),
    write("zremrangebyscore", 4, |keys, it| remove_range(keys, it, By::Score)),
    take("zpopmin", -2, |keys, it| pop(keys, it, false)),
    take("zpopmax", -2, |keys, it| pop(keys, it, true)),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Member,
}

/// Compares an entry with one end of a range. The flag excludes an equal entry.
type Limit = (Box<dyn Fn(&Entry) -> Ordering>, bool);

enum Bounds {
    Ranks(i64, i64),
    Limits(Limit, Limit),
}

impl Bounds {
    fn parse(by: By, min: &Bytes, max: &Bytes) -> Result<Self> {
        let limit = |text: &Bytes| -> Result<Limit> {
            let is_exclusive = text.starts_with(b"(");
            let order: Box<dyn Fn(&Entry) -> Ordering> = match (by, &text[..]) {
                (By::Score, _) => {
                    let score = parse_float(&text[usize::from(is_exclusive)..]);
                    let score = score.ok_or_else(|| Error::generic("min or max is not a float"))?;
                    Box::new(move |entry| compare(entry.1, score))
                }
                (_, b"-") => Box::new(|_| Ordering::Greater),
                (_, b"+") => Box::new(|_| Ordering::Less),
                (_, [b'(' | b'[', ..]) => {
                    let member = text.slice(1..);
                    Box::new(move |entry| entry.0.cmp(&member))
                }
                _ => return Err(Error::generic("min or max not valid string range item")),
            };
            Ok((order, is_exclusive))
        };
        match by {
            By::Rank => Ok(Self::Ranks(integer(min)?, integer(max)?)),
            By::Score | By::Member => Ok(Self::Limits(limit(min)?, limit(max)?)),
        }
    }

    fn within(&self, set: &SortedSet) -> Range<usize> {
        let count_below = |(order, _): &Limit, with_equal: bool| {
            set.partition_point(|entry| order(entry).is_lt() || with_equal && order(entry).is_eq())
        };
        match self {
            Self::Ranks(start, end) => index_range(*start, *end, set.len()),
            Self::Limits(min, max) => {
                let start = count_below(min, min.1);
                start..count_below(max, !max.1).max(start)
            }
        }
    }
}

fn with_scores(entries: impl IntoIterator<Item = Entry>) -> Vec<Reply> {
    entries
        .into_iter()
        .flat_map(|(member, score)| [Reply::Bulk(member), Reply::Double(score)])
        .collect()
}

fn scores(keys: &mut Keyspace<'_>, arguments: &[Bytes]) -> Result<Vec<Reply>> {
    let scores = BTreeMap::from_iter(SortedSet::read(keys, &arguments[1])?);
    let score = |member| scores.get(member).copied().map_or(Reply::Null, Reply::Double);
    Ok(arguments[2..].iter().map(score).collect())
}

fn rank(keys: &mut Keyspace<'_>, arguments: &[Bytes], is_reversed: bool) -> Result<Reply> {
    let has_score = match &arguments[3..] {
        [] => false,
        [option] if *word(option) == *"withscore" => true,
        [_] => return Err(Error::syntax()),
        _ => return Err(Error::arity(&word(&arguments[0]))),
    };
    let set = SortedSet::read(keys, &arguments[1])?;
    let Some(at) = set.iter().position(|(member, _)| *member == arguments[2]) else {
        return Ok(if has_score { Reply::NullArray } else { Reply::Null });
    };
    let rank = if is_reversed { set.len() - 1 - at } else { at }.into();
    Ok(if has_score { Reply::Array(vec![rank, Reply::Double(set[at].1)]) } else { rank })
}

/// `by` and `is_reversed` are `None` if options may select them.
fn range(
    keys: &mut Keyspace<'_>,
    arguments: &[Bytes],
    mut by: Option<By>,
    mut is_reversed: Option<bool>,
) -> Result<Reply> {
    let (mut rest, mut has_scores, mut limit) = (&arguments[4..], false, None);
    while let Some(option) = rest.split_off_first() {
        match (&*word(option), rest) {
            ("withscores", _) => has_scores = true,
            ("limit", [offset, count, others @ ..]) => {
                (limit, rest) = (Some((integer(offset)?, integer(count)?)), others);
            }
            ("rev", _) if is_reversed.is_none() => is_reversed = Some(true),
            ("byscore", _) if by.is_none() => by = Some(By::Score),
            ("bylex", _) if by.is_none() => by = Some(By::Member),
            _ => return Err(Error::syntax()),
        }
    }
    let (by, is_reversed) = (by.unwrap_or(By::Rank), is_reversed == Some(true));
    let (offset, count) = limit.filter(|it| by != By::Rank || it.1 != -1).unwrap_or((0, -1));
    if by == By::Rank && count != -1 {
        return Err(Error::generic(
            "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    }
    if by == By::Member && has_scores {
        return Err(Error::generic(
            "syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }
    let (min, max) = if is_reversed && by != By::Rank { (3, 2) } else { (2, 3) };
    let bounds = Bounds::parse(by, &arguments[min], &arguments[max])?;
    let mut set = SortedSet::read(keys, &arguments[1])?;
    let (mut range, len) = (bounds.within(&set), set.len());
    if is_reversed {
        set.reverse();
        range = if by == By::Rank { range } else { len - range.end..len - range.start };
    }
    let [offset, count] = [offset, count].map(|it| usize::try_from(it).unwrap_or(usize::MAX));
    let entries = set.drain(range).skip(offset).take(count);
    Ok(match has_scores {
        true => Reply::Pairs(with_scores(entries)),
        false => Reply::Array(Reply::bulks(entries.map(|(member, _)| member))),
    })
}

fn remove_range(keys: &mut Keyspace<'_>, arguments: &[Bytes], by: By) -> Result<Reply> {
    let bounds = Bounds::parse(by, &arguments[2], &arguments[3])?;
    SortedSet::update(keys, &arguments[1], |set| Ok(set.drain(bounds.within(set)).count().into()))
}

fn pop(keys: &mut Keyspace<'_>, arguments: &[Bytes], takes_highest: bool) -> Result<Reply> {
    let count = count(&arguments[2..])?;
    SortedSet::update(keys, &arguments[1], |set| {
        let len = count.unwrap_or(1).min(set.len());
        let popped = match takes_highest {
            true => with_scores(set.drain(set.len() - len..).rev()),
            false => with_scores(set.drain(..len)),
        };
        Ok(if count.is_some() { Reply::Pairs(popped) } else { Reply::Array(popped) })
    })
}

fn add(keys: &mut Keyspace<'_>, arguments: &[Bytes], is_increment: bool) -> Result<Reply> {
    let (mut flags, mut rest) =
        ([false, false, false, false, false, is_increment], &arguments[2..]);
    let flag = |it: &Bytes| {
        ["nx", "xx", "gt", "lt", "ch", "incr"].iter().position(|flag| **flag == *word(it))
    };
    while let Some(at) = rest.first().and_then(flag) {
        (flags[at], rest) = (true, &rest[1..]);
    }
    let [nx, xx, gt, lt, counts_changes, is_increment] = flags;
    let (pairs @ [_, ..], []) = rest.as_chunks() else { return Err(Error::syntax()) };
    if nx && (xx || gt || lt) || gt && lt {
        let names = if nx && xx { "XX and NX" } else { "GT, LT, and/or NX" };
        return Err(Error::generic(format_args!(
            "{names} options at the same time are not compatible"
        )));
    }
    if is_increment && pairs.len() > 1 {
        return Err(Error::generic("INCR option supports a single increment-element pair"));
    }
    let entries = pairs.iter().map(|[score, member]| Ok((member, float(score)?)));
    let entries = entries.collect::<Result<Vec<_>>>()?;
    SortedSet::update(keys, &arguments[1], |set| {
        let (mut scores, mut count, mut last) =
            (BTreeMap::from_iter(set.drain(..)), 0_usize, Reply::Null);
        for (member, score) in entries {
            let old = scores.get(member).copied();
            let new = old.filter(|_| is_increment && !nx).map_or(score, |old| old + score);
            if new.is_nan() {
                return Err(Error::generic("resulting score is not a number (NaN)"));
            }
            if old.map_or(!xx, |old| !nx && (!gt || new > old) && (!lt || new < old)) {
                count += usize::from(old.is_none_or(|old| counts_changes && old != new));
                scores.insert(member.clone(), new + 0.0);
                last = Reply::Double(new);
            }
        }
        *set = sorted(scores.into_iter().collect());
        Ok(if is_increment { last } else { count.into() })
    })
}
