//! `GET /`: links to the API reference and the health endpoints, as HTML or JSON.

use std::fmt::Write as _;

use axum::extract::State;
use axum::response::{Html, IntoResponse, Response};
use erased::InsertEach as _;
use http::{HeaderMap, header};
use serde_json::{Map, json};

use super::SystemRoutes;
use crate::extract::Json;
use crate::{VERSION, forwarded};

struct Link {
    name: &'static str,
    path: &'static str,
    description: &'static str,
}

const POLICY: &str = "default-src 'none'; img-src data:; style-src 'unsafe-inline'";

const DASHBOARD: Link = Link { name: "dashboard", path: "/ui", description: "Dashboard" };

const LINKS: &[Link] = &[
    Link { name: "docs", path: "/docs", description: "Interactive API reference" },
    Link { name: "openapi", path: "/openapi.json", description: "OpenAPI document" },
    Link { name: "livez", path: "/livez", description: "Liveness probe" },
    Link { name: "readyz", path: "/readyz", description: "Readiness probe" },
    Link { name: "metrics", path: "/metrics", description: "Prometheus metrics" },
    Link { name: "version", path: "/version", description: "Version information" },
];

pub(super) async fn index(State(state): State<SystemRoutes>, headers: HeaderMap) -> Response {
    let dashboard = (state.service == "gateway").then_some(&DASHBOARD);
    let links = dashboard.into_iter().chain(LINKS);
    let service = format!("quartet-{}", state.service);
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let vary = [(header::VARY, "accept")];
    let prefix = forwarded::prefix(&headers);
    if accept.is_some_and(|accept| accept.contains("text/html")) {
        let policy = [(header::CONTENT_SECURITY_POLICY, POLICY)];
        let page = page(&service, &state.node, prefix.unwrap_or("."), links);
        return (vary, policy, Html(page)).into_response();
    }
    let url = |link: &Link| format!("{}{}", prefix.unwrap_or_default(), link.path);
    let links: Map<_, _> = links.map(|link| (link.name.to_owned(), url(link).into())).insert_each();
    let node = &*state.node;
    let index = json!({ "service": service, "version": VERSION, "node": node, "links": links });
    (vary, Json(index)).into_response()
}

/// `root` is the proxy's path prefix, or `.` for relative links. Like node names, it is restricted to
/// characters that need no escaping.
fn page(
    service: &str,
    node: &str,
    root: &str,
    links: impl Iterator<Item = &'static Link>,
) -> String {
    let mut page = format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width\">\
         <meta name=\"color-scheme\" content=\"light dark\"><link rel=\"icon\" href=\"data:,\">\
         <title>{service}</title>\
         <body style=\"font:16px/1.7 system-ui,sans-serif;max-width:40rem;margin:2rem auto;\
         padding:0 1rem\"><h1>{service}</h1><p>Version {VERSION}, node {node}</p><ul>"
    );
    for Link { path, description, .. } in links {
        let _ = write!(page, "<li><a href=\"{root}{path}\">{path}</a>: {description}</li>");
    }
    page + "</ul></body></html>\n"
}
