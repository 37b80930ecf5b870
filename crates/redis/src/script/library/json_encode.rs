//! `cjson.encode`. Strings are bytes, which need not be UTF-8, so `serde_json` cannot write them.
//!
//! The encoder keeps its own stack, because 1,000 levels of recursion could overflow a thread's.

use mlua::{Table, Value};

use super::{Failure, Invocation, Outcome, array_index, type_name};
use crate::script::values::as_number;

/// The size of the parts in which a long string is escaped, with a check of the limits after each.
const CHUNK_BYTES: usize = 16 << 10;

/// A table whose elements are being written.
struct OpenTable {
    table: Table,
    /// The keys of an object in the order of `pairs`, or `None` for an array.
    keys: Option<Table>,
    len: usize,
    written: usize,
}

struct Encoder<'a> {
    call: &'a Invocation<'a>,
    /// The settings that `cjson.lua` maintains.
    settings: Table,
    max_depth: usize,
    precision: usize,
    /// Outermost first.
    open_tables: Vec<OpenTable>,
    out: Vec<u8>,
}

/// `encode(value, settings)`
pub(super) fn encode(call: &Invocation<'_>) -> Outcome {
    let settings = call.table(2)?;
    let mut encoder = Encoder {
        call,
        max_depth: settings.raw_get("encode_max_depth")?,
        precision: settings.raw_get("encode_number_precision")?,
        settings,
        open_tables: Vec::new(),
        out: Vec::new(),
    };
    let mut next = Some(call.value(1));
    while let Some(value) = next {
        encoder.start_value(value)?;
        next = encoder.next_element()?;
    }
    call.results(call.new_string(&encoder.out)?)
}

fn unserializable(value_type: &str, reason: &str) -> Failure {
    Failure::Raised(format!("Cannot serialise {value_type}: {reason}"))
}

impl Encoder<'_> {
    fn check_limits(&self) -> Outcome<()> {
        self.call.limits.check_buffer(self.out.len())?;
        self.call.check_limits()
    }

    /// Writes a scalar, or the start of a table.
    fn start_value(&mut self, value: Value) -> Outcome<()> {
        self.check_limits()?;
        if let Some(number) = as_number(&value) {
            return self.number(number);
        }
        let literal = match value {
            Value::String(text) => return self.string(&text.as_bytes()),
            Value::Table(table) => return self.open(table),
            Value::Boolean(true) => "true",
            Value::Boolean(false) => "false",
            // The only light userdata that a script can get is `cjson.null`.
            Value::Nil | Value::LightUserData(_) => "null",
            _ => return Err(unserializable(type_name(&value), "type not supported")),
        };
        self.out.extend_from_slice(literal.as_bytes());
        Ok(())
    }

    fn open(&mut self, table: Table) -> Outcome<()> {
        let depth = self.open_tables.len() + 1;
        if depth > self.max_depth {
            return Err(Failure::Raised(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        if let Some(len) = self.array_len(&table)? {
            self.out.push(b'[');
            self.open_tables.push(OpenTable { table, keys: None, len, written: 0 });
            return Ok(());
        }
        let keys = self.call.lua.create_table()?;
        let mut len = 0_usize;
        table.for_each(|key: Value, _: Value| {
            len += 1;
            keys.raw_set(len, key)?;
            self.call.limits.check(self.call.lua)
        })?;
        self.out.push(b'{');
        self.open_tables.push(OpenTable { table, keys: Some(keys), len, written: 0 });
        Ok(())
    }

    /// Returns the largest index of a table that counts as an array. An empty table does not.
    fn array_len(&self, table: &Table) -> Outcome<Option<usize>> {
        let mut count = 0_usize;
        let mut max_index = 0_usize;
        for pair in table.pairs::<Value, Value>() {
            self.call.check_limits()?;
            let (key, _) = pair?;
            let Some(index) = array_index(&key) else { return Ok(None) };
            max_index = max_index.max(index);
            count += 1;
        }
        if max_index > count && self.is_too_sparse(count, max_index)? {
            let becomes_object: bool = self.settings.raw_get("sparse_convert")?;
            if !becomes_object {
                return Err(unserializable("table", "excessively sparse array"));
            }
            return Ok(None);
        }
        Ok((count > 0).then_some(max_index))
    }

    fn is_too_sparse(&self, count: usize, max_index: usize) -> Outcome<bool> {
        let ratio: usize = self.settings.raw_get("sparse_ratio")?;
        let safe_len: usize = self.settings.raw_get("sparse_safe")?;
        Ok(ratio > 0 && max_index > count.saturating_mul(ratio) && max_index > safe_len)
    }

    /// Ends the tables that are complete, and writes what precedes the next element. Returns that
    /// element, or `None` at the end.
    fn next_element(&mut self) -> Outcome<Option<Value>> {
        while let Some(open) = self.open_tables.last_mut() {
            if open.written == open.len {
                self.out.push(if open.keys.is_some() { b'}' } else { b']' });
                self.open_tables.pop();
                continue;
            }
            if open.written > 0 {
                self.out.push(b',');
            }
            open.written += 1;
            let Some(keys) = &open.keys else { return Ok(Some(open.table.raw_get(open.written)?)) };
            let key: Value = keys.raw_get(open.written)?;
            let element = open.table.raw_get(&key)?;
            self.key(&key)?;
            return Ok(Some(element));
        }
        Ok(None)
    }

    fn key(&mut self, key: &Value) -> Outcome<()> {
        if let Value::String(text) = key {
            self.string(&text.as_bytes())?;
        } else if let Some(number) = as_number(key) {
            self.out.push(b'"');
            self.number(number)?;
            self.out.push(b'"');
        } else {
            return Err(unserializable(type_name(key), "table key must be a number or string"));
        }
        self.out.push(b':');
        Ok(())
    }

    fn number(&mut self, number: f64) -> Outcome<()> {
        let text = if number.is_finite() {
            general_format(number, self.precision)
        } else {
            match self.settings.raw_get::<Value>("encode_invalid_numbers")? {
                Value::Boolean(false) => {
                    return Err(unserializable("number", "must not be NaN or Inf"));
                }
                Value::Boolean(true) => number.to_string().to_lowercase(),
                _ => "null".to_owned(),
            }
        };
        self.out.extend_from_slice(text.as_bytes());
        Ok(())
    }

    fn string(&mut self, text: &[u8]) -> Outcome<()> {
        self.out.push(b'"');
        for chunk in text.chunks(CHUNK_BYTES) {
            for &byte in chunk {
                match byte {
                    b'"' | b'\\' | b'/' => self.out.extend([b'\\', byte]),
                    0x08 => self.out.extend(b"\\b"),
                    0x0c => self.out.extend(b"\\f"),
                    b'\n' => self.out.extend(b"\\n"),
                    b'\r' => self.out.extend(b"\\r"),
                    b'\t' => self.out.extend(b"\\t"),
                    _ if byte.is_ascii_control() => {
                        self.out.extend(format!("\\u{byte:04x}").as_bytes());
                    }
                    _ => self.out.push(byte),
                }
            }
            self.check_limits()?;
        }
        self.out.push(b'"');
        Ok(())
    }
}

/// Formats a finite number as C's `%g` does, with `precision` significant digits.
fn general_format(number: f64, precision: usize) -> String {
    let places = precision - 1;
    let scientific = format!("{number:.places$e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return scientific };
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if exponent < -4 || exponent >= precision as i32 {
        return format!("{}e{exponent:+03}", without_trailing_zeros(mantissa));
    }
    let places = (places as i32 - exponent) as usize;
    without_trailing_zeros(&format!("{number:.places$}")).to_owned()
}

fn without_trailing_zeros(digits: &str) -> &str {
    if digits.contains('.') { digits.trim_end_matches('0').trim_end_matches('.') } else { digits }
}
