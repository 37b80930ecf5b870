//! `/livez` and `/readyz`.

use std::fmt::Write as _;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use client::etcd::ClusterIdentity;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use serde_json::json;

use super::SystemRoutes;
use crate::extract::{JsonBytes, Path, Query};
use crate::health::{Finding, TRACE_EXPORT};
use crate::probe_waits::MONITOR_HEADER;
use crate::problem::Problem;

/// `?verbose`, with or without a value.
#[derive(Debug, Default, serde::Deserialize)]
pub(super) struct Options {
    verbose: Option<String>,
}

/// A stateful node adds its cluster identity, with which gateways tell clusters apart.
pub(super) async fn livez(State(state): State<SystemRoutes>) -> Response {
    let mut response = "ok\n".into_response();
    if let Some(identity) = state.identity.as_deref() {
        let identity = identity.clone().with_id(state.cluster_id.borrow().clone());
        let json = serde_json::to_vec(&identity).unwrap_or_default();
        if let Ok(value) = HeaderValue::from_bytes(&json) {
            response.headers_mut().insert(ClusterIdentity::HEADER, value);
        }
    }
    if state.is_insecure {
        response.headers_mut().insert(api::headers::INSECURE, HeaderValue::from_static("true"));
    }
    response
}

pub(super) async fn readyz(
    State(state): State<SystemRoutes>,
    Query(options): Query<Options>,
    headers: HeaderMap,
) -> Response {
    let listing = if options.verbose.is_some() { Listing::All } else { Listing::Failures };
    let mut response = readiness_response(&state.health.findings(), listing, &headers);
    if headers.contains_key(MONITOR_HEADER) {
        state.health.pending_probes.report().add_to(response.headers_mut());
    }
    response
}

/// Evaluates one check by name, as in `/readyz/leader`.
pub(super) async fn readyz_check(
    State(state): State<SystemRoutes>,
    Path(check): Path<String>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let finding = if check == TRACE_EXPORT {
        state.health.test_trace_export().await
    } else {
        state.health.findings().into_iter().find(|finding| finding.name == check)
    };
    match finding {
        Some(finding) => Ok(readiness_response(&[finding], Listing::All, &headers)),
        None if check == TRACE_EXPORT => {
            let detail = "this node exports no spans over OTLP; set telemetry.otlp_endpoint";
            Err(Problem::new(api::problem::Code::NotFound, detail))
        }
        None => {
            let detail =
                format!("unknown readiness check `{check}`; GET /readyz?verbose lists all checks");
            Err(Problem::new(api::problem::Code::NotFound, detail))
        }
    }
}

/// The checks that a response in plain text lists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Listing {
    Failures,
    /// Also the passing checks and the notices.
    All,
}

fn readiness_response(findings: &[Finding], listing: Listing, headers: &HeaderMap) -> Response {
    let ready = !findings.iter().any(Finding::blocks_readiness);
    let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let body = if accept.is_some_and(|accept| accept.contains("application/json")) {
        as_json(findings, ready).into_response()
    } else {
        as_text(findings, ready, listing).into_response()
    };
    let mut response = (status, body).into_response();
    if !ready {
        response.headers_mut().insert(header::RETRY_AFTER, 1.into());
    }
    response
}

fn as_json(findings: &[Finding], ready: bool) -> JsonBytes {
    let checks = findings.iter().map(|Finding { name, failure, is_notice }| {
        json!({ "name": name, "ok": failure.is_none(), "reason": failure, "notice": is_notice })
    });
    let response = json!({ "ready": ready, "checks": checks.collect::<Vec<_>>() });
    JsonBytes(response.to_string().into())
}

fn as_text(findings: &[Finding], ready: bool, listing: Listing) -> String {
    let verbose = listing == Listing::All;
    let mut text = String::new();
    for Finding { name, failure, is_notice } in findings {
        let _ = match failure {
            Some(reason) if *is_notice && verbose => writeln!(text, "[!]{name} notice: {reason}"),
            Some(_) if *is_notice => Ok(()),
            Some(reason) => writeln!(text, "[-]{name} failed: {reason}"),
            None if verbose => writeln!(text, "[+]{name} ok"),
            None => Ok(()),
        };
    }
    text.push_str(if ready { "ok\n" } else { "not ready\n" });
    text
}
