//! The pages of the coordinator's keys, leases and locks.

pub(super) mod keys;
pub(super) mod leases;
pub(super) mod locks;

use api::coordinator::Text;
use api::problem::Code;
use chassis::problem::Problem;
use http::Uri;
use maud::{Markup, html};

use super::format;

const SERVICE: &str = "coordinator";
/// Number of concurrent requests for the details of a page's rows.
const CONCURRENCY: usize = 8;

/// The `prefix` and `start` parameters of a page. They stay percent-encoded, because keys are
/// arbitrary bytes.
struct KeyRange {
    prefix: String,
    start: String,
}

impl KeyRange {
    fn of(uri: &Uri) -> Self {
        let parameter = |name: &str| {
            let mut pairs = uri.query().unwrap_or_default().split('&');
            let value = pairs.find_map(|pair| pair.strip_prefix(name));
            // A form encodes a space as `+`.
            value.unwrap_or_default().replace('+', "%20")
        };
        Self { prefix: parameter("prefix="), start: parameter("start=") }
    }

    /// The request for the keys of this range from `start` on.
    fn request(&self, start: &str, limit: usize) -> String {
        let separator = if start.is_empty() { "" } else { "&start=" };
        format!("/v1/kv?limit={limit}&prefix={}{separator}{start}", self.prefix)
    }

    fn filter_form(&self, label: &str) -> Markup {
        let query = format!("prefix={}", self.prefix);
        let (_name, prefix) =
            url::form_urlencoded::parse(query.as_bytes()).next().unwrap_or_default();
        html! {
            form.row method="get" {
                label { (label) input name="prefix" value=(prefix) autocomplete="off"; }
                button { "Filter" }
            }
        }
    }

    fn links(&self, next: Option<&str>) -> Markup {
        html! {
            nav.pager aria-label="Pagination" {
                @if !self.start.is_empty() { a href={ "?prefix=" (self.prefix) } { "First page" } }
                @if let Some(next) = next { a href={ "?prefix=" (self.prefix) "&start=" (next) } { "Next page" } }
            }
        }
    }
}

/// Shows a 403 below the filter form, where a user with a restricted token can enter a prefix.
fn allow_forbidden(content: Result<Markup, Problem>) -> Result<Markup, Problem> {
    content.or_else(|problem| match problem.code() {
        Code::Forbidden => Ok(html! {
            p.problem { (problem.details().detail) }
            p.quiet { "Filter by a prefix that your token may read." }
        }),
        _ => Err(problem),
    })
}

fn key_text(key: &Text) -> String {
    format::escaped(&key.decode().unwrap_or_default())
}
