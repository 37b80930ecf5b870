//! Reads a file of definitions, in TOML or JSON, and records the line of every setting.

use std::collections::BTreeMap;
use std::fmt;

use api::plan::HIDDEN;
use serde::Deserialize;
use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;
use toml::Spanned;
use toml::de::{DeTable, DeValue, ValueDeserializer};

use super::{Definition, JSON_SETTINGS, Kind};

/// An error in the file. The message never quotes a whole line, which could hold a secret.
#[derive(Debug)]
pub(super) struct FileError {
    pub(super) line: usize,
    pub(super) message: String,
}

/// A value, and the line of its key.
pub(super) struct Node {
    pub(super) line: usize,
    content: Content,
}

enum Content {
    Table(BTreeMap<String, Node>),
    Array(Vec<Node>),
    Scalar(Value),
}

/// A parsed file.
pub(super) struct Document {
    pub(super) sections: BTreeMap<String, Node>,
    pub(super) is_json: bool,
}

impl Document {
    pub(super) fn parse(text: &str) -> Result<Self, FileError> {
        let line_ends = text.match_indices('\n').map(|(at, _)| at).collect();
        let source = Source { text, line_ends };
        let is_json = text.trim_start().starts_with('{');
        let content = if is_json { source.json()? } else { source.toml()? };
        Ok(Self { sections: Node { line: 1, content }.into_table("the file")?, is_json })
    }

    /// Returns the definitions, ordered by kind and name.
    pub(super) fn into_definitions(mut self) -> Result<Vec<Definition>, FileError> {
        let mut definitions = Vec::new();
        for kind in Kind::ALL {
            let Some(section) = self.sections.remove(kind.section) else { continue };
            for (name, node) in section.into_table(kind.section)? {
                add_definitions(kind, name, node, &mut definitions)?;
            }
        }
        let Some((name, node)) = self.sections.pop_first() else { return Ok(definitions) };
        let expected = Kind::ALL.map(|kind| kind.section).join(", ");
        let message = format!("unknown section `{name}`; expected one of {expected}");
        Err(FileError { line: node.line, message })
    }
}

#[cfg(test)]
pub(super) fn parse(text: &str) -> Result<Vec<Definition>, FileError> {
    Document::parse(text)?.into_definitions()
}

/// Adds the resource under one key of a section, or the subscriptions or bindings under that key.
fn add_definitions(
    kind: &'static Kind,
    name: String,
    node: Node,
    definitions: &mut Vec<Definition>,
) -> Result<(), FileError> {
    let label = join(kind.section, &name);
    if *kind == Kind::SUBSCRIPTION {
        for (subscription, node) in node.into_table(&label)? {
            definitions.push(definition(kind, format!("{name}/{subscription}"), node)?);
        }
    } else if *kind == Kind::BINDING {
        for node in node.into_array(&label)? {
            definitions.push(definition(kind, name.clone(), node)?);
        }
    } else {
        definitions.push(definition(kind, name, node)?);
    }
    Ok(())
}

fn definition(kind: &'static Kind, name: String, node: Node) -> Result<Definition, FileError> {
    let line = node.line;
    let mut lines = BTreeMap::new();
    let label = format!("{} {name}", kind.name);
    let table = Content::Table(node.into_table(&label)?);
    let mut settings = table.into_value("", &mut lines);
    let invalid = |path: &str, cause: &dyn fmt::Display| FileError {
        line: lines.get(path).copied().unwrap_or(line),
        message: format!("{label}: {path}: {cause}"),
    };
    for setting in JSON_SETTINGS {
        if let Some(text) = settings[setting].as_str() {
            let json = serde_json::from_str(text);
            settings[setting] = json.map_err(|error| invalid(setting, &error))?;
        }
    }
    let mut values = super::diff::flatten(&settings);
    values.retain(|path, _| !super::diff::is_password_hash(path));
    if let Some((path, _)) = values.iter().find(|(_, value)| **value == HIDDEN) {
        return Err(invalid(path, &"this is the placeholder of a secret; give the real value"));
    }
    Ok(Definition { kind, name, settings, line, lines })
}

impl Node {
    fn into_table(self, label: &str) -> Result<BTreeMap<String, Self>, FileError> {
        let Content::Table(table) = self.content else {
            let message = format!(
                "{label} must be a table, as in [queues.NAME], [subscriptions.TOPIC.NAME] or \
                 [[bindings.EXCHANGE]]"
            );
            return Err(FileError { line: self.line, message });
        };
        Ok(table)
    }

    pub(super) const fn is_array(&self) -> bool {
        matches!(self.content, Content::Array(_))
    }

    /// Returns the elements of an array. `null` has none.
    pub(super) fn into_array(self, label: &str) -> Result<Vec<Self>, FileError> {
        match self.content {
            Content::Array(elements) => Ok(elements),
            Content::Scalar(Value::Null) => Ok(Vec::new()),
            _ => {
                let message = format!("{label} must be an array; in TOML, write [[{label}]]");
                Err(FileError { line: self.line, message })
            }
        }
    }

    pub(super) fn into_json(self) -> Value {
        self.content.into_value("", &mut BTreeMap::new())
    }
}

impl Content {
    /// Converts to JSON, and adds the line of each key below `path` to `lines`.
    fn into_value(self, path: &str, lines: &mut BTreeMap<String, usize>) -> Value {
        match self {
            Self::Scalar(value) => value,
            Self::Array(items) => {
                items.into_iter().map(|element| element.content.into_value(path, lines)).collect()
            }
            Self::Table(table) => {
                let entries = table.into_iter().map(|(key, node)| {
                    let path = join(path, &key);
                    let value = node.content.into_value(&path, lines);
                    lines.entry(path).or_insert(node.line);
                    (key, value)
                });
                Value::Object(entries.collect())
            }
        }
    }
}

/// Appends a key to a dotted path.
pub(super) fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

struct Source<'a> {
    text: &'a str,
    /// The offset of each line feed.
    line_ends: Vec<usize>,
}

impl Source<'_> {
    fn line(&self, offset: usize) -> usize {
        self.line_ends.partition_point(|end| *end < offset) + 1
    }

    fn toml(&self) -> Result<Content, FileError> {
        let table = DeTable::parse(self.text).map_err(|error| self.toml_error(&error))?;
        self.toml_content(Spanned::new(table.span(), DeValue::Table(table.into_inner())))
    }

    fn toml_content(&self, value: Spanned<DeValue<'_>>) -> Result<Content, FileError> {
        let span = value.span();
        Ok(match value.into_inner() {
            DeValue::Table(table) => {
                let entries = table.into_iter().map(|(key, value)| {
                    let line = self.line(key.span().start);
                    let content = self.toml_content(value)?;
                    Ok((key.into_inner().into_owned(), Node { line, content }))
                });
                Content::Table(entries.collect::<Result<_, FileError>>()?)
            }
            DeValue::Array(items) => {
                let items = items.into_iter().map(|item| {
                    let line = self.line(item.span().start);
                    self.toml_content(item).map(|content| Node { line, content })
                });
                Content::Array(items.collect::<Result<_, _>>()?)
            }
            DeValue::Datetime(time) => Content::Scalar(time.to_string().into()),
            scalar => {
                let scalar = ValueDeserializer::from(Spanned::new(span.clone(), scalar));
                match Value::deserialize(scalar) {
                    // JSON turns `inf` and `nan` into `null`, which would select the default.
                    Ok(Value::Null) | Err(_) => {
                        return Err(self.error_in_table(span.start, "the number is out of range"));
                    }
                    Ok(value) => Content::Scalar(value),
                }
            }
        })
    }

    fn toml_error(&self, error: &toml::de::Error) -> FileError {
        let span = error.span().unwrap_or_default();
        let message = match (error.message(), self.text.get(span.clone())) {
            ("duplicate key", Some(key)) => format!("`{key}` is defined twice"),
            (message, _) => format!("invalid TOML: {message}"),
        };
        self.error_in_table(span.start, &message)
    }

    /// Builds an error that names the nearest TOML table header at or before `offset`.
    fn error_in_table(&self, offset: usize, message: &str) -> FileError {
        let line = self.line(offset);
        let headers = self.text.lines().take(line).filter_map(|line| {
            let header = line.trim_start().strip_prefix('[')?.trim_start_matches('[');
            let header = header.split_once(']')?.0;
            Kind::ALL.iter().any(|kind| header.starts_with(kind.section)).then_some(header)
        });
        let table = headers.last().map(|header| format!("{header}: ")).unwrap_or_default();
        FileError { line, message: format!("{table}{message}") }
    }

    fn json(&self) -> Result<Content, FileError> {
        // Parsing a `Value` first also limits the depth of the recursion.
        serde_json::from_str::<Value>(self.text).map_err(json_error)?;
        self.json_content(self.text.trim_start(), "")
    }

    /// Returns the line on which a value of the text starts.
    fn json_line(&self, value: &RawValue) -> usize {
        self.line(value.get().as_ptr().addr() - self.text.as_ptr().addr())
    }

    /// Converts `json`, which is a slice of the text.
    fn json_content(&self, json: &str, path: &str) -> Result<Content, FileError> {
        if json.starts_with('[') {
            let items: Vec<&RawValue> = serde_json::from_str(json).map_err(json_error)?;
            let items = items.into_iter().map(|item| {
                let line = self.json_line(item);
                self.json_content(item.get(), path).map(|content| Node { line, content })
            });
            return items.collect::<Result<_, _>>().map(Content::Array);
        }
        if !json.starts_with('{') {
            return serde_json::from_str(json).map(Content::Scalar).map_err(json_error);
        }
        let members = serde_json::Deserializer::from_str(json).deserialize_map(MemberVisitor);
        let mut table = BTreeMap::new();
        for (key, value) in members.map_err(json_error)? {
            let line = self.json_line(value);
            let path = join(path, &key);
            let content = self.json_content(value.get(), &path)?;
            if table.insert(key, Node { line, content }).is_some() {
                return Err(FileError { line, message: format!("`{path}` is defined twice") });
            }
        }
        Ok(Content::Table(table))
    }
}

fn json_error(error: serde_json::Error) -> FileError {
    FileError { line: error.line(), message: format!("invalid JSON: {error}") }
}

/// Lists the members of a JSON object, including duplicates, which a map would drop.
struct MemberVisitor;

impl<'de> Visitor<'de> for MemberVisitor {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn toml_and_json_give_same_settings_with_their_lines() {
        let toml =
            "[subscriptions.\"a.b\".s]\r\nstart = 2026-01-01T00:00:00Z\r\nretry.max_ms = 1_0";
        let json = r#"{"subscriptions": {"a.b": {"s": {
            "start": "2026-01-01T00:00:00Z",
            "retry": {"max_ms": 10}}}}}"#;
        for text in [toml, json] {
            let [found] = &parse(text).unwrap()[..] else { panic!("{text}") };
            assert_eq!(found.to_string(), "subscription a.b/s");
            let expected = json!({ "start": "2026-01-01T00:00:00Z", "retry": { "max_ms": 10 } });
            assert_eq!(found.settings, expected);
            assert_eq!(found.line_of("retry.max_ms must be at most 5"), 3);
            assert_eq!(found.line_of("missing field `url`, expected `start`"), 1);
        }
    }

    #[test]
    fn each_binding_of_an_exchange_is_one_definition_with_its_line() {
        let text = "[[bindings.x]]\ndestination = 'q'\n[[bindings.x]]\ndestination = 't'\n\
                    destination_type = 'topic'\narguments = '{\"a\": null}'";
        let [first, second] = &parse(text).unwrap()[..] else { panic!("expected 2 bindings") };
        assert_eq!((first.to_string().as_str(), first.line), ("binding x -> queue q", 1));
        assert_eq!((second.to_string().as_str(), second.line), ("binding x -> topic t", 3));
        assert_eq!(second.settings["arguments"], json!({ "a": null }));
    }

    #[test]
    fn invalid_file_is_rejected_with_line_and_resource() {
        for (text, line, message) in [
            ("[queues.a]\n[queues.a]", 2, "queues.a: `a` is defined twice"),
            ("{\"queues\": {\"a\": {},\n\"a\": {}}}", 2, "`queues.a` is defined twice"),
            ("[queues.a]\nfifo = yes", 2, "queues.a: invalid TOML"),
            ("{\"queues\":\n{,}}", 2, "invalid JSON"),
            ("[queues.a]\nmessage_ttl_seconds = inf", 2, "queues.a: the number is out of range"),
            ("\n[queue.a]", 2, "unknown section `queue`"),
            ("[[queues]]\nname = 'a'", 1, "queues must be a table"),
            ("[subscriptions.s]\ntopic = 't'", 2, "subscription s/topic must be a table"),
            ("[bindings.x]\ndestination = 'q'", 1, "bindings.x must be an array"),
            ("[routes.r]\nmatch.headers.key = '(hidden)'", 2, "route r: match.headers.key: this"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.line == line && error.message.starts_with(message), "{text}: {error:?}");
        }
    }
}
