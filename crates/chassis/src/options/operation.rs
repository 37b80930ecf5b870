//! The options that each operation declares in the service's OpenAPI document.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::headers;
use http::{HeaderName, Method};
use serde_json::{Map, Value};
use utoipa::openapi::OpenApi;

use super::spelling::is_misspelling;

/// The nesting depth to which schemas are followed. It ends the recursion of a cyclic schema.
const MAX_SCHEMA_DEPTH: usize = 6;

/// The checked operations of a service, by route pattern.
#[derive(Debug, Default)]
pub(crate) struct Operations(BTreeMap<String, Vec<Arc<Operation>>>);

#[derive(Debug)]
pub(super) struct Operation {
    pub(super) method: Method,
    /// The method and the path, for errors.
    pub(super) title: String,
    parameters: Vec<String>,
    path_parameters: Vec<String>,
    headers: Vec<HeaderName>,
    /// The scalar fields of the body. Empty unless the body is always a JSON document of the API.
    fields: Vec<Field>,
    /// The names of the fields of all forms of the body. For PUT and PATCH, this includes the fields of
    /// the service's other resources, which a client may take for settings of this one.
    settings: BTreeSet<String>,
    pub(super) reads_body: bool,
    /// The body is the client's data, not a JSON document of the API.
    has_raw_body: bool,
}

/// A top-level field of a JSON body, and the scalar types that it accepts.
#[derive(Clone, Debug)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) is_boolean: bool,
    pub(super) is_number: bool,
    pub(super) is_string: bool,
}

impl Operations {
    /// Reads the operations whose paths start with one of `prefixes`.
    pub(crate) fn new(openapi: &OpenApi, prefixes: &[&str]) -> Self {
        let document = serde_json::to_value(openapi).unwrap_or_default();
        let is_checked = |path: &str| prefixes.iter().any(|prefix| path.starts_with(prefix));
        let mut operations = Vec::new();
        for (path, item) in entries(&document["paths"]).filter(|(path, _)| is_checked(path)) {
            for (method, spec) in entries(item) {
                let Ok(method) = method.to_uppercase().parse() else { continue };
                operations.push((path, Operation::new(&document, method, path, spec)));
            }
        }
        let mut all_settings = BTreeSet::new();
        for (_, operation) in operations.iter().filter(|(_, operation)| operation.configures()) {
            all_settings.extend(operation.settings.iter().cloned());
        }
        let mut routes = BTreeMap::<String, Vec<Arc<Operation>>>::new();
        for (path, mut operation) in operations {
            if operation.configures() {
                operation.settings.clone_from(&all_settings);
            }
            let operation = Arc::new(operation);
            for pattern in patterns(path) {
                routes.entry(pattern).or_default().push(Arc::clone(&operation));
            }
        }
        Self(routes)
    }

    pub(super) fn find(&self, pattern: &str, method: &Method) -> Option<&Arc<Operation>> {
        let method = if method == Method::HEAD { &Method::GET } else { method };
        let find = |pattern: &str| {
            self.0.get(pattern)?.iter().find(|operation| operation.method == method)
        };
        // `/v1/kv/` is a synonym of `/v1/kv`, as far as that has the method.
        pattern.strip_suffix('/').and_then(find).or_else(|| find(pattern))
    }
}

/// Returns the route patterns that a path of the OpenAPI document may stand for.
fn patterns(path: &str) -> Vec<String> {
    let mut patterns = vec![path.to_owned()];
    // OpenAPI has no wildcards, so a last parameter may also be one. A service may route the empty
    // wildcard to the same handlers.
    if let Some((start, last)) = path.rsplit_once("/{")
        && last.ends_with('}')
    {
        patterns.push(format!("{start}/{{*{last}"));
        patterns.push(format!("{start}/"));
    }
    patterns
}

impl Operation {
    fn new(document: &Value, method: Method, path: &str, spec: &Value) -> Self {
        let declared = |location: &'static str| {
            let all = spec["parameters"].as_array().into_iter().flatten();
            all.filter(move |it| it["in"] == location).filter_map(|it| it["name"].as_str())
        };
        let content = &spec["requestBody"]["content"];
        let is_json = |media: &str| media == "application/json" || media.ends_with("patch+json");
        let mut fields = Vec::new();
        let mut settings = BTreeSet::new();
        let has_raw_body = entries(content).any(|(media, _)| !is_json(media));
        let schemas = entries(content).map(|(_, media)| &media["schema"]);
        for schema in schemas.flat_map(|schema| variants(document, schema, 0)) {
            for (name, property) in entries(&schema["properties"]) {
                settings.insert(name.clone());
                if !has_raw_body && let Some(field) = Field::new(document, name, property) {
                    fields.push(field);
                }
            }
        }
        Self {
            title: format!("{method} {path}"),
            method,
            parameters: declared("query").map(str::to_owned).collect(),
            path_parameters: declared("path").map(str::to_owned).collect(),
            headers: declared("header").filter_map(|name| name.parse().ok()).collect(),
            fields,
            settings,
            reads_body: !spec["requestBody"].is_null() || spec["x-reads-body"] == true,
            has_raw_body,
        }
    }

    pub(super) fn has_parameter(&self, name: &str) -> bool {
        self.parameters.iter().any(|declared| declared == name)
    }

    pub(super) fn has_path_parameter(&self, name: &str) -> bool {
        self.path_parameters.iter().any(|declared| declared == name)
    }

    /// Returns true if `name` is a misspelling of a declared query parameter.
    pub(super) fn has_parameter_like(&self, name: &str) -> bool {
        self.parameters.iter().any(|declared| is_misspelling(name, declared))
    }

    pub(super) fn declares_header(&self, name: &str) -> bool {
        self.headers.iter().any(|declared| declared == name)
    }

    pub(super) fn has_setting(&self, name: &str) -> bool {
        self.settings.contains(name)
    }

    pub(super) fn field(&self, name: &str) -> Option<&Field> {
        self.fields.iter().find(|field| field.name == name)
    }

    /// Returns the declared header that the query parameter `name` stands for.
    pub(super) fn header_for(&self, name: &str) -> Option<&HeaderName> {
        let parameter = |header: &str| header.trim_start_matches("x-").replace('-', "_");
        self.headers.iter().find(|header| parameter(header.as_str()) == name)
    }

    /// Returns true if the body has the settings of a resource.
    fn configures(&self) -> bool {
        matches!(self.method, Method::PUT | Method::PATCH)
            && !self.has_raw_body
            && !self.settings.is_empty()
    }

    /// Returns true if the operation adds its body to a topic, a queue or a stream.
    pub(super) fn appends_body(&self) -> bool {
        self.method == Method::POST && self.has_raw_body
    }

    /// Returns true if the operation appends a message, and has an idempotency key instead of a
    /// deduplication id.
    pub(super) fn deduplicates_only_by_key(&self) -> bool {
        self.appends_body()
            && self.declares_header(headers::IDEMPOTENCY_KEY)
            && !self.declares_header(headers::DEDUP_ID)
    }

    /// Describes the supported options, for errors.
    pub(super) fn options(&self) -> String {
        let names = self.parameters.iter().chain(self.fields.iter().map(|field| &field.name));
        let mut names: Vec<_> = names.map(String::as_str).collect();
        names.extend(self.headers.iter().map(HeaderName::as_str));
        names.sort_unstable();
        names.dedup();
        match names.is_empty() {
            true => "it has no options".to_owned(),
            false => format!("its options are {}", names.join(", ")),
        }
    }
}

impl Field {
    /// Returns `None` if the field accepts no scalar.
    fn new(document: &Value, name: &str, schema: &Value) -> Option<Self> {
        let variants = variants(document, schema, 0);
        let accepts = |kind: &str| {
            variants.iter().any(|variant| match &variant["type"] {
                Value::Array(kinds) => kinds.iter().any(|it| it == kind),
                single => single == kind,
            })
        };
        let (is_boolean, is_string) = (accepts("boolean"), accepts("string"));
        let is_number = accepts("integer") || accepts("number");
        (is_boolean || is_number || is_string).then(|| Self {
            name: name.to_owned(),
            is_boolean,
            is_number,
            is_string,
        })
    }
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flat_map(Map::iter)
}

/// Returns a schema, and those that it refers to or is composed of.
fn variants<'a>(document: &'a Value, schema: &'a Value, depth: usize) -> Vec<&'a Value> {
    let mut all = vec![schema];
    if depth < MAX_SCHEMA_DEPTH {
        let target = schema["$ref"].as_str().and_then(|it| document.pointer(it.strip_prefix('#')?));
        let parts = ["allOf", "anyOf", "oneOf"].map(|key| schema[key].as_array());
        for part in target.into_iter().chain(parts.into_iter().flatten().flatten()) {
            all.extend(variants(document, part, depth + 1));
        }
    }
    all
}
