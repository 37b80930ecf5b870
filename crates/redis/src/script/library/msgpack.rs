//! The library `cmsgpack`. As in Redis, it has neither the binary types nor the extension types.

use mlua::{MultiValue, Table, Value};
use rmp::Marker;
use rmp::encode::{self, ValueWriteError};

use super::{Failure, Invocation, Library, MAX_RESULTS, Outcome, array_index};
use crate::script::values::{as_number, truncate};

/// A table at this depth is encoded as `nil`, which also ends a cycle.
const MAX_ENCODED_DEPTH: usize = 16;
/// Maximum nesting of decoded data. The decoder is recursive.
const MAX_DECODED_DEPTH: usize = 128;

pub(super) const FUNCTIONS: Library = &[
    ("pack", pack),
    ("unpack", |call| unpack(call, 0, 0)),
    ("unpack_one", |call| unpack(call, 1, call.integer_or(2, 0)?)),
    ("unpack_limit", |call| unpack(call, call.integer(2)?, call.integer_or(3, 0)?)),
];

impl From<ValueWriteError> for Failure {
    fn from(error: ValueWriteError) -> Self {
        Self::Fatal(mlua::Error::external(error))
    }
}

/// `cmsgpack.pack(value, ...)`
fn pack(call: &Invocation<'_>) -> Outcome {
    if call.arguments.is_empty() {
        return Err(call.bad_argument(0, "MessagePack pack needs input."));
    }
    let mut encoder = Encoder { call, out: Vec::new() };
    for value in &call.arguments {
        encoder.value(value, 0)?;
    }
    call.results(call.new_string(&encoder.out)?)
}

struct Encoder<'a> {
    call: &'a Invocation<'a>,
    out: Vec<u8>,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Outcome<()> {
        self.call.check_limits()?;
        self.call.limits.check_buffer(
            self.out.len() + value.as_string().map_or(0, |text| text.as_bytes().len()),
        )?;
        if let Some(number) = as_number(value) {
            return self.number(number);
        }
        match value {
            Value::String(text) => {
                let text = text.as_bytes();
                encode::write_str_len(&mut self.out, text.len() as u32)?;
                self.out.extend_from_slice(&text);
            }
            Value::Table(table) if depth < MAX_ENCODED_DEPTH => self.table(table, depth + 1)?,
            Value::Boolean(true) => self.out.push(Marker::True.to_u8()),
            Value::Boolean(false) => self.out.push(Marker::False.to_u8()),
            _ => self.out.push(Marker::Null.to_u8()),
        }
        Ok(())
    }

    /// Writes the shortest type that has the exact value.
    fn number(&mut self, number: f64) -> Outcome<()> {
        let integer = truncate(number);
        if integer as f64 == number {
            encode::write_sint(&mut self.out, integer)?;
        } else if f64::from(number as f32) == number {
            encode::write_f32(&mut self.out, number as f32)?;
        } else {
            encode::write_f64(&mut self.out, number)?;
        }
        Ok(())
    }

    /// Writes an array if the keys are the numbers from 1 on, and otherwise a map.
    fn table(&mut self, table: &Table, depth: usize) -> Outcome<()> {
        let mut len = 0_usize;
        let mut max_index = 0_usize;
        table.for_each(|key: Value, _: Value| {
            len += 1;
            max_index = max_index.max(array_index(&key).unwrap_or(usize::MAX));
            self.call.limits.check(self.call.lua)
        })?;
        if max_index == len {
            encode::write_array_len(&mut self.out, len as u32)?;
            for index in 1..=len {
                self.value(&table.raw_get(index)?, depth)?;
            }
            return Ok(());
        }
        encode::write_map_len(&mut self.out, len as u32)?;
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            self.value(&key, depth)?;
            self.value(&value, depth)?;
        }
        Ok(())
    }
}

/// Decodes up to `limit` values from `offset` on, and returns them after the next offset, which is
/// -1 at the end. If both numbers are 0, it returns all values and no offset.
fn unpack(call: &Invocation<'_>, limit: i64, offset: i64) -> Outcome {
    let data = call.string(1)?;
    let data = data.as_bytes();
    let len = data.len();
    if offset < 0 || limit < 0 {
        return Err(Failure::Raised(format!(
            "Invalid request to unpack with offset of {offset} and limit of {limit}."
        )));
    }
    let Some(rest) = data.get(offset as usize..) else {
        let message = format!("Start offset {offset} greater than input length {len}.");
        return Err(Failure::Raised(message));
    };
    let decodes_all = limit == 0 && offset == 0;
    let mut decoder = Decoder { call, rest };
    let mut values = MultiValue::new();
    while !decoder.rest.is_empty() && (decodes_all || values.len() < limit as usize) {
        if values.len() == MAX_RESULTS {
            return Err(Failure::raised(
                "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)",
            ));
        }
        values.push_back(decoder.value(0)?);
    }
    if !decodes_all {
        let remaining = decoder.rest.len();
        let next_offset = if remaining == 0 { -1 } else { (len - remaining) as i64 };
        values.push_front(Value::Integer(next_offset));
    }
    Ok(values)
}

/// The start of an encoded value.
enum Header {
    Scalar(Value),
    Array { len: usize },
    Map { len: usize },
}

struct Decoder<'a> {
    call: &'a Invocation<'a>,
    rest: &'a [u8],
}

impl<'a> Decoder<'a> {
    fn value(&mut self, depth: usize) -> Outcome<Value> {
        match self.header()? {
            Header::Scalar(value) => Ok(value),
            _ if depth == MAX_DECODED_DEPTH => Err(Failure::Raised(format!(
                "the input has more than {MAX_DECODED_DEPTH} levels of nesting"
            ))),
            Header::Array { len } => self.array(len, depth + 1),
            Header::Map { len } => self.map(len, depth + 1),
        }
    }

    /// The table grows with its elements, because `len` may exceed the input.
    fn array(&mut self, len: usize, depth: usize) -> Outcome<Value> {
        let table = self.call.lua.create_table()?;
        for index in 1..=len {
            table.raw_set(index, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn map(&mut self, len: usize, depth: usize) -> Outcome<Value> {
        let table = self.call.lua.create_table()?;
        for _ in 0..len {
            let key = self.value(depth)?;
            let value = self.value(depth)?;
            if key.is_nil() {
                return Err(Failure::raised("table index is nil"));
            }
            if as_number(&key).is_some_and(f64::is_nan) {
                return Err(Failure::raised("table index is NaN"));
            }
            table.raw_set(key, value)?;
        }
        Ok(Value::Table(table))
    }

    fn header(&mut self) -> Outcome<Header> {
        self.call.check_limits()?;
        let [marker] = self.fixed()?;
        let number: f64 = match Marker::from_u8(marker) {
            Marker::Null => return Ok(Header::Scalar(Value::Nil)),
            Marker::True => return Ok(Header::Scalar(Value::Boolean(true))),
            Marker::False => return Ok(Header::Scalar(Value::Boolean(false))),
            Marker::FixPos(number) => number.into(),
            Marker::FixNeg(number) => number.into(),
            Marker::U8 => u8::from_be_bytes(self.fixed()?).into(),
            Marker::U16 => u16::from_be_bytes(self.fixed()?).into(),
            Marker::U32 => u32::from_be_bytes(self.fixed()?).into(),
            Marker::I8 => i8::from_be_bytes(self.fixed()?).into(),
            Marker::I16 => i16::from_be_bytes(self.fixed()?).into(),
            Marker::I32 => i32::from_be_bytes(self.fixed()?).into(),
            // Redis reads both as signed.
            Marker::U64 | Marker::I64 => i64::from_be_bytes(self.fixed()?) as f64,
            Marker::F32 => f32::from_be_bytes(self.fixed()?).into(),
            Marker::F64 => f64::from_be_bytes(self.fixed()?),
            marker => return self.sized_header(marker),
        };
        Ok(Header::Scalar(Value::Number(number)))
    }

    /// Reads the header of a value that has a length.
    fn sized_header(&mut self, marker: Marker) -> Outcome<Header> {
        let len: usize = match marker {
            Marker::FixStr(len) | Marker::FixArray(len) | Marker::FixMap(len) => len.into(),
            Marker::Str8 => u8::from_be_bytes(self.fixed()?).into(),
            Marker::Str16 | Marker::Array16 | Marker::Map16 => {
                u16::from_be_bytes(self.fixed()?).into()
            }
            Marker::Str32 | Marker::Array32 | Marker::Map32 => {
                u32::from_be_bytes(self.fixed()?) as usize
            }
            _ => return Err(Failure::raised("Bad data format in input.")),
        };
        Ok(match marker {
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => Header::Array { len },
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => Header::Map { len },
            _ => Header::Scalar(self.call.new_string(self.bytes(len)?)?),
        })
    }

    fn bytes(&mut self, len: usize) -> Outcome<&'a [u8]> {
        self.rest.split_off(..len).ok_or_else(|| Failure::raised("Missing bytes in input."))
    }

    fn fixed<const LEN: usize>(&mut self) -> Outcome<[u8; LEN]> {
        let bytes = self.bytes(LEN)?;
        Ok(std::array::from_fn(|index| bytes[index]))
    }
}
