//! Finds the field of a JSON document at which decoding failed.
//!
//! `serde_path_to_error` does the same, but it compiles a second deserializer for every request type.
//! Those copies were 4% to 5% of the optimized code of each service. This module derives the path
//! from the position in the error instead, and its tests compare the two results.

use std::fmt;

use serde_json::Error;

/// Decodes a document as the type that failed, and returns the error.
pub(super) type Decoder = fn(&[u8]) -> Option<Error>;

/// The way from a document to one of its fields. It is displayed as in `items[1].count`.
#[derive(Debug)]
pub(super) struct FieldPath(Vec<Step>);

#[derive(Debug)]
pub(super) enum Step {
    Key(String),
    Index(usize),
}

impl FieldPath {
    pub(super) fn steps(&self) -> &[Step] {
        &self.0
    }
}

impl fmt::Display for FieldPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (depth, step) in self.0.iter().enumerate() {
            match step {
                Step::Key(name) if depth == 0 => f.write_str(name)?,
                Step::Key(name) => write!(f, ".{name}")?,
                Step::Index(index) => write!(f, "[{index}]")?,
            }
        }
        Ok(())
    }
}

/// An object or array that has been opened and not yet closed.
enum Container<'a> {
    /// `key` is the current member's name with its quotes. It is `None` between two members.
    Object {
        key: Option<&'a [u8]>,
    },
    Array {
        index: usize,
    },
}

impl Container<'_> {
    /// Returns the step to the current member or element.
    fn step(&self) -> Option<Step> {
        match *self {
            Self::Object { key } => serde_json::from_slice(key?).ok().map(Step::Key),
            Self::Array { index } => Some(Step::Index(index)),
        }
    }
}

/// Returns the path of the field that caused `error`.
///
/// Returns `None` if the error concerns the syntax or the document as a whole.
pub(super) fn error_path(json: &[u8], error: &Error, decode: Decoder) -> Option<FieldPath> {
    if !error.is_data() {
        return None;
    }
    let is_rejected = |text: &[u8]| decode(text).is_some_and(|error| error.is_data());
    let mut consumed = consumed_text(json, error)?.trim_ascii_end();
    // If a type rejects a value that has been parsed, serde_json reads the next delimiter before it
    // records the position. In that case, decoding also fails without the delimiter.
    if let [before @ .., b'}' | b']' | b','] = consumed
        && is_rejected(before)
    {
        consumed = before.trim_ascii_end();
    }
    // If the opening bracket alone causes the error, the array is at fault and not its first element.
    if let [before @ .., b'['] = consumed
        && is_rejected(consumed)
    {
        consumed = before;
    }
    let steps: Vec<Step> = open_containers(consumed).iter().filter_map(Container::step).collect();
    (!steps.is_empty()).then_some(FieldPath(steps))
}

/// Returns the text before the position of the error. The column counts bytes.
fn consumed_text<'a>(json: &'a [u8], error: &Error) -> Option<&'a [u8]> {
    let complete_lines = error.line().checked_sub(1)?;
    let lines = json.split_inclusive(|byte| *byte == b'\n');
    let line_start: usize = lines.take(complete_lines).map(<[u8]>::len).sum();
    json.get(..line_start + error.column())
}

/// Returns the containers that are open at the end of `text`, outermost first.
///
/// The text is the start of a valid document, since serde_json has accepted its syntax.
fn open_containers(text: &[u8]) -> Vec<Container<'_>> {
    let mut containers = Vec::new();
    let mut rest = text;
    while let Some(&first) = rest.first() {
        let token_length = if first == b'"' { string_length(rest) } else { 1 };
        let (token, after_token) = rest.split_at(token_length);
        rest = after_token;
        match (first, containers.last_mut()) {
            (b'{', _) => containers.push(Container::Object { key: None }),
            (b'[', _) => containers.push(Container::Array { index: 0 }),
            (b'}' | b']', _) => {
                containers.pop();
            }
            (b',', Some(Container::Object { key })) => *key = None,
            (b',', Some(Container::Array { index })) => *index += 1,
            (b'"', Some(Container::Object { key: key @ None })) => *key = Some(token),
            _ => {}
        }
    }
    containers
}

/// Returns the length of the string at the start of `text`, including both quotes.
fn string_length(text: &[u8]) -> usize {
    let mut position = 1;
    while let Some(byte) = text.get(position) {
        match byte {
            b'"' => return position + 1,
            b'\\' => position += 2,
            _ => position += 1,
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;
    use serde_json::{Value, json};

    use super::*;

    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "only the errors matter")]
    struct Order {
        customer: Name,
        items: Vec<Item>,
        labels: BTreeMap<String, Name>,
        sizes: Vec<Vec<u8>>,
        tags: Vec<Name>,
    }

    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "only the errors matter")]
    struct Item {
        count: u8,
        delivery: Delivery,
        name: Name,
        /// This type lets serde_json open an array or object before it rejects that.
        price: serde_json::Number,
    }

    #[derive(Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum Delivery {
        Mail,
    }

    /// A type that rejects a value only after it has been parsed.
    #[derive(Deserialize)]
    #[serde(try_from = "String")]
    struct Name;

    impl TryFrom<String> for Name {
        type Error = &'static str;

        fn try_from(text: String) -> Result<Self, Self::Error> {
            if text.is_empty() { Err("the name is empty") } else { Ok(Self) }
        }
    }

    fn path(json: &str) -> Option<String> {
        let decode: Decoder = |json| serde_json::from_slice::<Order>(json).err();
        let error = decode(json.as_bytes())?;
        error_path(json.as_bytes(), &error, decode).map(|path| path.to_string())
    }

    fn tracked_path(json: &str) -> Option<String> {
        let mut deserializer = serde_json::Deserializer::from_str(json);
        let error = serde_path_to_error::deserialize::<_, Order>(&mut deserializer).err()?;
        let names_field = error.inner().is_data() && error.path().iter().next().is_some();
        names_field.then(|| error.path().to_string())
    }

    /// Returns the JSON pointers of `value` and of every value within it.
    fn pointers(value: &Value, pointer: &str) -> Vec<String> {
        let mut all = vec![pointer.to_owned()];
        for (key, member) in value.as_object().into_iter().flatten() {
            all.extend(pointers(member, &format!("{pointer}/{key}")));
        }
        for (index, element) in value.as_array().into_iter().flatten().enumerate() {
            all.extend(pointers(element, &format!("{pointer}/{index}")));
        }
        all
    }

    #[test]
    fn path_of_each_replaced_value_matches_serde_path_to_error() {
        let item = json!({ "count": 1, "delivery": "mail", "name": "a \"],{\\", "price": 2 });
        let order = json!({
            "customer": "Zoë",
            "items": [item, item],
            "labels": { "größe": "l", "quote\"": "q" },
            "sizes": [[1, 2], [3]],
            "tags": ["a", "b"],
        });
        let replacements = json!([null, true, 300, -1.5, "", "x", [], [""], {}, { "extra": 1 }]);
        let mut paths_found = 0;
        for pointer in pointers(&order, "") {
            for replacement in replacements.as_array().unwrap() {
                let mut changed = order.clone();
                *changed.pointer_mut(&pointer).unwrap() = replacement.clone();
                // The next test covers an unknown variant, whose path is more precise here.
                if pointer.ends_with("/delivery") && replacement.is_object() {
                    continue;
                }
                let indented = format!("{changed:#}");
                for text in [changed.to_string(), indented.replace('\n', "\r\n"), indented] {
                    assert_eq!(path(&text), tracked_path(&text), "{text}");
                    paths_found += usize::from(path(&text).is_some());
                }
            }
        }
        assert!(paths_found > 400, "{paths_found}");
    }

    #[test]
    fn unknown_variant_and_duplicate_field_are_named_by_their_key() {
        let variant = path(r#"{"items":[{"delivery":{"drone":1}}]}"#);
        assert_eq!(variant.as_deref(), Some("items[0].delivery.drone"));
        assert_eq!(path(r#"{"tags":[],"tags":[]}"#).as_deref(), Some("tags"));
    }

    #[test]
    fn syntax_error_has_no_path() {
        assert_eq!(path(r#"{"items":[,]}"#), None);
        assert_eq!(path(r#"{"customer":"a"#), None);
    }
}
