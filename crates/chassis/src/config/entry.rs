//! Flags and variables that set one entry of a map or list, such as `upstreams.shop.endpoints` or
//! `replication.members.0.url`.
//!
//! The defaults say nothing about the types inside an empty map or list, so each possible reading
//! of the text is tried against the service's configuration type.

use serde_json::{Map, Value};

use super::keys::{Kind, parse_document};

/// Splits the part of a key below a map or list. Accepts `a.b`, `a."b.c"` and `a[0].b`.
pub(super) fn segments(path: &str) -> Vec<String> {
    let split = |(index, part): (usize, &str)| match index % 2 {
        1 => vec![part.to_owned()],
        _ => part.split(['.', '[', ']']).map(str::to_owned).collect(),
    };
    path.split('"').enumerate().flat_map(split).filter(|name| !name.is_empty()).collect()
}

/// The values that `text` can stand for, most literal first.
pub(super) fn readings(text: &str) -> Vec<Value> {
    let scalars = [Kind::Integer, Kind::Float, Kind::Bool].map(|kind| kind.parse(text));
    let readings = [parse_document(text), Some(text.into())].into_iter().chain(scalars);
    readings.chain([Kind::List.parse(text), pairs(text)]).flatten().collect()
}

/// Parses `n1=http://a:1,n2=http://b:1`, the form of etcd's `--initial-cluster`.
fn pairs(text: &str) -> Option<Value> {
    let pair = |item: &str| {
        let (name, value) = item.split_once('=')?;
        Some((name.trim().to_owned(), value.trim().into()))
    };
    let items = text.split(',').filter(|item| !item.trim().is_empty());
    items.map(pair).collect::<Option<_>>().map(Value::Object)
}

/// The rule for matching a path segment against the existing keys of a map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Spelling {
    Exact,
    /// Variable names have one case and no hyphens: `NODE_1` also matches `node-1`.
    Variable,
}

/// Returns the entry at `path`, creating it and its parents if necessary.
pub(super) fn slot<'a>(
    root: &'a mut Value,
    path: &[String],
    spelling: Spelling,
) -> Result<&'a mut Value, String> {
    let Some((name, rest)) = path.split_first() else { return Ok(root) };
    if root.is_null() {
        *root = if name == "0" { Value::Array(Vec::new()) } else { Value::Object(Map::new()) };
    }
    let child = match root {
        Value::Object(map) => {
            let is_alias = |existing: &&String| existing.to_lowercase().replace('-', "_") == *name;
            let may_alias = spelling == Spelling::Variable && !map.contains_key(name);
            let name = map.keys().find(is_alias).filter(|_| may_alias).unwrap_or(name).clone();
            map.entry(name).or_insert(Value::Null)
        }
        Value::Array(items) => {
            let len = items.len();
            let Some(index) = name.parse().ok().filter(|index: &usize| *index <= len) else {
                return Err(format!("`{name}` is not a valid list index; use 0 to {len}"));
            };
            items.resize(len.max(index + 1), Value::Null);
            &mut items[index]
        }
        _ => return Err(format!("cannot set `{name}` inside a value that is not a table or list")),
    };
    slot(child, rest, spelling)
}
