//! The target `files`.
//!
//! tower-http sends a file, with its media type, ranges and preconditions. This module selects the file,
//! because `ServeDir` follows any symbolic link and does not know the prefix that a route has removed.
//!
//! **Invariant:** only a regular file whose resolved path is below the resolved root is served.

mod version;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::gateway::latest::FilesSpec;
use api::problem::Code;
use chassis::problem::Problem;
use http::header::{ALLOW, CONTENT_TYPE, ETAG, LOCATION};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use percent_encoding::percent_decode_str;
use tower::ServiceExt as _;
use tower_http::services::ServeFile;

use self::version::FileVersion;
use super::built_in::is_read;
use super::errors::ProxyResult;
use super::prefix;
use crate::gateway::Gateway;
use crate::message::body::{BoxBody, boxed, full};
use crate::message::headers::{text, upgrade_of};
use crate::routing::table::Route;

/// The file that a path stands for.
enum Selection {
    File(PathBuf),
    /// The index file of the requested directory.
    Index(PathBuf),
}

/// Serves the file for `path`, which is the request's path after the route's rewrite.
pub(super) async fn serve(
    gateway: &Gateway,
    route: &Route,
    head: &Parts,
    path: &str,
) -> ProxyResult {
    if !is_read(&head.method) || upgrade_of(&head.headers).is_some() {
        let problem = Problem::new(Code::MethodNotAllowed, "files support only plain GET and HEAD");
        return Err(problem.with_header(ALLOW, "GET, HEAD"));
    }
    let files = route.spec().files.clone().ok_or_else(not_found)?;
    let access = Arc::clone(&gateway.shared.table.load().file_access);
    let name = route.name().to_owned();
    let path = path.to_owned();
    let lookup = runtime::spawn_blocking("select_file", move || {
        let Some(root) = access.resolve(&name, &files.root) else {
            let detail = "the route's files.root is missing or outside this gateway's file_roots";
            return Err(Problem::new(Code::Unavailable, detail));
        };
        let selection = select(&root, &files, &path).ok_or_else(not_found)?;
        let (Selection::File(file) | Selection::Index(file)) = &selection;
        let metadata = file.metadata().map_err(|_| not_found())?;
        Ok((selection, FileVersion::new(&metadata)))
    });
    let (selection, version) =
        lookup.await.map_err(|_| Problem::new(Code::Internal, "the file lookup failed"))??;
    let needs_slash = !head.uri.path().ends_with('/') && !route.spec().exact_path;
    let file = match selection {
        Selection::Index(_) if needs_slash => return directory_redirect(gateway, head),
        Selection::Index(file) | Selection::File(file) => file,
    };
    let mut response = send(&file, &version, head).await;
    response.headers_mut().insert(ETAG, text(&version.etag()));
    Ok(response)
}

async fn send(file: &Path, version: &FileVersion, head: &Parts) -> Response<BoxBody> {
    let mut request = Request::new(());
    *request.method_mut() = head.method.clone();
    *request.headers_mut() = head.headers.clone();
    if let Some(status) = version.evaluate(request.headers_mut()) {
        let mut response = Response::new(full(""));
        *response.status_mut() = status;
        return response;
    }
    let Ok(mut response) = ServeFile::new(file).oneshot(request).await;
    add_charset(response.headers_mut());
    response.map(boxed)
}

/// Declares text as UTF-8, which browsers do not assume.
fn add_charset(headers: &mut HeaderMap) {
    let Some(value) = headers.get_mut(CONTENT_TYPE) else { return };
    let media_type = value.to_str().unwrap_or_default();
    if media_type.starts_with("text/") {
        *value = text(&format!("{media_type}; charset=utf-8"));
    }
}

fn select(root: &Path, files: &FilesSpec, path: &str) -> Option<Selection> {
    let is_servable = |file: &Path| {
        file.canonicalize().is_ok_and(|resolved| resolved.starts_with(root) && resolved.is_file())
    };
    let requested = root.join(relative_path(path)?);
    if !path.ends_with('/') && is_servable(&requested) {
        return Some(Selection::File(requested));
    }
    let index = requested.join(files.index.as_deref().unwrap_or("index.html"));
    if is_servable(&index) {
        return Some(Selection::Index(index));
    }
    let fallback = root.join(files.fallback.as_deref()?.trim_start_matches('/'));
    is_servable(&fallback).then_some(Selection::File(fallback))
}

/// Decodes a path. Returns `None` if a segment is not a plain name, or is hidden, as `.git` is.
fn relative_path(path: &str) -> Option<PathBuf> {
    let mut relative = PathBuf::new();
    for segment in path.strip_prefix('/')?.split_terminator('/') {
        let name = percent_decode_str(segment).decode_utf8().ok()?;
        let is_hidden = name.starts_with('.') && name != ".well-known";
        if name.is_empty() || is_hidden || name.contains(['/', '\\', '\0']) {
            return None;
        }
        relative.push(&*name);
    }
    Some(relative)
}

/// Appends a slash to the client's URL, so that the relative links of an index file work.
fn directory_redirect(gateway: &Gateway, head: &Parts) -> ProxyResult {
    let mut location = format!("{}/", head.uri.path());
    if let Some(query) = head.uri.query() {
        location.extend(["?", query]);
    }
    let location = HeaderValue::try_from(location.into_bytes()).map_err(|_| not_found())?;
    let mut response = Response::new(full(""));
    *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
    response.headers_mut().insert(LOCATION, prefix::forwarded(gateway, head, &location));
    Ok(response)
}

fn not_found() -> Problem {
    Problem::new(Code::NotFound, "the file does not exist")
}
