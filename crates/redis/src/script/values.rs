//! Converts between Lua values, and the replies and arguments of commands.

use bytes::Bytes;
use mlua::{IntoLua, Lua, Table, Value};

use super::limits::Limits;
use crate::ITEM_BYTES;
use crate::error::Error;
use crate::number::{decimal, score_text};
use crate::reply::{Protocol, Reply};

const MAX_REPLY_DEPTH: usize = 128;
/// 2^63, the smallest number that is too large for an `i64`.
const I64_END: f64 = -(i64::MIN as f64);

/// Converts the argument of `redis.setresp`.
pub(super) const fn protocol(version: u8) -> Protocol {
    if version == 3 { Protocol::Resp3 } else { Protocol::Resp2 }
}

/// Returns a Lua number. `mlua` reports those without a fraction as integers.
pub(super) const fn as_number(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(number) => Some(number as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}

/// Converts a number as C does on x86-64, where a number out of range becomes the minimum.
pub(super) fn truncate(number: f64) -> i64 {
    if number < I64_END { number as i64 } else { i64::MIN }
}

/// Returns `None` unless the value is a string or a number.
pub(super) fn to_argument(value: &Value) -> Option<Bytes> {
    if let Value::String(text) = value {
        return Some(Bytes::copy_from_slice(&text.as_bytes()));
    }
    let number = as_number(value)?;
    if number.fract() == 0.0 && number.abs() <= I64_END / 2.0 {
        return Some(decimal(number as i64));
    }
    Some(score_text(number).into())
}

/// Returns a table with one field, which is how a script sees the types that Lua lacks.
fn tagged(lua: &Lua, name: &str, value: impl IntoLua) -> mlua::Result<Value> {
    lua.create_table_from([(name, value)]).map(Value::Table)
}

/// Converts the reply of a command, for a script that has selected `protocol`.
pub(super) fn from_reply(
    lua: &Lua,
    limits: &Limits,
    reply: &Reply,
    protocol: Protocol,
) -> mlua::Result<Value> {
    let is_resp3 = protocol == Protocol::Resp3;
    let convert = |item: &Reply| {
        limits.check(lua)?;
        from_reply(lua, limits, item, protocol)
    };
    let pairs = |items: &[Reply]| {
        sequence(lua, items.chunks(2).map(|pair| sequence(lua, pair.iter().map(convert))))
    };
    match reply {
        Reply::Status(text) => tagged(lua, "ok", &**text),
        Reply::Error(error) => tagged(lua, "err", error.message()),
        Reply::Integer(number) => Ok(Value::Number(*number as f64)),
        Reply::Boolean(is_true) => Ok(Value::Boolean(*is_true)),
        Reply::Bulk(bytes) => lua.create_string(bytes).map(Value::String),
        Reply::Text(text) => text.as_str().into_lua(lua),
        Reply::Double(score) if is_resp3 => tagged(lua, "double", *score),
        Reply::Double(score) => score_text(*score).into_lua(lua),
        Reply::Map(items) | Reply::NestedMap(items) if is_resp3 => {
            let map = lua.create_table()?;
            for [name, value] in items.as_chunks::<2>().0 {
                map.raw_set(convert(name)?, convert(value)?)?;
            }
            tagged(lua, "map", map)
        }
        Reply::Set(members) if is_resp3 => {
            let set = lua.create_table()?;
            for member in members {
                set.raw_set(convert(member)?, true)?;
            }
            tagged(lua, "set", set)
        }
        Reply::Pairs(items) if is_resp3 => pairs(items),
        Reply::NestedMap(items) => pairs(items),
        _ => match reply.items() {
            Some(items) => sequence(lua, items.iter().map(convert)),
            None if is_resp3 => Ok(Value::Nil),
            None => Ok(Value::Boolean(false)),
        },
    }
}

fn sequence(
    lua: &Lua,
    items: impl ExactSizeIterator<Item = mlua::Result<Value>>,
) -> mlua::Result<Value> {
    let table = lua.create_table_with_capacity(items.len(), 0)?;
    for (index, item) in (1_usize..).zip(items) {
        table.raw_set(index, item?)?;
    }
    Ok(Value::Table(table))
}

/// Converts the result of a script into a reply. It calls no metamethod.
pub(super) struct ReplyBuilder<'a> {
    lua: &'a Lua,
    limits: &'a Limits,
    /// The protocol that the script has selected, which decides how booleans are converted.
    protocol: Protocol,
    /// The size of the reply so far. A result can refer to one table many times.
    bytes: usize,
}

impl<'a> ReplyBuilder<'a> {
    pub(super) const fn new(lua: &'a Lua, limits: &'a Limits, protocol: Protocol) -> Self {
        Self { lua, limits, protocol, bytes: 0 }
    }

    pub(super) fn build(mut self, result: &Value) -> mlua::Result<Reply> {
        self.value(result, 0)
    }

    fn count(&mut self, bytes: usize) -> mlua::Result<()> {
        self.bytes += bytes;
        self.limits.allowance().check_reply(self.bytes).map_err(mlua::Error::external)
    }

    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<Reply> {
        self.count(ITEM_BYTES + value.as_string().map_or(0, |text| text.as_bytes().len()))?;
        Ok(match value {
            Value::Boolean(is_true) if self.protocol == Protocol::Resp3 => Reply::Boolean(*is_true),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(truncate(*number)),
            Value::String(text) => Reply::Bulk(Bytes::copy_from_slice(&text.as_bytes())),
            Value::Table(_) if depth == MAX_REPLY_DEPTH => {
                Reply::Error(Error::generic("reached lua stack limit"))
            }
            Value::Table(table) => match self.tagged_scalar(table)? {
                Some(reply) => reply,
                None => self.aggregate(table, depth + 1)?,
            },
            _ => Reply::Null,
        })
    }

    /// Returns the field `name` if it is a string.
    fn string_field(&mut self, table: &Table, name: &str) -> mlua::Result<Option<Vec<u8>>> {
        let Value::String(text) = table.raw_get(name)? else { return Ok(None) };
        self.count(text.as_bytes().len())?;
        Ok(Some(text.as_bytes().to_vec()))
    }

    /// Converts a table such as `{ok = "OK"}`, or returns `None` for an aggregate.
    fn tagged_scalar(&mut self, table: &Table) -> mlua::Result<Option<Reply>> {
        self.limits.check(self.lua)?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if let Some(message) = self.string_field(table, "err")? {
            return Ok(Some(Reply::Error(Error::new(text(&message)))));
        }
        if let Some(status) = self.string_field(table, "ok")? {
            return Ok(Some(Reply::Status(text(&status).into())));
        }
        if let Some(number) = as_number(&table.raw_get("double")?) {
            return Ok(Some(Reply::Double(number)));
        }
        if let Some(digits) = self.string_field(table, "big_number")? {
            return Ok(Some(Reply::BigNumber(text(&digits).replace(['\r', '\n'], " "))));
        }
        if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let Some(name) = self.string_field(&verbatim, "format")?
            && let Some(content) = self.string_field(&verbatim, "string")?
        {
            let format = std::array::from_fn(|index| name.get(index).copied().unwrap_or(b' '));
            return Ok(Some(Reply::Verbatim { format, content: content.into() }));
        }
        Ok(None)
    }

    fn aggregate(&mut self, table: &Table, depth: usize) -> mlua::Result<Reply> {
        let mut items = Vec::new();
        if let Value::Table(map) = table.raw_get("map")? {
            for pair in map.pairs::<Value, Value>() {
                let (name, value) = pair?;
                items.push(self.value(&name, depth)?);
                items.push(self.value(&value, depth)?);
            }
            return Ok(Reply::Map(items));
        }
        if let Value::Table(set) = table.raw_get("set")? {
            for pair in set.pairs::<Value, Value>() {
                let (member, _) = pair?;
                items.push(self.value(&member, depth)?);
            }
            return Ok(Reply::Set(items));
        }
        for item in table.sequence_values::<Value>() {
            items.push(self.value(&item?, depth)?);
        }
        Ok(Reply::Array(items))
    }
}
