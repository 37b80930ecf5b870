//! The pages of the coordinator's keys, leases and locks.

pub(super) mod keys;
pub(super) mod leases;
pub(super) mod locks;

use api::coordinator::Text;
use api::problem::Code;
use chassis::problem::Problem;
use http::Uri;
use maud::{Html, html};

use super::context::PageContext;
use super::notation::{self, escaped, url_encoded};
use super::page::outside_prefixes;

const SERVICE: &str = "coordinator";
/// Number of concurrent requests for the details of a page's rows.
const CONCURRENCY: usize = 8;

/// The `prefix` and `start` parameters of a page.
struct KeyRange {
    prefix: Vec<u8>,
    /// The percent-encoded cursor from the previous page.
    start: String,
}

impl KeyRange {
    fn of(uri: &Uri) -> Self {
        let mut pairs = uri.query().unwrap_or_default().split('&');
        let start = pairs.find_map(|pair| pair.strip_prefix("start=")).unwrap_or_default();
        Self { prefix: notation::query_name(uri, "prefix"), start: start.replace('+', "%20") }
    }

    /// The request for the keys of this range from `start` on.
    fn request(&self, start: &str, limit: usize) -> String {
        let separator = if start.is_empty() { "" } else { "&start=" };
        format!("/v1/kv?limit={limit}&prefix={}{separator}{start}", url_encoded(&self.prefix))
    }

    fn filter_form(&self, label: &str) -> Html {
        html! {
            form.row method="get" {
                label { (label) input name="prefix" value=(escaped(&self.prefix)) autocomplete="off"; }
                button { "Filter" }
            }
        }
    }

    fn links(&self, next: Option<&str>) -> Html {
        let prefix = url_encoded(escaped(&self.prefix).as_bytes());
        html! {
            nav.pager aria-label="Pagination" {
                @if !self.start.is_empty() { a href={ "?prefix=" (prefix) } { "First page" } }
                @if let Some(next) = next { a href={ "?prefix=" (prefix) "&start=" (next) } { "Next page" } }
            }
        }
    }
}

/// Shows a 403 below the filter form, where a user with a restricted token can enter a prefix.
fn allow_forbidden(context: &PageContext, content: Result<Html, Problem>) -> Result<Html, Problem> {
    content.or_else(|problem| match problem.code() {
        Code::Forbidden => Ok(outside_prefixes(&problem, &context.caller)),
        _ => Err(problem),
    })
}

fn key_text(key: &Text) -> String {
    escaped(&key.decode().unwrap_or_default())
}
