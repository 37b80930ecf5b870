//! The options that each operation declares in the service's OpenAPI document.

use std::collections::BTreeMap;

use api::headers;
use http::{HeaderName, Method};
use serde_json::{Map, Value};
use utoipa::openapi::OpenApi;

/// The nesting depth to which schemas are followed. It ends the recursion of a cyclic schema.
const MAX_SCHEMA_DEPTH: usize = 6;

/// The checked operations of a service, by route pattern.
#[derive(Debug, Default)]
pub(crate) struct Operations(BTreeMap<String, Vec<Operation>>);

#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub(super) method: Method,
    /// The method and the path, for errors.
    pub(super) title: String,
    parameters: Vec<String>,
    pub(super) headers: Vec<HeaderName>,
    /// The scalar fields of the body. Empty unless the body is always a JSON document of the API.
    fields: Vec<Field>,
    pub(super) reads_body: bool,
    pub(super) is_event_stream: bool,
    pub(super) service_has_sessions: bool,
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
        let mut routes = BTreeMap::<String, Vec<Operation>>::new();
        let is_checked = |path: &str| prefixes.iter().any(|prefix| path.starts_with(prefix));
        for (path, item) in entries(&document["paths"]).filter(|(path, _)| is_checked(path)) {
            for (method, spec) in entries(item) {
                let Ok(method) = method.to_uppercase().parse() else { continue };
                let operation = Operation::new(&document, method, path, spec);
                // OpenAPI has no wildcards, so a last parameter may also be one. A service may
                // route the empty wildcard to the same handlers.
                if let Some((start, last)) = path.rsplit_once("/{")
                    && last.ends_with('}')
                {
                    for pattern in [format!("{start}/{{*{last}"), format!("{start}/")] {
                        routes.entry(pattern).or_default().push(operation.clone());
                    }
                }
                routes.entry(path.clone()).or_default().push(operation);
            }
        }
        let reads_session = |it: &Operation| it.headers.iter().any(|name| name == headers::SESSION);
        let has_sessions = routes.values().flatten().any(reads_session);
        routes.values_mut().flatten().for_each(|it| it.service_has_sessions = has_sessions);
        Self(routes)
    }

    pub(super) fn find(&self, pattern: &str, method: &Method) -> Option<&Operation> {
        let method = if method == Method::HEAD { &Method::GET } else { method };
        let find = |pattern: &str| self.0.get(pattern)?.iter().find(|it| it.method == method);
        // `/v1/kv/` is a synonym of `/v1/kv`, as far as that has the method.
        pattern.strip_suffix('/').and_then(find).or_else(|| find(pattern))
    }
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
        if entries(content).all(|(media, _)| is_json(media)) {
            let schemas = entries(content).map(|(_, it)| &it["schema"]);
            for schema in schemas.flat_map(|schema| variants(document, schema, 0)) {
                let properties = entries(&schema["properties"]);
                fields.extend(properties.filter_map(|(name, it)| Field::new(document, name, it)));
            }
        }
        Self {
            title: format!("{method} {path}"),
            method,
            parameters: declared("query").map(str::to_owned).collect(),
            headers: declared("header").filter_map(|name| name.parse().ok()).collect(),
            fields,
            reads_body: !spec["requestBody"].is_null() || spec["x-reads-body"] == true,
            is_event_stream: !spec["responses"]["200"]["content"][headers::EVENT_STREAM].is_null(),
            service_has_sessions: false,
        }
    }

    pub(super) fn has_parameter(&self, name: &str) -> bool {
        self.parameters.iter().any(|declared| declared == name)
    }

    pub(super) fn field(&self, name: &str) -> Option<&Field> {
        self.fields.iter().find(|field| field.name == name)
    }

    /// Returns the declared header that the query parameter `name` stands for.
    pub(super) fn header_for(&self, name: &str) -> Option<&HeaderName> {
        let parameter = |header: &str| header.trim_start_matches("x-").replace('-', "_");
        self.headers.iter().find(|header| parameter(header.as_str()) == name)
    }

    /// Returns true if the body is a broker message, whose attributes are headers.
    pub(super) fn takes_message(&self) -> bool {
        self.headers.iter().any(|name| name == headers::KEY || name == headers::CORRELATION_ID)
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
