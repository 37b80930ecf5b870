//! The effective settings, for `check-config`.

use std::fmt::Write as _;

use serde_json::Value;

use super::{Setting, secrets_dir};

/// The value of a key that contains one of these words is masked.
const SECRET_WORDS: [&str; 4] = ["secret", "token", "password", "private_key"];

/// Formats the settings as TOML with dotted keys, with origins as comments and secrets masked.
pub(crate) fn show(settings: &[Setting]) -> String {
    let lines: Vec<_> = settings.iter().map(|setting| (line(setting), &setting.origin)).collect();
    let width = lines.iter().map(|(line, _)| line.chars().count()).max().unwrap_or(0).min(64);
    let mut text = String::new();
    for (line, origin) in lines {
        let _ = writeln!(text, "{line:width$}  # {origin}");
    }
    text
}

fn line(Setting { key, value, .. }: &Setting) -> String {
    // The path of a secret's file is not secret.
    let is_path = key.ends_with("_file") || key == secrets_dir::KEY;
    let is_secret = SECRET_WORDS.iter().any(|word| key.contains(word)) && !is_path;
    match value {
        Value::Null => format!("# {key} is not set"),
        Value::String(text) if is_secret && !text.is_empty() => format!("{key} = \"***\""),
        Value::String(url) if key == "telemetry.otlp_endpoint" => {
            format!("{key} = {}", toml(&telemetry::redact_url(url).into()))
        }
        value => format!("{key} = {}", toml(value)),
    }
}

/// Formats a value as TOML, whose syntax differs from JSON only for tables.
fn toml(value: &Value) -> String {
    match value {
        Value::Object(table) => {
            let entries: Vec<_> =
                table.iter().map(|(name, value)| format!("{name:?} = {}", toml(value))).collect();
            format!("{{ {} }}", entries.join(", "))
        }
        Value::Array(items) => {
            let items: Vec<_> = items.iter().map(toml).collect();
            format!("[{}]", items.join(", "))
        }
        value => value.to_string(),
    }
}
