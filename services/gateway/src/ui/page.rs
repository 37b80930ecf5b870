//! The page layout, flash messages, static assets and redirects.

use api::problem::{Code, ProblemDetails};
use axum::response::{IntoResponse, Response};
use chassis::Caller;
use chassis::extract::Query;
use chassis::problem::Problem;
use http::{HeaderName, HeaderValue, StatusCode, header};
use maud::{DOCTYPE, Html, html};
use serde::Deserialize;

use super::notation::{self, escaped, link};
use super::{format, login};
use crate::routing::table::DASHBOARD;

const STYLE: &str = include_str!("style.css");
const SCRIPT: &str = include_str!("live.js");
const ICON: &str = include_str!("icon.svg");
/// Content security policy: no external resources, no inline code, no framing.
const CSP: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; \
                      img-src 'self'; form-action 'self'; base-uri 'none'; \
                      frame-ancestors 'none'";

/// The pages of one service.
struct MenuGroup {
    heading: &'static str,
    entries: &'static [MenuEntry],
}

struct MenuEntry {
    path: &'static str,
    label: &'static str,
    /// The start of the titles of the pages on which the entry is highlighted.
    title: &'static str,
}

const fn entry(path: &'static str, label: &'static str) -> MenuEntry {
    MenuEntry { path, label, title: label }
}

const MENU: &[MenuGroup] = &[
    MenuGroup {
        heading: "Cluster",
        entries: &[
            entry("/ui", "Overview"),
            entry("/ui/connections", "Connections"),
            entry("/ui/consumers", "Consumers"),
            entry("/ui/rate-limits", "Rate limits"),
        ],
    },
    MenuGroup {
        heading: "Broker",
        entries: &[
            entry("/ui/topics", "Topics"),
            entry("/ui/queues", "Queues"),
            entry("/ui/exchanges", "Exchanges"),
            entry("/ui/live", "Live subjects"),
            entry("/ui/consumer-groups", "Consumer groups"),
            entry("/ui/transactions", "Transactions"),
        ],
    },
    MenuGroup {
        heading: "Replica",
        entries: &[MenuEntry { path: "/ui/store", label: "Keys", title: "Replica keys" }],
    },
    MenuGroup {
        heading: "Coordinator",
        entries: &[
            MenuEntry { path: "/ui/keys", label: "Keys", title: "Coordinator keys" },
            entry("/ui/leases", "Leases"),
            entry("/ui/locks", "Locks"),
            entry("/ui/services", "Services"),
        ],
    },
    MenuGroup {
        heading: "Gateway",
        entries: &[
            entry("/ui/routes", "Routes"),
            entry("/ui/methods", "Methods"),
            entry("/ui/upstreams", "Upstreams"),
        ],
    },
];

/// The outcome of a form submission. It is a closed set, so that a crafted link cannot inject text
/// into a page.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum FormOutcome {
    Created,
    Exists,
    Sent,
    Stored,
    Deleted,
    Removed,
    Purged,
    Redriven,
    Forgotten,
    Reset,
    Changed,
    Aborted,
    Bound,
    Unbound,
    Routed,
    Published,
    Unmatched,
}

/// Query parameters that select the flash message after a form submission.
#[derive(Debug, Default, Deserialize)]
pub(super) struct FlashQuery {
    done: Option<FormOutcome>,
    count: Option<u64>,
}

impl FlashQuery {
    fn render(&self) -> Option<Html> {
        let count = self.count.unwrap_or_default();
        let text = match self.done? {
            FormOutcome::Created => "Created.".to_owned(),
            FormOutcome::Exists => {
                "This name already exists. Its settings were not changed.".to_owned()
            }
            FormOutcome::Sent => "Message stored.".to_owned(),
            FormOutcome::Stored => "Key stored.".to_owned(),
            FormOutcome::Changed => "TTL changed.".to_owned(),
            FormOutcome::Deleted => "Key deleted.".to_owned(),
            FormOutcome::Removed => "Deleted.".to_owned(),
            FormOutcome::Forgotten => "Node forgotten.".to_owned(),
            FormOutcome::Reset => "Offsets reset.".to_owned(),
            FormOutcome::Aborted => "Transaction aborted.".to_owned(),
            FormOutcome::Bound => "Binding added.".to_owned(),
            FormOutcome::Unbound => "Binding deleted.".to_owned(),
            FormOutcome::Routed => {
                format!("Message stored in {}.", format::counted(count, "destination"))
            }
            FormOutcome::Published => "Message published.".to_owned(),
            FormOutcome::Unmatched => {
                "The subject has no subscribers, so the message was dropped.".to_owned()
            }
            FormOutcome::Purged => format!("Messages purged: {}.", format::count(count)),
            FormOutcome::Redriven => format!("Messages redriven: {}.", format::count(count)),
        };
        Some(html! { p.done role="status" { (text) } })
    }
}

/// Extractor for the flash message.
pub(super) type Flash = Query<FlashQuery>;

/// Renders a page. The menu highlights the entry with which `title` starts.
pub(super) fn render_page(title: &str, Query(flash): &Flash, main: &Html) -> Response {
    respond(StatusCode::OK, title, &html! { @if let Some(done) = flash.render() { (done) } (main) })
}

/// Renders a problem as a page, with the sign-in form if a token is missing.
pub(crate) fn error_page(details: &ProblemDetails) -> Response {
    let status = StatusCode::from_u16(details.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let main = html! {
        h1 { (details.title) }
        p.problem role="alert" { (details.detail) }
        @if details.known_code() == Some(Code::Unauthenticated) { (login::sign_in_form()) }
        p.quiet {
            code { (details.code) }
            @if let Some(trace) = &details.trace_id { " · trace " code { (trace) } }
        }
    };
    respond(status, &details.title, &main)
}

fn respond(status: StatusCode, title: &str, main: &Html) -> Response {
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
                    output #state.quiet {}
                    a href="/ui/login" { "Token" }
                }
                p #stale.problem role="alert" hidden {}
                div.columns { (menu(title)) main #main { (main) } }
            }
        }
    };
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, CSP),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "same-origin"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (status, headers, page.into_string()).into_response()
}

fn menu(title: &str) -> Html {
    html! {
        nav.menu aria-label="Pages" {
            @for group in MENU {
                div role="group" aria-label=(group.heading) {
                    span aria-hidden="true" { (group.heading) }
                    div {
                        @for entry in group.entries {
                            a href=(entry.path) aria-current=[title.starts_with(entry.title).then_some("page")] { (entry.label) }
                        }
                    }
                }
            }
        }
    }
}

/// Renders a 403 for a list of keys, with links to the prefixes that the user's token may read.
pub(super) fn outside_prefixes(problem: &Problem, caller: &Caller) -> Html {
    html! {
        p.problem { (problem.details().detail) }
        p.quiet {
            "Filter by a prefix that your token may read."
            @for prefix in caller.prefixes() {
                " " a href=(link("", &[("prefix", &escaped(prefix.as_bytes()))])) { (notation::name(prefix)) }
            }
        }
    }
}

/// Returns true if a fragment renders nothing. maud gives access only to the text of an owned fragment.
pub(super) fn is_empty(fragment: &Html) -> bool {
    fragment.clone().into_string().is_empty()
}

/// Renders a section that the script refreshes. `id` must be unique on the page.
///
/// A section without content is hidden. It stays in the page, so that a refresh can fill it.
pub(super) fn live(id: &str, title: &str, content: &Html) -> Html {
    html! {
        @if is_empty(content) { section id=(id) data-live hidden {} }
        @else { section id=(id) data-live { h2 { (title) } (content) } }
    }
}

/// Renders the heading of a resource's page, with the button that deletes the resource.
pub(super) fn heading(title: &Html, delete_button: &Html) -> Html {
    html! { div.heading { h1 { (title) } (delete_button) } }
}

/// Renders the header of the column of buttons, which only a screen reader announces.
pub(super) fn actions_header() -> Html {
    html! { th { span.unseen { "Actions" } } }
}

/// A warning on pages that show the gateway's copy of the coordinator's data.
pub(super) fn outdated_copy() -> Html {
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
    // A short lifetime lets browsers pick up an upgrade within a minute.
    let headers = [(header::CONTENT_TYPE, kind), (header::CACHE_CONTROL, "max-age=60")];
    (headers, text).into_response()
}

/// Redirects to `path` with a flash message (Post/Redirect/Get), so that a reload does not resubmit
/// the form.
pub(super) fn redirect_with_flash(path: &str, done: FormOutcome, count: u64) -> Response {
    let done = format!("{done:?}").to_lowercase();
    see_other(&link(path, &[("done", &done), ("count", &count.to_string())]), None)
}

/// Returns a 303 redirect with an optional extra header.
pub(super) fn see_other(path: &str, extra_header: Option<(HeaderName, HeaderValue)>) -> Response {
    let location =
        HeaderValue::from_bytes(path.as_bytes()).unwrap_or(HeaderValue::from_static(DASHBOARD));
    let mut response = (StatusCode::SEE_OTHER, [(header::LOCATION, location)]).into_response();
    response.headers_mut().extend(extra_header);
    response
}
