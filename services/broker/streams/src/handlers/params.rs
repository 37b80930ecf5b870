//! The OpenAPI description of the path parameter.
#![expect(dead_code, reason = "utoipa reads only the declarations")]

use utoipa::IntoParams;

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct StreamParam {
    /// Stream path. It may contain slashes.
    #[param(example = "chat")]
    path: String,
}
