//! The options that each operation declares in the service's OpenAPI document.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::headers;
use http::{HeaderName, Method};
use serde_json::Value;

use super::CredentialCheck;
use super::spelling::is_misspelling;
use crate::operations::document::{Declaration, declarations, documented_path};

/// The checked operations of a service, by route pattern.
#[derive(Debug, Default)]
pub(crate) struct Operations {
    routes: BTreeMap<String, Vec<Arc<Operation>>>,
    /// Set if the service authenticates its clients itself.
    pub(crate) credentials: Option<CredentialCheck>,
}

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
    /// The options of the service's operations that this one must not ignore.
    service_options: Arc<ServiceOptions>,
    pub(super) reads_body: bool,
    /// The operation writes the settings of a [resource](crate::resource), which have no version number.
    pub(super) is_resource: bool,
    /// The body is the client's data, not a JSON document of the API.
    has_raw_body: bool,
}

/// The options that matter to all operations of a service, because one of them declares them.
#[derive(Debug, Default)]
struct ServiceOptions {
    /// The names in the extension `x-selectors` of any operation.
    selectors: BTreeSet<String>,
    /// The query parameters of any write.
    write_parameters: BTreeSet<String>,
}

impl ServiceOptions {
    fn of(declarations: &[Declaration<'_>]) -> Self {
        let mut options = Self::default();
        for declaration in declarations {
            let selectors = declaration.spec["x-selectors"].as_array().into_iter().flatten();
            options.selectors.extend(selectors.filter_map(Value::as_str).map(str::to_owned));
            if !declaration.method.is_safe() {
                options.write_parameters.extend(owned(declaration.parameters("query")));
            }
        }
        options
    }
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
    pub(crate) fn new(document: &Value, prefixes: &[&str]) -> Self {
        let mut checked = declarations(document);
        checked.retain(|declaration| {
            prefixes.iter().any(|prefix| declaration.route.starts_with(prefix))
        });
        let service_options = Arc::new(ServiceOptions::of(&checked));
        let operations: Vec<Operation> = checked
            .iter()
            .map(|declaration| Operation::new(declaration, &service_options))
            .collect();

        let mut all_settings = BTreeSet::new();
        for operation in operations.iter().filter(|operation| operation.configures()) {
            all_settings.extend(operation.settings.iter().cloned());
        }
        let mut routes = BTreeMap::<String, Vec<Arc<Operation>>>::new();
        for (declaration, mut operation) in checked.iter().zip(operations) {
            if operation.configures() {
                operation.settings.clone_from(&all_settings);
            }
            let operation = Arc::new(operation);
            for pattern in patterns(&documented_path(declaration.route)) {
                routes.entry(pattern).or_default().push(Arc::clone(&operation));
            }
        }
        Self { routes, credentials: None }
    }

    pub(super) fn find(&self, pattern: &str, method: &Method) -> Option<&Arc<Operation>> {
        let method = if method == Method::HEAD { &Method::GET } else { method };
        let find = |pattern: &str| {
            self.routes.get(pattern)?.iter().find(|operation| operation.method == method)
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
    fn new(declaration: &Declaration<'_>, service_options: &Arc<ServiceOptions>) -> Self {
        let Declaration { method, route, spec, .. } = declaration;
        let is_json = |media: &str| media == "application/json" || media.ends_with("patch+json");
        let has_raw_body = declaration.media_types().any(|media| !is_json(media));
        let mut fields = Vec::new();
        let mut settings = BTreeSet::new();
        for (name, schema) in declaration.body_fields() {
            settings.insert(name.clone());
            if !has_raw_body && let Some(field) = Field::new(name, &declaration.variants(schema)) {
                fields.push(field);
            }
        }
        let headers = declaration.parameters("header");
        Self {
            title: format!("{method} {}", documented_path(route)),
            method: method.clone(),
            parameters: owned(declaration.parameters("query")),
            path_parameters: owned(declaration.parameters("path")),
            headers: headers.into_iter().filter_map(|name| name.parse().ok()).collect(),
            fields,
            settings,
            service_options: Arc::clone(service_options),
            reads_body: !spec["requestBody"].is_null() || spec["x-reads-body"] == true,
            is_resource: spec[crate::resource::EXTENSION] == true,
            has_raw_body,
        }
    }

    /// Returns true if an operation of the service selects its data by `name`.
    pub(super) fn service_selects_by(&self, name: &str) -> bool {
        self.service_options.selectors.contains(name)
    }

    /// Returns true if a write of the service has the query parameter `name`.
    pub(super) fn service_writes_with(&self, name: &str) -> bool {
        self.service_options.write_parameters.contains(name)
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
        if names.is_empty() {
            "it has no options".to_owned()
        } else {
            format!("its options are {}", names.join(", "))
        }
    }
}

impl Field {
    /// Returns `None` if none of the `variants` of the field's schema is a scalar.
    fn new(name: &str, variants: &[&Value]) -> Option<Self> {
        let accepts = |kind: &str| {
            variants.iter().any(|variant| match &variant["type"] {
                Value::Array(kinds) => kinds.iter().any(|accepted| accepted == kind),
                accepted => accepted == kind,
            })
        };
        let field = Self {
            name: name.to_owned(),
            is_boolean: accepts("boolean"),
            is_number: accepts("integer") || accepts("number"),
            is_string: accepts("string"),
        };
        let is_scalar = field.is_boolean || field.is_number || field.is_string;
        is_scalar.then_some(field)
    }
}

fn owned(names: Vec<&str>) -> Vec<String> {
    names.into_iter().map(str::to_owned).collect()
}
