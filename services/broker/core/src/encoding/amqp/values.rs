//! Converts AMQP's field tables to the typed values that the core routes by and compares.

use amqp::FieldTable;
use messaging::routing::{Arguments, Float, Value};

/// Converts arguments or headers. Of several fields with one name, the first counts.
pub fn arguments(table: &FieldTable) -> Arguments {
    let mut arguments = Arguments::new();
    for (name, field) in table.iter() {
        let name = name.to_string();
        if arguments.get(&name).is_none() {
            arguments.insert(name, value(&field));
        }
    }
    arguments
}

fn value(field: &amqp::Value) -> Value {
    match field {
        amqp::Value::Bool(flag) => Value::Bool(*flag),
        amqp::Value::F32(number) => Value::Float(Float::new((*number).into())),
        amqp::Value::F64(number) => Value::Float(Float::new(*number)),
        amqp::Value::Decimal { scale, unscaled } => {
            Value::Decimal { scale: *scale, digits: unscaled.cast_unsigned() }
        }
        amqp::Value::String(bytes) | amqp::Value::Bytes(bytes) => Value::from_bytes(bytes),
        amqp::Value::Timestamp(seconds) => Value::Timestamp(*seconds),
        amqp::Value::Array(items) => Value::List(items.iter().map(|item| value(&item)).collect()),
        amqp::Value::Table(table) => Value::Table(arguments(table)),
        other => other.as_integer().map_or(Value::Null, Value::Integer),
    }
}
