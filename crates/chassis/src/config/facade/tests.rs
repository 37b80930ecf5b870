//! Tests of the conversion from the released types.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::*;
use crate::config::{Sources, load};

#[derive(Clone, Serialize, Deserialize)]
struct Config {
    #[serde(flatten)]
    base: Base,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Own {
    retries: u8,
}

impl Default for Config {
    fn default() -> Self {
        Self { base: Base::new("trial", 7070, 7071) }
    }
}

impl ServiceConfig for Config {
    const SERVICE: &'static str = "trial";

    fn base(&self) -> &Base {
        &self.base
    }

    fn default_extensions() -> Extensions {
        Extensions::default().with_service(&Own { retries: 3 })
    }

    fn validate_extensions(&self, extensions: &Extensions) -> Result<(), String> {
        extensions.service::<Own>().map(drop)
    }
}

fn sources(assignments: &[&str]) -> Sources {
    let assignments = assignments.iter().map(ToString::to_string).collect();
    Sources { assignments, ..Sources::default() }
}

#[test]
fn keys_of_one_table_are_split_between_config_and_extensions() {
    let given = ["limits.max_body_bytes=5", "limits.max_buffered_bytes=6", "retries=7"];
    let loaded = load::<Adapter<Config>>(sources(&given)).unwrap().config;
    assert_eq!(loaded.config.base.limits.max_body_bytes, 5);
    assert_eq!(loaded.extensions.limits.max_buffered_bytes, 6);
    assert_eq!(loaded.extensions.service(), Ok(Own { retries: 7 }));
}

#[test]
fn invalid_or_undeclared_extension_is_rejected_with_its_key() {
    for (assignment, key) in
        [("retries=300", "retries"), ("force_new_cluster=true", "force_new_cluster")]
    {
        let error = load::<Adapter<Config>>(sources(&[assignment])).map(drop).unwrap_err();
        assert!(error.to_string().contains(key), "{error}");
    }
}

/// Replaces every value with another one of its type.
fn change_all(key: &str, value: &mut Value) {
    *value = match (key, &mut *value) {
        (_, Value::Object(table)) => {
            return table.iter_mut().for_each(|(key, value)| change_all(key, value));
        }
        ("listen" | "peer_listen", _) => json!(format!("192.0.2.1:{}", key.len())),
        ("additional_certificates", _) => json!([{ "certificate_file": "a", "key_file": "b" }]),
        ("format", _) => json!("json"),
        ("correlation", _) => json!("link"),
        (_, Value::Bool(flag)) => json!(!*flag),
        (_, Value::Number(number)) => {
            number.as_u64().map_or(json!(0.125), |integer| json!(integer + 1))
        }
        (_, Value::Array(_)) => json!([key]),
        _ => json!(key),
    };
}

fn changed<T: Serialize + DeserializeOwned>(defaults: &T) -> T {
    let mut value = tree(defaults);
    change_all("", &mut value);
    serde_json::from_value(value).unwrap()
}

#[test]
fn every_released_shared_key_reaches_settings_and_reads_back() {
    let config = changed(&Config::default());
    let extensions = changed(&Extensions::default());
    let mut expected = tree(&BaseSettings::new("trial", 7070, 7071));
    json_patch::merge(&mut expected, &tree(&config));
    json_patch::merge(&mut expected, &tree(&extensions));

    let adapter = Adapter::new(config.clone(), extensions.clone()).unwrap();
    assert_eq!(tree(adapter.base()), expected);
    assert_eq!(Base::read(adapter.base()), config.base);
    assert_eq!(Extensions::read(adapter.base()), extensions);
}

#[test]
fn values_without_json_form_survive_conversion() {
    use std::os::unix::ffi::OsStrExt as _;

    let mut config = Config::default();
    config.base.data_dir = std::ffi::OsStr::from_bytes(b"\xff").into();
    config.base.limits.address_share = f64::INFINITY;
    let adapter = Adapter::new(config.clone(), Extensions::default()).unwrap();
    assert_eq!(Base::read(adapter.base()), config.base);
}
