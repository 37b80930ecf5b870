//! `SORT` and `SORT_RO`.
//!
//! The keys that `BY` and `GET` name are read through the [`Keyspace`] like any other, so a key outside
//! the token's prefixes fails the command.

mod collections;
mod pattern;

use std::cmp::Ordering;

use bytes::Bytes;

use super::Command;
use super::Effect::{Read, ReadWrite};
use crate::arguments::Arguments;
use crate::arguments::Arity::AtLeast;
use crate::collections::List;
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::{integer, parse_float};
use crate::pubsub::EventClass;
use crate::reply::Reply;
use crate::{ITEM_BYTES, MAX_REPLY_BYTES};
use collections::read_elements;
use pattern::Pattern;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "sort", arity: AtLeast(1), effect: ReadWrite, run: sort },
    Command { name: "sort_ro", arity: AtLeast(1), effect: Read, run: sort },
];

/// The options of `SORT`.
struct SortOptions<'a> {
    /// `BY`: the source of the weights. Without one, the elements keep the order of their collection.
    weights: Option<Pattern<'a>>,
    /// `ALPHA`: the weights are compared as bytes instead of as numbers.
    is_alphabetical: bool,
    is_descending: bool,
    /// `LIMIT`
    offset: usize,
    count: usize,
    /// `GET`: the values that the result has for each element.
    outputs: Vec<Pattern<'a>>,
    /// `STORE`
    destination: Option<&'a Bytes>,
}

impl<'a> SortOptions<'a> {
    fn parse(mut arguments: Arguments<'a>) -> Result<Self> {
        let mut options = Self {
            weights: Some(Pattern::Element),
            is_alphabetical: false,
            is_descending: false,
            offset: 0,
            count: usize::MAX,
            outputs: Vec::new(),
            destination: None,
        };
        while let Some(option) = arguments.next_option() {
            match option.as_str() {
                "asc" => options.is_descending = false,
                "desc" => options.is_descending = true,
                "alpha" => options.is_alphabetical = true,
                "limit" => {
                    let [offset, count] = arguments.option_values()?;
                    options.offset = usize::try_from(integer(offset)?).unwrap_or(0);
                    options.count = usize::try_from(integer(count)?).unwrap_or(usize::MAX);
                }
                "by" => {
                    let [pattern] = arguments.option_values()?;
                    // As in Redis, one pattern without a `*` turns sorting off, whatever follows.
                    options.weights = match Pattern::parse(pattern) {
                        pattern @ Pattern::Key { .. } if options.weights.is_some() => Some(pattern),
                        _ => None,
                    };
                }
                "get" => {
                    let [pattern] = arguments.option_values()?;
                    options.outputs.push(Pattern::parse(pattern));
                }
                "store" if arguments.command() == "sort" => {
                    let [destination] = arguments.option_values()?;
                    options.destination = Some(destination);
                }
                _ => return Err(Error::syntax()),
            }
        }
        if options.outputs.is_empty() {
            options.outputs.push(Pattern::Element);
        }
        Ok(options)
    }
}

/// The value by which an element is sorted. All weights of one command have the same variant.
#[derive(PartialEq, PartialOrd)]
enum Weight {
    /// Never NaN.
    Number(f64),
    /// A missing value comes first.
    Text(Option<Bytes>),
}

/// An element with its weight. Elements with equal weights are in the order of their bytes.
#[derive(PartialEq, PartialOrd)]
struct WeightedElement {
    weight: Weight,
    element: Bytes,
}

/// A missing value is 0.
fn parse_number(value: Option<&Bytes>) -> Result<f64> {
    let Some(text) = value else { return Ok(0.0) };
    parse_float(text)
        .ok_or_else(|| Error::generic("One or more scores can't be converted into double"))
}

/// Returns the elements in ascending order.
fn sorted(
    keyspace: &mut Keyspace<'_>,
    elements: Vec<Bytes>,
    options: &SortOptions<'_>,
) -> Result<Vec<Bytes>> {
    let Some(pattern) = options.weights else { return Ok(elements) };
    let mut weighted = Vec::with_capacity(elements.len());
    let mut weight_bytes = 0;
    for element in elements {
        let value = pattern.look_up(keyspace, &element)?;
        let weight = if options.is_alphabetical {
            weight_bytes += value.as_ref().map_or(0, Bytes::len);
            Weight::Text(value)
        } else {
            Weight::Number(parse_number(value.as_ref())?)
        };
        keyspace.allowance.check("the values to sort by", weight_bytes, MAX_REPLY_BYTES)?;
        weighted.push(WeightedElement { weight, element });
    }
    weighted.sort_unstable_by(|left, right| left.partial_cmp(right).unwrap_or(Ordering::Equal));
    Ok(weighted.into_iter().map(|entry| entry.element).collect())
}

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA]
/// [STORE destination]`, and `SORT_RO` without `STORE`
fn sort(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let options = SortOptions::parse(arguments)?;
    let elements = read_elements(keyspace, key)?;
    let mut elements = sorted(keyspace, elements, &options)?;
    if options.is_descending {
        elements.reverse();
    }

    let mut values = Vec::new();
    let mut result_bytes = 0;
    for element in elements.iter().skip(options.offset).take(options.count) {
        for pattern in &options.outputs {
            let value = pattern.look_up(keyspace, element)?;
            result_bytes += ITEM_BYTES + value.as_ref().map_or(0, Bytes::len);
            keyspace.allowance.check_reply(result_bytes)?;
            values.push(value);
        }
    }

    let Some(destination) = options.destination else {
        return Ok(Reply::Array(values.into_iter().map(Reply::from).collect()));
    };
    let len = values.len();
    // A list has no nulls, so a missing value becomes an empty element.
    let list = values.into_iter().map(Option::unwrap_or_default).collect();
    List::store(keyspace, destination, list)?;
    if len > 0 {
        keyspace.notify(EventClass::List, "sortstore", destination);
    }
    Ok(len.into())
}
