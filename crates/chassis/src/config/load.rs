//! Merges the configuration sources in order of precedence.

use std::collections::BTreeMap;
use std::path::PathBuf;

use config::{Config, ConfigError as Rejected, Map, Source, Value, ValueKind};
use serde::de::{Deserialize as _, DeserializeOwned, Deserializer, Error as _};

use super::keys::{KeyLookup, Keys, Kind};
use super::sources::{self, Override};
use super::{
    ConfigError, DEFAULT_ORIGIN, Schema, Setting, address, check, entry, file, listen_names,
    secrets_dir,
};
use crate::extract::readable;

/// The sources of settings other than the defaults. Later fields take precedence.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sources {
    pub(crate) file: Option<PathBuf>,
    pub(crate) variables: Vec<(String, String)>,
    /// Flags that stand for a key, such as (`peer_listen`, `127.0.0.1:1`, `peer-listen`).
    pub(crate) flags: Vec<(&'static str, String, &'static str)>,
    /// `--set key=value`.
    pub(crate) assignments: Vec<String>,
    /// The settings are for another machine, so `secrets_dir` need not exist.
    pub(crate) is_for_other_host: bool,
}

/// Validated settings, with the origin of each value.
#[derive(Clone, Debug)]
pub(crate) struct Loaded<C> {
    pub(crate) config: C,
    /// Every leaf key with its value and origin, in the order of the keys.
    pub(crate) effective: Vec<Setting>,
}

/// Reads, layers and validates the settings.
pub(crate) fn load<C: Schema>(sources: Sources) -> Result<Loaded<C>, ConfigError> {
    let mut layers = Layers::of::<C>();
    layers.add(&sources)?;
    layers.finish()
}

/// Like [`load`], from the text of a file alone.
pub(super) fn from_text<C: Schema>(toml: &str) -> Result<C, ConfigError> {
    let mut layers = Layers::of::<C>();
    layers.settings.extend(file::parse(toml, "toml", &layers.keys)?);
    layers.finish().map(|loaded| loaded.config)
}

/// One warning for each `QUARTET_*` variable that [`load`] ignores.
pub(crate) fn variable_warnings<C: Schema>(environment: &[(String, String)]) -> Vec<String> {
    sources::warnings(environment, &Keys::of(&C::default_tree()))
}

/// The defaults, followed by the given settings in ascending precedence.
struct Layers {
    keys: Keys,
    settings: Vec<Setting>,
    default_count: usize,
    node: secrets_dir::Node,
    /// Deserializes settings as the service's configuration type and returns the error, if any.
    rejection: fn(&[Setting]) -> Option<Rejected>,
}

impl Layers {
    fn of<C: Schema>() -> Self {
        let defaults = &C::default_tree();
        let keys = Keys::of(defaults);
        let default = |key: &str| {
            let value = key.split('.').try_fold(defaults, |tree, name| tree.get(name))?.clone();
            Some(Setting { key: key.to_owned(), value, origin: DEFAULT_ORIGIN.to_owned() })
        };
        let settings: Vec<_> = keys.leaves().filter_map(default).collect();
        let rejection = |settings: &[Setting]| C::decode(settings).err();
        let node = secrets_dir::Node { has_peers: !C::PROXY, is_on_other_host: false };
        Self { default_count: settings.len(), node, keys, settings, rejection }
    }

    fn add(&mut self, sources: &Sources) -> Result<(), ConfigError> {
        self.node.is_on_other_host = sources.is_for_other_host;
        if let Some(path) = &sources.file {
            let mut settings = file::read(path, &self.keys)?;
            secrets_dir::resolve_relative_to(path, &mut settings);
            self.settings.extend(settings);
        }
        let mut overrides = sources::variables(&sources.variables, &self.keys);
        overrides
            .extend(sources.flags.iter().map(|(key, text, flag)| Override::flag(key, text, flag)));
        for assignment in &sources.assignments {
            overrides.push(Override::assignment(assignment)?);
        }
        for given in overrides {
            let setting = self.typed(given)?;
            self.settings.push(setting);
        }
        Ok(())
    }

    /// Converts the text of a variable or flag to the type of its key.
    fn typed(&self, given: Override) -> Result<Setting, ConfigError> {
        if let Some((collection, path)) = self.keys.collection_of(&given.key) {
            return self.with_entry(collection, &entry::segments(path), &given);
        }
        let Override { key, text, origin, .. } = given;
        let kind = match self.keys.find(&key) {
            KeyLookup::Leaf(kind) => kind,
            KeyLookup::Table => return Err(ConfigError::NotALeaf { key, origin }),
            KeyLookup::Unknown => return Err(ConfigError::unknown(key, origin, &self.keys)),
        };
        let Some(value) = kind.parse(&text) else {
            let text = format!("`{text}`");
            return Err(ConfigError::WrongKind { key, origin, wanted: kind.description(), text });
        };
        let setting = Setting { key, value, origin };
        if kind != Kind::Open {
            return Ok(setting);
        }
        let mut readings =
            entry::readings(&text).into_iter().map(|value| Setting { value, ..setting.clone() });
        Ok(readings.find(|reading| self.has_right_type(reading)).unwrap_or(setting))
    }

    /// Returns the current value of a map or list with one entry set.
    fn with_entry(
        &self,
        collection: &str,
        path: &[String],
        given: &Override,
    ) -> Result<Setting, ConfigError> {
        let current =
            effective(&self.settings).into_iter().find(|setting| setting.key == collection);
        let current = current.map(|setting| setting.value).unwrap_or_default();
        let rejected = |message| ConfigError::Rejected {
            key: given.key.clone(),
            origin: given.origin.clone(),
            message,
        };
        let mut readings = Vec::new();
        for reading in entry::readings(&given.text) {
            let mut value = current.clone();
            *entry::slot(&mut value, path, given.spelling).map_err(rejected)? = reading;
            readings.push(Setting {
                key: collection.to_owned(),
                value,
                origin: given.origin.clone(),
            });
        }
        let fitting = readings.iter().position(|reading| self.has_right_type(reading));
        Ok(readings.swap_remove(fitting.unwrap_or(0)))
    }

    /// Checks only for a type error. A later setting may still resolve others, such as a missing
    /// field.
    fn has_right_type(&self, setting: &Setting) -> bool {
        self.rejection_of(setting).is_none_or(|error| !error.to_string().contains("invalid type"))
    }

    fn rejection_of(&self, setting: &Setting) -> Option<Rejected> {
        let defaults = &self.settings[..self.default_count];
        (self.rejection)(&[defaults, std::slice::from_ref(setting)].concat())
    }

    fn finish<C: Schema>(mut self) -> Result<Loaded<C>, ConfigError> {
        let secrets = secrets_dir::defaults(&effective(&self.settings), self.node)?;
        self.settings.extend(secrets);
        let names = listen_names::setting(&effective(&self.settings));
        self.resolve_addresses()?;
        let effective = effective(&self.settings);
        let all = [effective.as_slice(), names.as_slice()].concat();
        let config = C::decode(&all).map_err(|error| self.locate_error(&effective, &error))?;
        check::check(&config).map_err(|message| ConfigError::Invalid { message })?;
        Ok(Loaded { config, effective })
    }

    /// Resolves only the addresses that take effect.
    fn resolve_addresses(&mut self) -> Result<(), ConfigError> {
        for key in ["listen", "peer_listen"] {
            let Some(setting) = self.settings.iter_mut().rfind(|setting| setting.key == key) else {
                continue;
            };
            let resolved = address::resolve(setting.text());
            let resolved = resolved.map_err(|message| ConfigError::Rejected {
                key: key.to_owned(),
                origin: setting.origin.clone(),
                message,
            })?;
            setting.value = resolved.to_string().into();
        }
        Ok(())
    }

    /// Finds the setting that was rejected, because errors from flattened structs name no key.
    fn locate_error(&self, effective: &[Setting], error: &Rejected) -> ConfigError {
        let given = effective.iter().filter(|setting| setting.origin != DEFAULT_ORIGIN);
        let mut rejections =
            given.filter_map(|setting| Some((setting, self.rejection_of(setting)?)));
        let Some((Setting { key, origin, .. }, error)) = rejections.next() else {
            return ConfigError::Invalid { message: error.to_string() };
        };
        let key = match &error {
            Rejected::At { key: Some(entry), .. } if entry.starts_with(key) => entry,
            _ => key,
        };
        let message = readable(&innermost(&error));
        ConfigError::Rejected { key: key.clone(), origin: origin.clone(), message }
    }
}

/// Deserializes a field of a flattened struct with the conversions that [`read`] applies to other
/// fields, such as from the port in `metrics_listen = [9090]` to a string.
pub(super) fn coerced<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    deserializer: D,
) -> Result<T, D::Error> {
    Value::deserialize(deserializer)?.try_deserialize().map_err(D::Error::custom)
}

pub(super) fn read<C: DeserializeOwned>(settings: &[Setting]) -> Result<C, Rejected> {
    merge(settings)?.try_deserialize()
}

/// Like [`read`], for a table that has every setting.
pub(super) fn read_tree<C: DeserializeOwned>(tree: &serde_json::Value) -> Result<C, Rejected> {
    let mut settings = Vec::new();
    for (key, value) in tree.as_object().into_iter().flatten() {
        let origin = "the extensions".to_owned();
        settings.push(Setting { key: key.clone(), value: value.clone(), origin });
    }
    read(&settings)
}

fn merge(settings: &[Setting]) -> Result<Config, Rejected> {
    let mut builder = Config::builder();
    for setting in settings {
        builder = builder.add_source(setting.clone());
    }
    builder.build()
}

/// Returns the error message without the origin and key that the `config` crate adds.
fn innermost(error: &Rejected) -> String {
    match error {
        Rejected::At { error, .. } => innermost(error),
        error => {
            let message = error.to_string();
            let variant = message.split_once(" does not have variant constructor ");
            variant.map(|(_, value)| format!("unknown value `{value}`")).unwrap_or(message)
        }
    }
}

/// The last setting of each key wins, except that maps are merged entry by entry.
fn effective(settings: &[Setting]) -> Vec<Setting> {
    let mut last = BTreeMap::<&str, Setting>::new();
    for setting in settings {
        let mut merged = setting.clone();
        if let Some(earlier) = last.get(setting.key.as_str())
            && earlier.value.is_object()
        {
            merged.value = earlier.value.clone();
            json_patch::merge(&mut merged.value, &setting.value);
            if earlier.origin.ends_with(&setting.origin) {
                merged.origin.clone_from(&earlier.origin);
            } else if earlier.origin != DEFAULT_ORIGIN {
                merged.origin = format!("{}, {}", earlier.origin, setting.origin);
            }
        }
        last.insert(&setting.key, merged);
    }
    last.into_values().collect()
}

/// Makes each setting a source of its own for the `config` crate.
impl Source for Setting {
    fn clone_into_box(&self) -> Box<dyn Source + Send + Sync> {
        Box::new(self.clone())
    }

    fn collect(&self) -> Result<Map<String, Value>, Rejected> {
        let value = convert(&self.value, &self.origin);
        Ok(Map::from_iter([(self.key.clone(), value)]))
    }
}

fn convert(value: &serde_json::Value, origin: &String) -> Value {
    let kind = match value {
        serde_json::Value::Null => ValueKind::Nil,
        serde_json::Value::Bool(flag) => (*flag).into(),
        serde_json::Value::Number(number) => {
            let unsigned = number.as_u64().map(ValueKind::from);
            let signed = || number.as_i64().map(ValueKind::from);
            unsigned.or_else(signed).unwrap_or_else(|| number.as_f64().into())
        }
        serde_json::Value::String(text) => text.as_str().into(),
        serde_json::Value::Array(items) => {
            ValueKind::Array(items.iter().map(|item| convert(item, origin)).collect())
        }
        serde_json::Value::Object(table) => ValueKind::Table(
            table.iter().map(|(name, value)| (name.clone(), convert(value, origin))).collect(),
        ),
    };
    Value::new(Some(origin), kind)
}
