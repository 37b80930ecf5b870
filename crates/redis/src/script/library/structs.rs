//! The library `struct`, which converts between Lua values and the bytes of C structures.
//!
//! Sizes and the default byte order are those of Redis on x86-64, on every machine.

use mlua::{MultiValue, Value};

use super::{Failure, Invocation, Library, MAX_RESULTS, Outcome, c_string};
use crate::script::values::truncate;

const MAX_INTEGER_BYTES: usize = 32;
/// The alignment that `!` selects without a number.
const NATIVE_ALIGNMENT: usize = 8;

pub(super) const FUNCTIONS: Library = &[("pack", pack), ("size", size), ("unpack", unpack)];

#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldType {
    Signed,
    Unsigned,
    Float,
    Double,
    Padding,
    /// `cN`. With the size 0, the data determines the size.
    Characters,
    /// `s`: a string that ends with a zero byte.
    Terminated,
}

#[derive(Clone, Copy)]
struct Field {
    field_type: FieldType,
    size: usize,
}

/// The rest of a format string, and the settings that its earlier options have made.
struct Format<'a> {
    call: &'a Invocation<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    max_alignment: usize,
}

impl<'a> Format<'a> {
    fn new(call: &'a Invocation<'a>, text: &'a [u8]) -> Self {
        Self { call, rest: c_string(text), is_big_endian: false, max_alignment: 1 }
    }

    fn next_field(&mut self) -> Outcome<Option<Field>> {
        while let Some(&option) = self.rest.split_off_first() {
            self.call.check_limits()?;
            match option {
                b' ' => (),
                b'>' => self.is_big_endian = true,
                b'<' => self.is_big_endian = false,
                b'!' => self.read_alignment()?,
                _ => return self.field(option).map(Some),
            }
        }
        Ok(None)
    }

    fn read_alignment(&mut self) -> Outcome<()> {
        let alignment = self.number_or(NATIVE_ALIGNMENT)?;
        if !alignment.is_power_of_two() {
            return Err(Failure::Raised(format!("alignment {alignment} is not a power of 2")));
        }
        self.max_alignment = alignment;
        Ok(())
    }

    fn field(&mut self, option: u8) -> Outcome<Field> {
        let field_type = match option {
            b'b' | b'h' | b'i' | b'l' => FieldType::Signed,
            b'B' | b'H' | b'I' | b'L' | b'T' => FieldType::Unsigned,
            b'f' => FieldType::Float,
            b'd' => FieldType::Double,
            b'x' => FieldType::Padding,
            b'c' => FieldType::Characters,
            b's' => FieldType::Terminated,
            _ => {
                let problem = format!("invalid format option '{}'", char::from(option));
                return Err(self.call.bad_argument(1, problem));
            }
        };
        let size = match option {
            b's' => 0,
            b'b' | b'B' | b'x' => 1,
            b'h' | b'H' => 2,
            b'f' => 4,
            b'c' => self.number_or(1)?,
            b'i' | b'I' => self.number_or(4)?,
            _ => 8,
        };
        if size > MAX_INTEGER_BYTES && field_type != FieldType::Characters {
            return Err(Failure::Raised(format!(
                "integral size {size} is larger than limit of {MAX_INTEGER_BYTES}"
            )));
        }
        Ok(Field { field_type, size })
    }

    /// Reads the number after an option, if it has one.
    fn number_or(&mut self, default: usize) -> Outcome<usize> {
        let len = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, rest) = self.rest.split_at(len);
        self.rest = rest;
        if digits.is_empty() {
            return Ok(default);
        }
        let number = String::from_utf8_lossy(digits).parse::<i32>();
        number.map(|number| number as usize).map_err(|_| Failure::raised("integral size overflow"))
    }

    /// Returns the offset of `field` if the previous field ends at `offset`.
    fn align(&self, offset: usize, field: Field) -> usize {
        if field.size == 0 || field.field_type == FieldType::Characters {
            return offset;
        }
        let alignment = field.size.min(self.max_alignment);
        let mask = alignment - 1;
        offset + ((alignment - (offset & mask)) & mask)
    }

    /// Converts between little-endian bytes and those of the selected order.
    fn reorder(&self, bytes: &mut [u8]) {
        if self.is_big_endian {
            bytes.reverse();
        }
    }
}

/// `struct.pack(format, value, ...)`
fn pack(call: &Invocation<'_>) -> Outcome {
    let text = call.string(1)?;
    let text = text.as_bytes();
    let mut format = Format::new(call, &text);
    let mut packed = Vec::new();
    let mut position = 1;
    while let Some(field) = format.next_field()? {
        let start = format.align(packed.len(), field);
        packed.resize(start, 0);
        if field.field_type == FieldType::Padding {
            packed.push(0);
            continue;
        }
        position += 1;
        if matches!(field.field_type, FieldType::Characters | FieldType::Terminated) {
            pack_string(call, position, field, &mut packed)?;
        } else {
            packed.extend(number_bits(call.number(position)?, field).to_le_bytes());
            packed.resize(start + field.size, 0);
            format.reorder(&mut packed[start..]);
        }
    }
    call.results(call.new_string(&packed)?)
}

fn pack_string(
    call: &Invocation<'_>,
    position: usize,
    field: Field,
    packed: &mut Vec<u8>,
) -> Outcome<()> {
    let string = call.string(position)?;
    let string = string.as_bytes();
    let len = if field.size == 0 { string.len() } else { field.size };
    // Redis reports the position after that of the argument.
    let too_short = || call.bad_argument(position + 1, "string too short");
    let bytes = string.get(..len).ok_or_else(too_short)?;
    call.limits.check_buffer(packed.len() + len)?;
    packed.extend_from_slice(bytes);
    if field.field_type == FieldType::Terminated {
        packed.push(0);
    }
    Ok(())
}

fn number_bits(number: f64, field: Field) -> u64 {
    match field.field_type {
        FieldType::Float => (number as f32).to_bits().into(),
        FieldType::Double => number.to_bits(),
        _ if number >= 0.0 => number as u64,
        _ => truncate(number) as u64,
    }
}

/// `struct.unpack(format, data [, position])` returns the values, and the position after them.
fn unpack(call: &Invocation<'_>) -> Outcome {
    let text = call.string(1)?;
    let text = text.as_bytes();
    let data = call.string(2)?;
    let data = data.as_bytes();
    let too_short = || call.bad_argument(2, "data string too short");
    let mut offset = match call.integer_or(3, 1)? {
        0 => return Err(call.bad_argument(3, "offset must be 1 or greater")),
        position => usize::try_from(position).map_err(|_| too_short())? - 1,
    };
    let mut format = Format::new(call, &text);
    let mut values = MultiValue::new();
    while let Some(field) = format.next_field()? {
        if values.len() == MAX_RESULTS {
            return Err(Failure::raised("stack overflow (too many results)"));
        }
        offset = format.align(offset, field);
        let rest = data.get(offset..).ok_or_else(too_short)?;
        let len = match field.field_type {
            FieldType::Characters if field.size == 0 => previous_size(call, &mut values)?,
            FieldType::Terminated => memchr::memchr(0, rest)
                .ok_or_else(|| Failure::raised("unfinished string in data"))?,
            _ => field.size,
        };
        let bytes = rest.get(..len).ok_or_else(too_short)?;
        offset += len + usize::from(field.field_type == FieldType::Terminated);
        match field.field_type {
            FieldType::Padding => (),
            FieldType::Characters | FieldType::Terminated => {
                values.push_back(call.new_string(bytes)?);
            }
            _ => values.push_back(Value::Number(unpack_number(&format, field, bytes))),
        }
    }
    values.push_back(Value::Integer(offset as i64 + 1));
    Ok(values)
}

/// Removes the last value, which is the size of the field `c0`.
fn previous_size(call: &Invocation<'_>, values: &mut MultiValue) -> Outcome<usize> {
    let previous = values.pop_back().unwrap_or(Value::Nil);
    match call.lua.coerce_number(previous)? {
        Some(size) => Ok(usize::try_from(truncate(size)).unwrap_or(usize::MAX)),
        None => Err(Failure::raised("format 'c0' needs a previous size")),
    }
}

fn unpack_number(format: &Format<'_>, field: Field, bytes: &[u8]) -> f64 {
    let mut little_endian = bytes.to_vec();
    format.reorder(&mut little_endian);
    let is_negative = field.field_type == FieldType::Signed
        && little_endian.last().is_some_and(|byte| *byte >= 0x80);
    let extension = if is_negative { 0xff } else { 0 };
    let byte_at = |index: usize| little_endian.get(index).copied().unwrap_or(extension);
    let bits = u64::from_le_bytes(std::array::from_fn(byte_at));
    match field.field_type {
        FieldType::Float => f32::from_bits(bits as u32).into(),
        FieldType::Double => f64::from_bits(bits),
        FieldType::Signed => bits as i64 as f64,
        _ => bits as f64,
    }
}

/// `struct.size(format)`
fn size(call: &Invocation<'_>) -> Outcome {
    let text = call.string(1)?;
    let text = text.as_bytes();
    let mut format = Format::new(call, &text);
    let mut size = 0;
    while let Some(field) = format.next_field()? {
        let option = match field.field_type {
            FieldType::Terminated => "s",
            FieldType::Characters if field.size == 0 => "c0",
            _ => {
                size = format.align(size, field) + field.size;
                continue;
            }
        };
        return Err(call.bad_argument(1, format_args!("option '{option}' has no fixed size")));
    }
    call.results(size)
}
