//! Additions to the derived OpenAPI document, and the corrections that client generators need.

use serde_json::json;
use utoipa::Modify;
use utoipa::openapi::{OpenApi, RefOr, Schema};

/// Declares the preconditions and the dry runs of sites, routes and methods.
pub(super) struct Resources;

impl Modify for Resources {
    fn modify(&self, document: &mut OpenApi) {
        chassis::resource::describe(
            document,
            &[api::gateway::ROUTE, api::gateway::METHOD, api::gateway::SITE],
        );
    }
}

pub(super) struct ForGenerators;

impl Modify for ForGenerators {
    fn modify(&self, document: &mut OpenApi) {
        let Some(components) = &mut document.components else { return };
        let schemas = &mut components.schemas;
        // A view cannot refer to its spec, which allows no additional properties, so it gets a copy.
        for (view, spec) in [("RouteView", "RouteSpec"), ("MethodView", "MethodSpec")] {
            if let Some(RefOr::T(Schema::Object(spec))) = schemas.get(spec).cloned()
                && let Some(RefOr::T(schema)) = schemas.get_mut(view)
                && let Schema::AllOf(parts) = schema
                && let Some(RefOr::T(Schema::Object(mut own))) = parts.items.last().cloned()
            {
                own.properties.extend(spec.properties);
                own.description = parts.description.take();
                own.examples = parts.examples.clone();
                *schema = Schema::Object(own);
            }
        }
        // In Go, the constant for the value `client` would collide with the type `Client`.
        if let Some(RefOr::T(Schema::OneOf(keys))) = schemas.get_mut("RateKey")
            && let Some(RefOr::T(Schema::Object(client))) = keys.items.get_mut(1)
        {
            let names = [("x-enum-varnames", json!(["RateKeyClient"]))];
            client.extensions = Some(names.into_iter().collect());
        }
    }
}
