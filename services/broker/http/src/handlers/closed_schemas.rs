//! Corrects the schemas of types that flatten a struct with `deny_unknown_fields`.
//!
//! utoipa describes such a type as an `allOf`. The closed part of it then rejects the fields of the
//! other part, so the parts must become one object.

use utoipa::openapi::schema::{Components, Object};
use utoipa::openapi::{OpenApi, RefOr, Schema};

pub(super) fn merge_parts(document: &mut OpenApi) {
    let components = document.components.get_or_insert_default();
    for (view, settings) in
        [("ExchangeView", "ExchangeSettings"), ("BindingView", "BindingSettings")]
    {
        let mut object = take_merged(components, view, settings);
        // A later release may add fields to a response.
        object.additional_properties = None;
        components.schemas.insert(view.to_owned(), Schema::Object(object).into());
    }
    // Generated clients know the request by its released name.
    let request = take_merged(components, "QueueRequest", "QueueSpec");
    components.schemas.insert("QueueSpec".to_owned(), Schema::Object(request).into());
}

/// Removes the schema `outer`, and returns the schema `flattened` with the fields of both.
fn take_merged(components: &mut Components, outer: &str, flattened: &str) -> Object {
    let Some(RefOr::T(Schema::AllOf(parts))) = components.schemas.remove(outer) else {
        panic!("the schema {outer} is not an allOf");
    };
    let Some(RefOr::T(Schema::Object(mut merged))) = components.schemas.get(flattened).cloned()
    else {
        panic!("the schema {flattened} is not an object");
    };
    for part in parts.items {
        if let RefOr::T(Schema::Object(part)) = part {
            merged.properties.extend(part.properties);
            merged.required.extend(part.required);
        }
    }
    merged
}
