//! Validation of the targets `respond` and `files`.

use std::path::Path;

use api::gateway::latest::{FilesSpec, RespondSpec, RouteSpec};
use api::gateway::{HeaderChanges, RoutePolicy};

use super::application_settings::require;
use super::validation::{InvalidRoute, check_header_changes, has_effect};

const MAX_BODY_BYTES: usize = 64 * 1024;

pub(super) fn check(spec: &RouteSpec) -> Result<(), InvalidRoute> {
    if let Some(respond) = &spec.respond {
        check_respond(respond)?;
    }
    if let Some(files) = &spec.files {
        check_files(files, spec)?;
    }
    if spec.has_upstream() || spec.redirect.is_some() {
        return Ok(());
    }
    let rewrite = spec.rewrite.clone().unwrap_or_default();
    for (field, is_set) in [
        ("sticky", spec.sticky.is_some()),
        ("failure_statuses", spec.failure_statuses.is_some()),
        ("rewrite.host", rewrite.host.is_some()),
        ("rewrite.request_headers", !rewrite.request_headers.is_empty()),
        ("rewrite.path_prefix", spec.respond.is_some() && rewrite.path_prefix.is_some()),
        ("strip_prefix", spec.respond.is_some() && spec.strip_prefix),
    ] {
        require(!is_set, field, "be omitted, because the route has no upstream")?;
    }
    let other_policies =
        RoutePolicy { rate_limit: None, max_in_flight: None, ..spec.policy.clone() };
    require(
        other_policies == RoutePolicy::default(),
        "policy",
        "have only `rate_limit` and `max_in_flight`, because the route has no upstream",
    )?;
    has_effect(spec)
}

fn check_respond(respond: &RespondSpec) -> Result<(), InvalidRoute> {
    let status = respond.status.unwrap_or(200);
    require((200..=599).contains(&status), "respond.status", "be 200 to 599")?;
    require(respond.body.len() <= MAX_BODY_BYTES, "respond.body", "have at most 64 KiB")?;
    require(
        respond.body.is_empty() || !matches!(status, 204 | 205 | 304),
        "respond.body",
        "be empty with the status 204, 205 or 304",
    )?;
    let headers = HeaderChanges { set: respond.headers.clone(), remove: Vec::new() };
    check_header_changes("respond.headers", &headers)
}

fn check_files(files: &FilesSpec, spec: &RouteSpec) -> Result<(), InvalidRoute> {
    let is_name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains(['/', '\0']);
    require(!files.root.is_empty(), "files.root", "not be empty")?;
    require(files.index.as_deref().is_none_or(is_name), "files.index", "be a file name")?;
    let Some(fallback) = &files.fallback else { return Ok(()) };
    let is_below_root = fallback.trim_start_matches('/').split('/').all(is_name);
    require(is_below_root, "files.fallback", "be the path of a file within files.root")?;
    require(!spec.has_upstream(), "files.fallback", "be omitted if the route has an upstream")
}

/// Checks that the directory and the fallback file of a route exist on this gateway.
pub(super) fn check_files_exist(files: &FilesSpec) -> Result<(), InvalidRoute> {
    let root = Path::new(&files.root);
    require(root.is_dir(), "files.root", "be a directory that the gateway can read")?;
    let exists = |file: &str| root.join(file.trim_start_matches('/')).is_file();
    require(files.fallback.as_deref().is_none_or(exists), "files.fallback", "exist in files.root")
}

#[cfg(test)]
mod tests {
    use crate::routing::registry::Features;
    use crate::routing::routes_file::load;

    #[test]
    fn invalid_setting_is_rejected_by_name() {
        for setting in [
            "respond.status = 101",
            "respond.body = 'a'\nrespond.status = 204",
            "respond.headers = { Content-Length = '1' }",
            "policy = { retries = 1 }\nrespond = {}",
            "files.root = 'missing'",
            "files.index = '../a'\nfiles.root = '.'",
            "files.fallback = '../a'\nfiles.root = '.'",
            "match.path_regex = '('\nrespond = {}",
            "match.path_regex = '(a{999}){999}'\nrespond = {}",
            "match.path_prefixes = ['/a/*']\nrespond = {}",
            "auth.basic.users = {}\nrespond = {}",
            "auth.basic.users.ada = 'plain'\nrespond = {}",
        ] {
            let text = format!("[routes.r]\nmatch.host = 'a'\n{setting}");
            let error = load(&text, Features::default()).unwrap_err().to_string();
            let field = setting.split(' ').next().unwrap();
            assert!(error.starts_with(&format!("routes.r: {field}")), "{setting}: {error}");
        }
    }
}
