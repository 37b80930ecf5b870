//! Parses the TOML file, keeping the line number of every key.

use std::ops::Range;
use std::path::Path;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::keys::{KeyLookup, Keys};
use super::{ConfigError, Setting};
use crate::extract::toml_to_json;
use crate::text_file::read_text;

/// Reads a file into settings, one for each leaf key.
pub(super) fn read(path: &Path, keys: &Keys) -> Result<Vec<Setting>, ConfigError> {
    let text = read_text(path)
        .map_err(|source| ConfigError::Unreadable { path: path.to_owned(), source })?;
    parse(&text, &path.display().to_string(), keys)
}

pub(super) fn parse(text: &str, name: &str, keys: &Keys) -> Result<Vec<Setting>, ConfigError> {
    let table = DeTable::parse(text).map_err(|error| ConfigError::Malformed {
        origin: origin(name, text, error.span().unwrap_or_default()),
        message: describe(&error, text),
    })?;
    let mut reader = Reader { text, name, keys, settings: Vec::new() };
    reader.table("", table.get_ref())?;
    Ok(reader.settings)
}

/// Adds the name of a duplicate key. Other errors quote nothing, because a value may be a secret.
fn describe(error: &toml::de::Error, text: &str) -> String {
    match (error.message(), error.span().and_then(|span| text.get(span))) {
        ("duplicate key", Some(key)) => {
            format!("duplicate key `{key}`; an earlier line defines it too, so merge the two")
        }
        (message, _) => message.to_owned(),
    }
}

struct Reader<'a> {
    text: &'a str,
    name: &'a str,
    keys: &'a Keys,
    settings: Vec<Setting>,
}

impl Reader<'_> {
    fn table(&mut self, prefix: &str, table: &DeTable<'_>) -> Result<(), ConfigError> {
        for (name, value) in table {
            let key = match prefix {
                "" => name.get_ref().to_string(),
                prefix => format!("{prefix}.{}", name.get_ref()),
            };
            let origin = origin(self.name, self.text, name.span());
            self.entry(key, value, origin)?;
        }
        Ok(())
    }

    fn entry(
        &mut self,
        key: String,
        value: &Spanned<DeValue<'_>>,
        origin: String,
    ) -> Result<(), ConfigError> {
        match (self.keys.find(&key), value.get_ref()) {
            (KeyLookup::Table, DeValue::Table(table)) => self.table(&key, table),
            (KeyLookup::Table, _) => Err(ConfigError::NotATable { key, origin }),
            (KeyLookup::Unknown, _) => Err(ConfigError::unknown(key, origin, self.keys)),
            (KeyLookup::Leaf(kind), value) => {
                let value = toml_to_json(value);
                if !kind.fits(&value) {
                    let text = value.to_string();
                    let wanted = kind.description();
                    return Err(ConfigError::WrongKind { key, origin, wanted, text });
                }
                self.settings.push(Setting { key, value, origin });
                Ok(())
            }
        }
    }
}

/// Formats `file:line`. Lines start at 1.
fn origin(name: &str, text: &str, span: Range<usize>) -> String {
    let before = text.get(..span.start).unwrap_or(text);
    format!("{name}:{}", before.matches('\n').count() + 1)
}
