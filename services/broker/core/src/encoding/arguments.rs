//! Converts between JSON and the typed arguments of exchanges, bindings and queues.

use messaging::routing::{Arguments, Float, Value};
use serde_json::{Map, Value as Json};

/// Converts a JSON object. A whole number within 64 bits becomes an integer.
pub fn from_json(object: &Map<String, Json>) -> Arguments {
    object.iter().map(|(name, json)| (name.as_str(), value_of(json))).collect()
}

fn value_of(json: &Json) -> Value {
    match json {
        Json::Null => Value::Null,
        Json::Bool(flag) => Value::Bool(*flag),
        Json::Number(number) => match number.as_i64() {
            Some(integer) => Value::Integer(integer),
            None => Value::Float(Float::new(number.as_f64().unwrap_or(f64::NAN))),
        },
        Json::String(text) => Value::Text(text.clone()),
        Json::Array(items) => Value::List(items.iter().map(value_of).collect()),
        Json::Object(object) => Value::Table(from_json(object)),
    }
}

/// Converts to a JSON object. A decimal or timestamp becomes a number, and bytes become text in which
/// invalid UTF-8 is replaced.
pub fn to_json(arguments: &Arguments) -> Map<String, Json> {
    let mut object = Map::new();
    for (name, value) in arguments.iter() {
        object.insert(name.to_owned(), json_of(value));
    }
    object
}

fn json_of(value: &Value) -> Json {
    match value {
        Value::Bool(flag) => Json::from(*flag),
        Value::Integer(integer) => Json::from(*integer),
        Value::Float(number) => Json::from(number.get()),
        Value::Decimal { scale, digits } => {
            Json::from(f64::from(*digits) / 10_f64.powi(i32::from(*scale)))
        }
        Value::Timestamp(seconds) => Json::from(*seconds),
        Value::Text(text) => Json::from(text.as_str()),
        Value::Bytes(bytes) => Json::from(String::from_utf8_lossy(bytes)),
        Value::List(items) => items.iter().map(json_of).collect(),
        Value::Table(table) => Json::Object(to_json(table)),
        _ => Json::Null,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_round_trips_and_keeps_integers_apart_from_floats() {
        let json = json!({"a": [1, 1.0, -2.5, "1", null, true], "b": {"c": i64::MIN}});
        let arguments = from_json(json.as_object().unwrap());
        let Some(Value::List(items)) = arguments.get("a") else { panic!("{arguments:?}") };
        assert_eq!(items[..2], [Value::Integer(1), Value::Float(Float::new(1.0))]);
        assert_eq!(Json::Object(to_json(&arguments)), json);
    }
}
