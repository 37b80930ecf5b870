//! JSON Schema validation of a call's `data`.

use std::collections::BTreeMap;
use std::sync::Arc;

use jsonschema::Validator;
use mutex::Mutex;
use serde_json::Value;
use serde_json::value::RawValue;

/// Maximum number of violations that are reported for one call.
const MAX_VIOLATIONS: usize = 3;
/// Maximum length of a violation message, which quotes the offending value.
const MAX_MESSAGE_CHARS: usize = 200;

/// A cache of compiled schemas, by method name. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Schemas(Arc<Mutex<BTreeMap<String, CachedSchema>>>);

struct CachedSchema {
    schema: Value,
    validator: Arc<Validator>,
}

/// Compiles a schema. Remote references are not fetched, and are an error.
pub(crate) fn compile(schema: &Value) -> Result<Validator, String> {
    jsonschema::validator_for(schema).map_err(|error| {
        let location = error.instance_path().to_string();
        format!("data_schema{location}: {}", shortened(&error.to_string()))
    })
}

impl Schemas {
    /// Validates the data of a call. The error lists the violations.
    pub(crate) fn validate(
        &self,
        method: &str,
        schema: &Value,
        data: Option<&RawValue>,
    ) -> Result<(), String> {
        let validator = self.validator(method, schema)?;
        let data: Value = match data {
            Some(data) => serde_json::from_str(data.get()).map_err(|error| error.to_string())?,
            None => Value::Null,
        };
        let violations = validator.iter_errors(&data).take(MAX_VIOLATIONS).map(|violation| {
            format!("data{}: {}", violation.instance_path(), shortened(&violation.to_string()))
        });
        let violations: Vec<String> = violations.collect();
        if violations.is_empty() { Ok(()) } else { Err(violations.join("; ")) }
    }

    fn validator(&self, method: &str, schema: &Value) -> Result<Arc<Validator>, String> {
        if let Some(cached) = self.0.lock().get(method).filter(|cached| cached.schema == *schema) {
            return Ok(Arc::clone(&cached.validator));
        }
        let validator = Arc::new(compile(schema)?);
        let cached = CachedSchema { schema: schema.clone(), validator: Arc::clone(&validator) };
        self.0.lock().insert(method.to_owned(), cached);
        Ok(validator)
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(MAX_MESSAGE_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn violation_names_its_location() {
        let schemas = Schemas::default();
        let schema = json!({
            "type": "object",
            "required": ["sku"],
            "properties": {"count": {"type": "integer", "minimum": 1}},
        });
        let validate = |data: &str| {
            let data = RawValue::from_string(data.to_owned()).unwrap();
            schemas.validate("price", &schema, Some(&data))
        };
        assert_eq!(validate(r#"{"sku": "a", "count": 2}"#), Ok(()));
        let violations = validate(r#"{"count": 0}"#).unwrap_err();
        assert!(
            violations.contains("data/count: ") && violations.contains("\"sku\""),
            "{violations}"
        );
        assert!(schemas.validate("price", &schema, None).is_err());
        // A changed schema replaces the cached one immediately.
        assert_eq!(schemas.validate("price", &json!(true), None), Ok(()));
    }

    #[test]
    fn invalid_schema_is_rejected() {
        for bad in [json!({"type": "nothing"}), json!(7), json!({"$ref": "http://a/b"})] {
            assert!(compile(&bad).is_err(), "{bad}");
        }
    }
}
