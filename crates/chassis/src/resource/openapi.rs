//! Declares the options and the entity tag of resources in an OpenAPI document.

use utoipa::openapi::header::HeaderBuilder;
use utoipa::openapi::path::{Operation, ParameterBuilder, ParameterIn};
use utoipa::openapi::{Object, OpenApi, RefOr, Required, Response, Type};

/// The extension that marks the writes of a resource.
pub(crate) const EXTENSION: &str = "x-resource";

struct WriteOption {
    name: &'static str,
    location: ParameterIn,
    kind: Type,
    description: &'static str,
}

const DRY_RUN: WriteOption = WriteOption {
    name: "dry_run",
    location: ParameterIn::Query,
    kind: Type::Boolean,
    description: "Validates the request and returns its response, but changes nothing.",
};
const IF_MATCH: WriteOption = WriteOption {
    name: "If-Match",
    location: ParameterIn::Header,
    kind: Type::String,
    description: "Applies the request only if the settings still have this `ETag`.",
};
const IF_NONE_MATCH: WriteOption = WriteOption {
    name: "If-None-Match",
    location: ParameterIn::Header,
    kind: Type::String,
    description: "With `*`, applies the request only if the resource does not exist.",
};

/// Adds `dry_run`, the preconditions, the status 412 and the header `ETag` to the resources at `paths`.
///
/// # Panics
/// If a path lacks `GET`, `PUT`, `PATCH` or `DELETE`, which is a bug that any start of the service shows.
pub fn describe(document: &mut OpenApi, paths: &[&str]) {
    for path in paths {
        let item = document.paths.paths.get_mut(*path);
        let operations =
            item.map(|item| [&mut item.get, &mut item.put, &mut item.patch, &mut item.delete]);
        let Some([Some(get), Some(put), Some(patch), Some(delete)]) = operations else {
            panic!("the resource {path} needs GET, PUT, PATCH and DELETE");
        };
        add_options(put, vec![DRY_RUN, IF_MATCH, IF_NONE_MATCH]);
        add_options(patch, vec![DRY_RUN, IF_MATCH]);
        add_options(delete, vec![DRY_RUN, IF_MATCH]);
        for operation in [get, put, patch] {
            add_tag(operation);
        }
    }
}

fn add_options(operation: &mut Operation, options: Vec<WriteOption>) {
    for WriteOption { name, location, kind, description } in options {
        let parameter = ParameterBuilder::new()
            .name(name)
            .parameter_in(location)
            .required(Required::False)
            .description(Some(description))
            .schema(Some(Object::with_type(kind)));
        operation.parameters.get_or_insert_default().push(RefOr::T(parameter.build()));
    }
    let failed = Response::new("`precondition-failed`: nothing was changed.");
    operation.responses.responses.insert("412".to_owned(), RefOr::T(failed));
    operation.extensions.get_or_insert_default().insert(EXTENSION.to_owned(), true.into());
}

fn add_tag(operation: &mut Operation) {
    for (status, response) in &mut operation.responses.responses {
        if let RefOr::T(response) = response
            && status.starts_with('2')
        {
            let mut header = HeaderBuilder::new().build();
            header.schema = Some(Object::with_type(Type::String).into());
            header.description = Some("The tag of the settings, for `If-Match`.".to_owned());
            response.headers.insert("ETag".to_owned(), RefOr::T(header));
        }
    }
}
