//! Converts between Lua values and replies, arguments and JSON.

use bytes::Bytes;
use mlua::{IntoLua as _, Lua, Value};

use crate::ITEM_BYTES;
use crate::error::{Error, Result};
use crate::number::{decimal, score_text};
use crate::reply::{Reply, check_size};

const MAX_REPLY_DEPTH: usize = 64;

/// Returns a table with one field, which is how a script sees a status or an error.
fn field(lua: &Lua, name: &str, text: impl ToString) -> mlua::Result<Value> {
    lua.create_table_from([(name, text.to_string())]).map(Value::Table)
}

/// Inside a script, replies follow RESP2 whatever the connection uses.
pub(super) fn from_reply(lua: &Lua, reply: &Reply) -> mlua::Result<Value> {
    match reply {
        Reply::Status(text) => field(lua, "ok", text),
        Reply::Error(error) => field(lua, "err", error),
        Reply::Integer(number) => Ok(Value::Integer(*number)),
        Reply::Bulk(bytes) => lua.create_string(bytes).map(Value::String),
        Reply::Double(score) => score_text(*score).into_lua(lua),
        _ => {
            let Some(items) = reply.items() else { return Ok(Value::Boolean(false)) };
            let table = lua.create_table_with_capacity(items.len(), 0)?;
            for item in items {
                table.raw_push(from_reply(lua, item)?)?;
            }
            Ok(Value::Table(table))
        }
    }
}

/// Converts the result of a script.
pub(super) fn to_reply(value: &Value) -> Result<Reply> {
    let mut bytes = 0;
    to_nested_reply(value, 0, &mut bytes)
}

/// `bytes` counts the size of the reply, which can refer to one table many times.
fn to_nested_reply(value: &Value, depth: usize, bytes: &mut usize) -> Result<Reply> {
    *bytes += ITEM_BYTES + value.as_string().map_or(0, |text| text.as_bytes().len());
    check_size(*bytes)?;
    let table = match value {
        Value::Boolean(true) => return Ok(Reply::Integer(1)),
        Value::Integer(number) => return Ok(Reply::Integer(*number)),
        Value::Number(number) => return Ok(Reply::Integer(*number as i64)),
        Value::String(text) => return Ok(Reply::Bulk(Bytes::copy_from_slice(&text.as_bytes()))),
        Value::Table(_) if depth == MAX_REPLY_DEPTH => {
            return Err(Error::generic("reached lua stack limit"));
        }
        Value::Table(table) => table,
        _ => return Ok(Reply::Null),
    };
    let mut text = |name| {
        let text = table.raw_get::<Value>(name).ok()?.as_string()?.to_string_lossy();
        *bytes += text.len();
        Some(text)
    };
    if let Some(message) = text("err") {
        return Ok(Reply::Error(Error::new(message)));
    }
    if let Some(status) = text("ok") {
        return Ok(Reply::Status(status.into()));
    }
    let items = table.sequence_values::<Value>().map_while(|item| item.ok());
    let mut replies = Vec::new();
    for item in items {
        replies.push(to_nested_reply(&item, depth + 1, bytes)?);
    }
    Ok(Reply::Array(replies))
}

pub(super) fn to_argument(value: &Value) -> Result<Bytes> {
    match value {
        Value::String(text) => Ok(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Integer(number) => Ok(decimal(*number)),
        Value::Number(number) => Ok(score_text(*number).into()),
        _ => Err(Error::generic("Lua redis lib command arguments must be strings or integers")),
    }
}

pub(super) fn from_json(lua: &Lua, json: &serde_json::Value) -> mlua::Result<Value> {
    use serde_json::Value as Json;
    match json {
        Json::Null => Ok(Value::NULL),
        Json::Bool(is_true) => Ok(Value::Boolean(*is_true)),
        Json::Number(number) => number.as_f64().into_lua(lua),
        Json::String(text) => text.as_str().into_lua(lua),
        Json::Array(items) => {
            let table = lua.create_table()?;
            for item in items {
                table.raw_push(from_json(lua, item)?)?;
            }
            Ok(Value::Table(table))
        }
        Json::Object(fields) => {
            let table = lua.create_table()?;
            for (name, value) in fields {
                table.raw_set(name.as_str(), from_json(lua, value)?)?;
            }
            Ok(Value::Table(table))
        }
    }
}
