//! Reads etcd's YAML or JSON configuration file as the flags that it stands for.

use std::collections::BTreeMap;

use yaml_rust2::{Yaml, YamlLoader};

/// The keys of the TLS tables whose flags have other names, with the client's and the peer's flag.
const TLS_KEYS: [(&str, &str, &str); 4] = [
    ("allowed-cn", "client-cert-allowed-cn", "peer-cert-allowed-cn"),
    ("allowed-hostname", "client-cert-allowed-hostname", "peer-cert-allowed-hostname"),
    ("crl-file", "client-crl-file", "peer-crl-file"),
    (
        "skip-client-san-verification",
        "peer-skip-client-san-verification",
        "peer-skip-client-san-verification",
    ),
];

/// The durations, which the file gives in nanoseconds.
const DURATIONS: [&str; 2] =
    ["watch-progress-notify-interval", "experimental-watch-progress-notify-interval"];

/// Returns the flags in the file. An unknown key causes a warning, and in a TLS table an error.
pub(super) fn read(
    path: &str,
    is_flag: fn(&str) -> bool,
    warnings: &mut Vec<String>,
) -> Result<BTreeMap<String, String>, String> {
    let text = chassis::config::read_text(path)
        .map_err(|error| format!("cannot read the file: {error}"))?;
    let documents =
        YamlLoader::load_from_str(&text).map_err(|error| format!("invalid YAML: {error}"))?;
    // The file selects etcd's defaults even if it is empty.
    let mut flags = BTreeMap::from([("name".to_owned(), "default".to_owned())]);
    for (key, value) in documents.iter().map(entries).collect::<Result<Vec<_>, _>>()?.concat() {
        let is_table = matches!(value, Yaml::Hash(_));
        let nested = if is_table { entries(value)? } else { vec![("", value)] };
        for (inner, value) in nested {
            let name = if is_table { format!("{key}.{inner}") } else { key.to_owned() };
            let flag = if is_table { nested_flag(key, inner) } else { name.clone() };
            match text_of(value).ok_or_else(|| format!("`{name}` must be a value or a list"))? {
                text if text.is_empty() => {}
                text if DURATIONS.contains(&key) && value.as_i64().is_some() => {
                    flags.insert(flag, text + "ns");
                }
                text if is_flag(&flag) => {
                    flags.insert(flag, text);
                }
                _ if key.ends_with("-transport-security") => {
                    return Err(format!("`{name}` is not supported"));
                }
                _ => warnings.push(format!("--config-file: ignoring the unknown key `{name}`")),
            }
        }
    }
    Ok(flags)
}

fn entries(table: &Yaml) -> Result<Vec<(&str, &Yaml)>, String> {
    let entries = match table {
        Yaml::Null | Yaml::BadValue => Some(Vec::new()),
        Yaml::Hash(table) => {
            table.iter().map(|(key, value)| Some((key.as_str()?, value))).collect()
        }
        _ => None,
    };
    entries.ok_or_else(|| "expected lines of the form `name: value`".to_owned())
}

fn nested_flag(table: &str, key: &str) -> String {
    let renamed = TLS_KEYS.iter().find(|(name, ..)| *name == key);
    match table {
        "client-transport-security" => renamed.map_or(key, |(_, client, _)| client).to_owned(),
        "peer-transport-security" => {
            renamed.map_or_else(|| format!("peer-{key}"), |(.., peer)| (*peer).to_owned())
        }
        "discovery-config" => format!("discovery-{}", key.trim_start_matches("discovery-")),
        "socket-options" => format!("socket-{key}"),
        _ => format!("{table}.{key}"),
    }
}

/// Returns the value as a flag has it, or `None` for a table.
fn text_of(value: &Yaml) -> Option<String> {
    Some(match value {
        Yaml::Null => String::new(),
        Yaml::String(text) | Yaml::Real(text) => text.trim().to_owned(),
        Yaml::Integer(number) => number.to_string(),
        Yaml::Boolean(is_on) => is_on.to_string(),
        Yaml::Array(items) => items.iter().map(text_of).collect::<Option<Vec<_>>>()?.join(","),
        Yaml::Hash(_) | Yaml::Alias(_) | Yaml::BadValue => return None,
    })
}
