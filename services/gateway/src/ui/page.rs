//! What every page has around it.

use api::problem::{Code, ProblemDetails};
use axum::response::{IntoResponse, Response};
use chassis::extract::Query;
use http::{HeaderName, HeaderValue, StatusCode, header};
use maud::{DOCTYPE, Markup, html};
use serde::Deserialize;

use super::{format, login};

const STYLE: &str = include_str!("style.css");
const SCRIPT: &str = include_str!("live.js");
const ICON: &str = include_str!("icon.svg");
/// Nothing from elsewhere, nothing within the page itself, and no page around it.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; \
                      img-src 'self'; form-action 'self'; base-uri 'none'; \
                      frame-ancestors 'none'";

/// The pages, in the order of the menu.
const MENU: [(&str, &str); 11] = [
    ("/ui", "Overview"),
    ("/ui/topics", "Topics"),
    ("/ui/queues", "Queues"),
    ("/ui/store", "Store"),
    ("/ui/keys", "Keys"),
    ("/ui/leases", "Leases"),
    ("/ui/locks", "Locks"),
    ("/ui/routes", "Routes"),
    ("/ui/methods", "Methods"),
    ("/ui/services", "Services"),
    ("/ui/upstreams", "Upstreams"),
];

/// What a form has done, as the page says that comes after it. A closed set: whoever makes a link cannot put
/// words into our mouth.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Done {
    Created,
    Exists,
    Sent,
    Stored,
    Deleted,
    Purged,
    Redriven,
    Forgotten,
}

/// How a form ends.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Ending {
    done: Option<Done>,
    count: Option<u64>,
}

impl Ending {
    fn show(&self) -> Option<Markup> {
        let count = self.count.unwrap_or_default();
        let text = match self.done? {
            Done::Created => "Created.".to_owned(),
            Done::Exists => "This name already exists. Its settings were not changed.".to_owned(),
            Done::Sent => "Message stored.".to_owned(),
            Done::Stored => "Key stored.".to_owned(),
            Done::Deleted => "Key deleted.".to_owned(),
            Done::Forgotten => "Node forgotten.".to_owned(),
            Done::Purged => format!("Messages purged: {}.", format::count(count)),
            Done::Redriven => format!("Messages redriven: {}.", format::count(count)),
        };
        Some(html! { p.done role="status" { (text) } })
    }
}

/// How the page was asked for.
pub(super) type Ended = Query<Ending>;

/// A page, one of the menu's or below it: `title` begins with the menu's name for it.
pub(super) fn page(title: &str, Query(ending): &Ended, main: &Markup) -> Response {
    respond(StatusCode::OK, title, &html! { @if let Some(done) = ending.show() { (done) } (main) })
}

/// A problem as a page: what stands in its way, and a way in for whoever lacks only a token.
pub(crate) fn refusal(details: &ProblemDetails) -> Response {
    let status = StatusCode::from_u16(details.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let main = html! {
        h1 { (details.title) }
        p.problem role="alert" { (details.detail) }
        @if details.known_code() == Some(Code::Unauthenticated) { (login::entrance()) }
        p.quiet {
            code { (details.code) }
            @if let Some(trace) = &details.trace_id { " · trace " code { (trace) } }
        }
    };
    respond(status, &details.title, &main)
}

fn respond(status: StatusCode, title: &str, main: &Markup) -> Response {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · Quartet" }
                link rel="icon" href="/ui/icon.svg";
                link rel="stylesheet" href="/ui/style.css";
                script src="/ui/live.js" defer {}
            }
            body {
                a.skip href="#main" { "Skip to content" }
                header {
                    strong { "Quartet" }
                    nav aria-label="Pages" {
                        @for (path, name) in MENU {
                            a href=(path) aria-current=[title.starts_with(name).then_some("page")] { (name) }
                        }
                    }
                    output #state.quiet {}
                }
                p #stale.problem role="alert" hidden {}
                main #main { (main) }
            }
        }
    };
    let fields = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "same-origin"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (status, fields, page.into_string()).into_response()
}

/// A part of a page that changes by itself. Its id names it among the page's parts.
pub(super) fn live(id: &str, title: &str, content: &Markup) -> Markup {
    html! { section id=(id) data-live { h2 { (title) } (content) } }
}

/// A warning on pages that show the gateway's copy of the coordinator's data.
pub(super) fn outdated_copy() -> Markup {
    html! { p.problem { "The gateway is not connected to the coordinator. This is the last known state." } }
}

pub(super) async fn style() -> Response {
    asset("text/css; charset=utf-8", STYLE)
}

pub(super) async fn script() -> Response {
    asset("text/javascript; charset=utf-8", SCRIPT)
}

pub(super) async fn icon() -> Response {
    asset("image/svg+xml", ICON)
}

fn asset(kind: &'static str, text: &'static str) -> Response {
    // A minute after an upgrade all pages have the new one.
    let fields = [(header::CONTENT_TYPE, kind), (header::CACHE_CONTROL, "max-age=60")];
    (fields, text).into_response()
}

/// Goes to a page after a form, so that loading it again does nothing twice.
pub(super) fn then(path: &str, done: Done, count: u64) -> Response {
    let done = format!("{done:?}").to_lowercase();
    see(&format!("{path}?done={done}&count={count}"), None)
}

/// Goes to a page, with something more in the header.
pub(super) fn see(path: &str, more: Option<(HeaderName, HeaderValue)>) -> Response {
    let location = HeaderValue::try_from(path).unwrap_or(HeaderValue::from_static(super::ROOT));
    let mut response = (StatusCode::SEE_OTHER, [(header::LOCATION, location)]).into_response();
    response.headers_mut().extend(more);
    response
}
