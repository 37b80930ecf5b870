//! Integers of any width at any bit offset of a string.

use std::ops::{Range, RangeInclusive};

use super::Command;
use super::Effect::{Read, ReadWrite};
use super::bitmaps::{parse_offset, read_bit, update_bits, write_bit};
use super::strings::read_value;
use crate::arguments::Arity::AtLeast;
use crate::arguments::{Arguments, Keyword};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::number::{integer, parse_integer};
use crate::reply::Reply;

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "bitfield", arity: AtLeast(1), effect: ReadWrite, run: bitfield },
    Command { name: "bitfield_ro", arity: AtLeast(1), effect: Read, run: bitfield_ro },
];

/// An integer within a string, with its most significant bit first. Every value fits into an `i64`,
/// so no sum of a value and an argument overflows an `i128`.
#[derive(Clone, Copy)]
struct Field {
    is_signed: bool,
    width: u32,
    offset: usize,
}

impl Field {
    /// Parses a type such as `i16`, and an offset in bits or, after a `#`, in widths of that type.
    fn parse(integer_type: &[u8], offset: &[u8]) -> Result<Self> {
        let width = integer_type.get(1..).and_then(parse_integer);
        let width = match (integer_type.first(), width) {
            (Some(b'i'), Some(width @ 1..=64)) | (Some(b'u'), Some(width @ 1..=63)) => width as u32,
            _ => {
                return Err(Error::generic(
                    "Invalid bitfield type. Use something like i16 u8. \
                     Note that u64 is not supported but i64 is.",
                ));
            }
        };
        let offset = match offset.strip_prefix(b"#") {
            Some(index) => parse_offset(index, width)?,
            None => parse_offset(offset, 1)?,
        };
        Ok(Self { is_signed: integer_type.starts_with(b"i"), width, offset })
    }

    const fn offsets(self) -> Range<usize> {
        self.offset..self.offset + self.width as usize
    }

    const fn values(self) -> RangeInclusive<i128> {
        let count = 1 << self.width;
        let min = if self.is_signed { -count / 2 } else { 0 };
        min..=min + count - 1
    }

    /// Returns the value of the field that has the same low bits as `number`.
    fn wrap(self, number: i128) -> i128 {
        let min = *self.values().start();
        min + (number - min).rem_euclid(1 << self.width)
    }

    fn read(self, bytes: &[u8]) -> i128 {
        let mut bits = 0;
        for offset in self.offsets() {
            bits = (bits << 1) | i128::from(read_bit(bytes, offset));
        }
        self.wrap(bits)
    }

    fn write(self, bytes: &mut [u8], value: i128) {
        for (significance, offset) in self.offsets().rev().enumerate() {
            write_bit(bytes, offset, (value >> significance) & 1 == 1);
        }
    }
}

/// The treatment of a number that does not fit into its field.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    /// The field keeps its value, and the reply is null.
    Fail,
}

impl Overflow {
    fn parse(name: &[u8]) -> Result<Self> {
        match Keyword::new(name).as_str() {
            "wrap" => Ok(Self::Wrap),
            "sat" => Ok(Self::Saturate),
            "fail" => Ok(Self::Fail),
            _ => Err(Error::generic("Invalid OVERFLOW type specified")),
        }
    }

    /// Returns the value to store in `field` for `number`.
    fn fit(self, field: Field, number: i128) -> Option<i128> {
        let values = field.values();
        match self {
            Self::Wrap => Some(field.wrap(number)),
            Self::Saturate => Some(number.clamp(*values.start(), *values.end())),
            Self::Fail => values.contains(&number).then_some(number),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Get,
    Set(i64),
    IncrementBy(i64),
}

/// One subcommand, with the latest `OVERFLOW` before it.
struct Operation {
    field: Field,
    action: Action,
    overflow: Overflow,
}

impl Operation {
    fn parse_all(mut arguments: Arguments<'_>) -> Result<Vec<Self>> {
        let mut operations = Vec::new();
        let mut overflow = Overflow::Wrap;
        while let Some(subcommand) = arguments.next_option() {
            match subcommand.as_str() {
                "overflow" => {
                    let [name] = arguments.option_values()?;
                    overflow = Overflow::parse(name)?;
                }
                "get" => {
                    let [integer_type, offset] = arguments.option_values()?;
                    let field = Field::parse(integer_type, offset)?;
                    operations.push(Self { field, action: Action::Get, overflow });
                }
                name @ ("set" | "incrby") => {
                    let [integer_type, offset, number] = arguments.option_values()?;
                    let field = Field::parse(integer_type, offset)?;
                    let number = integer(number)?;
                    let action = if name == "set" {
                        Action::Set(number)
                    } else {
                        Action::IncrementBy(number)
                    };
                    operations.push(Self { field, action, overflow });
                }
                _ => return Err(Error::syntax()),
            }
        }
        Ok(operations)
    }

    fn writes(&self) -> bool {
        self.action != Action::Get
    }

    /// `SET` returns the old value, and `INCRBY` the new one.
    fn run(&self, bytes: &mut [u8]) -> Reply {
        let old_value = self.field.read(bytes);
        let number = match self.action {
            Action::Get => return value_reply(old_value),
            Action::Set(number) if self.field.is_signed => number.into(),
            // Redis takes a negative number for a large one, which saturates at the maximum.
            Action::Set(number) => number.cast_unsigned().into(),
            Action::IncrementBy(increment) => old_value + i128::from(increment),
        };
        let Some(new_value) = self.overflow.fit(self.field, number) else { return Reply::Null };
        self.field.write(bytes, new_value);
        value_reply(if matches!(self.action, Action::Set(_)) { old_value } else { new_value })
    }
}

const fn value_reply(value: i128) -> Reply {
    Reply::Integer(value as i64)
}

/// `BITFIELD key [GET type offset | SET type offset value | INCRBY type offset increment |
/// OVERFLOW <WRAP | SAT | FAIL> ...]`
fn bitfield(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let operations = Operation::parse_all(arguments)?;
    let writes = operations.iter().filter(|operation| operation.writes());
    let Some(min_bits) = writes.map(|operation| operation.field.offsets().end).max() else {
        return read_fields(keyspace, key, &operations);
    };
    update_bits(keyspace, key, min_bits, |bytes| {
        Reply::Array(operations.iter().map(|operation| operation.run(bytes)).collect())
    })
}

/// `BITFIELD_RO key [GET type offset ...]`
fn bitfield_ro(keyspace: &mut Keyspace<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let [key] = arguments.take()?;
    let operations = Operation::parse_all(arguments)?;
    if operations.iter().any(Operation::writes) {
        return Err(Error::generic("BITFIELD_RO only supports the GET subcommand"));
    }
    read_fields(keyspace, key, &operations)
}

fn read_fields(keyspace: &mut Keyspace<'_>, key: &[u8], operations: &[Operation]) -> Result<Reply> {
    let value = read_value(keyspace, key)?.unwrap_or_default();
    let fields = operations.iter().map(|operation| value_reply(operation.field.read(&value)));
    Ok(Reply::Array(fields.collect()))
}
