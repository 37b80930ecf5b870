//! Reads operations from an OpenAPI document in its JSON form.

use http::Method;
use serde_json::{Map, Value};

/// The nesting depth to which schemas are followed. It ends the recursion of a cyclic schema.
const MAX_SCHEMA_DEPTH: usize = 6;

/// One operation of a document.
pub(crate) struct Declaration<'a> {
    pub(crate) method: Method,
    /// The path as the service has declared it. Its last parameter may be a wildcard.
    pub(crate) route: &'a str,
    /// The operation object.
    pub(crate) spec: &'a Value,
    document: &'a Value,
}

/// Returns all operations of `document`.
pub(crate) fn declarations(document: &Value) -> Vec<Declaration<'_>> {
    let mut declarations = Vec::new();
    for (route, path_item) in entries(&document["paths"]) {
        for (method, spec) in entries(path_item) {
            if let Ok(method) = method.to_uppercase().parse() {
                declarations.push(Declaration { method, route, spec, document });
            }
        }
    }
    declarations
}

/// Returns the OpenAPI path of a route. OpenAPI has no notation for a wildcard such as `{*key}`.
pub(crate) fn documented_path(route: &str) -> String {
    route.replace("{*", "{")
}

impl<'a> Declaration<'a> {
    /// Returns the names of the parameters in `location`: `query`, `path` or `header`.
    pub(crate) fn parameters(&self, location: &str) -> Vec<&'a str> {
        let parameters = self.spec["parameters"].as_array().into_iter().flatten();
        parameters
            .filter(|parameter| parameter["in"] == location)
            .filter_map(|parameter| parameter["name"].as_str())
            .collect()
    }

    /// Returns the media types of the request body.
    pub(crate) fn media_types(&self) -> impl Iterator<Item = &'a String> + use<'a> {
        entries(&self.spec["requestBody"]["content"]).map(|(media_type, _)| media_type)
    }

    /// Returns the name and the schema of each top-level field, in all forms of the request body.
    pub(crate) fn body_fields(&self) -> Vec<(&'a String, &'a Value)> {
        let mut fields = Vec::new();
        for (_, content) in entries(&self.spec["requestBody"]["content"]) {
            for schema in self.variants(&content["schema"]) {
                fields.extend(entries(&schema["properties"]));
            }
        }
        fields
    }

    /// Returns a schema, and those that it refers to or is composed of.
    pub(crate) fn variants(&self, schema: &'a Value) -> Vec<&'a Value> {
        let mut variants = Vec::new();
        self.collect_variants(schema, 0, &mut variants);
        variants
    }

    fn collect_variants(&self, schema: &'a Value, depth: usize, variants: &mut Vec<&'a Value>) {
        variants.push(schema);
        if depth >= MAX_SCHEMA_DEPTH {
            return;
        }
        let pointer = schema["$ref"].as_str().and_then(|reference| reference.strip_prefix('#'));
        if let Some(target) = pointer.and_then(|pointer| self.document.pointer(pointer)) {
            self.collect_variants(target, depth + 1, variants);
        }
        for keyword in ["allOf", "anyOf", "oneOf"] {
            for part in schema[keyword].as_array().into_iter().flatten() {
                self.collect_variants(part, depth + 1, variants);
            }
        }
    }
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flat_map(Map::iter)
}
