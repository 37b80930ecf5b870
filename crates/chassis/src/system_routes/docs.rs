//! `/docs`: Swagger UI for the service's OpenAPI document, served from the binary.
//!
//! Every URL in the page is relative, so the page also works behind a gateway's path prefix.

use std::io::Read as _;

use api::problem::Code;
use axum::Extension;
use axum::extract::State;
use axum::response::{Html, IntoResponse, Response};
use flate2::read::GzDecoder;
use http::{HeaderMap, header};

use super::SystemRoutes;
use crate::extract::Path;
use crate::listen::routes::TrailingSlash;
use crate::problem::Problem;

/// Keeps the page from contacting any other host and from being framed. Swagger UI uses inline styles and
/// `data:` images.
const CONTENT_SECURITY_POLICY: &str = "default-src 'self'; img-src 'self' data: blob:; \
                                       style-src 'self' 'unsafe-inline'; frame-ancestors 'none'";

const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";

const PAGE: &str = include_str!("docs.html");
const INITIALIZER: &str = include_str!("docs.js");
const BUNDLE_GZIP: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/swagger-ui-bundle.js.gz"));
const STYLE_GZIP: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/swagger-ui.css.gz"));

pub(super) async fn page(
    State(state): State<SystemRoutes>,
    trailing_slash: Option<Extension<TrailingSlash>>,
) -> impl IntoResponse {
    let root = if trailing_slash.is_some() { ".." } else { "." };
    let page = PAGE.replace("{service}", state.service).replace("{root}", root);
    ([(header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY)], Html(page))
}

pub(super) async fn asset(
    Path(name): Path<String>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let (content_type, gzipped) = match name.as_str() {
        "swagger-ui-bundle.js" => (JAVASCRIPT, BUNDLE_GZIP),
        "swagger-ui.css" => (CSS, STYLE_GZIP),
        "init.js" => return Ok(([(header::CONTENT_TYPE, JAVASCRIPT)], INITIALIZER).into_response()),
        _ => return Err(Problem::new(Code::NotFound, "no such asset of the API reference")),
    };
    let common = [
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, "max-age=3600"),
        (header::VARY, "accept-encoding"),
    ];
    if accepts_gzip(&headers) {
        return Ok((common, [(header::CONTENT_ENCODING, "gzip")], gzipped).into_response());
    }
    // Takes milliseconds, which is too long for a worker thread.
    let inflating = runtime::spawn_blocking("docs_inflation", move || {
        let mut plain = Vec::new();
        GzDecoder::new(gzipped).read_to_end(&mut plain).map(|_| plain)
    });
    let inflated = inflating.await.map_err(|error| Problem::internal(&error))?;
    Ok((common, inflated.map_err(|error| Problem::internal(&error))?).into_response())
}

fn accepts_gzip(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::ACCEPT_ENCODING).iter();
    values.filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(',')).any(|item| {
        let (coding, weight) = item.split_once(';').unwrap_or((item, ""));
        let weight = weight.trim().strip_prefix("q=").and_then(|weight| weight.parse().ok());
        coding.trim().eq_ignore_ascii_case("gzip") && weight.unwrap_or(1.0_f32) > 0.0
    })
}
