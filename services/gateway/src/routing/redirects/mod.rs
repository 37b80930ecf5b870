//! Finds mistakes in redirects by matching sample requests, with the code that matches real ones.

mod https_gaps;
mod loops;

use std::borrow::Cow;
use std::collections::BTreeMap;

use api::gateway::Redirect;
use api::gateway::latest::RouteSpec;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue};
use url::{Position, Url};

pub(crate) use self::https_gaps::https_gaps;
pub(crate) use self::loops::find_loop;
use super::table::{Destination, RouteQuery, RouteTable};
use crate::message::rewrite::is_at_destination;
use crate::message::target::{Target, normalize_path, strip_trailing_dot};

type Routes = BTreeMap<String, RouteSpec>;

/// A host label and a path segment that no route names.
const SAMPLE: &str = "quartet-sample";

/// The URL of a sample request, in the forms that routing needs.
struct Sample {
    url: Url,
    host: Target,
    target: PathAndQuery,
}

impl Sample {
    fn new(scheme: &str, host_pattern: &str, path: &str) -> Option<Self> {
        let host = host_pattern.replace('*', SAMPLE);
        Self::of(Url::parse(&format!("{scheme}://{host}{path}")).ok()?)
    }

    fn of(url: Url) -> Option<Self> {
        let host = Target {
            host: Some(strip_trailing_dot(url.host_str()?).to_owned()),
            authority: HeaderValue::from_bytes(
                url[Position::BeforeHost..Position::AfterPort].as_bytes(),
            )
            .ok(),
        };
        let target = normalize_path(url.path()).ok()?.parse().ok()?;
        Some(Self { url, host, target })
    }

    fn find(&self, table: &RouteTable, method: &str, headers: &HeaderMap) -> Option<Destination> {
        table.find(&RouteQuery {
            host: self.host.host.as_deref(),
            target: &self.target,
            method,
            headers,
            preflight_headers: "",
            is_at_destination: &|redirect: &Redirect| {
                is_at_destination(redirect, self.url.scheme(), &self.host)
            },
        })
    }
}

/// Returns the host pattern of a route. `*` matches every host.
fn host_of(spec: &RouteSpec) -> &str {
    strip_trailing_dot(spec.matches.host.as_deref().unwrap_or("*"))
}

fn covers_host(pattern: &str, host: &str) -> bool {
    let Some(suffix) = pattern.strip_prefix('*') else { return pattern.eq_ignore_ascii_case(host) };
    let end = host.get(host.len().saturating_sub(suffix.len())..);
    end.is_some_and(|end| end.eq_ignore_ascii_case(suffix))
}

/// Returns the one of two patterns that the other covers.
fn narrower<'a>(one: &'a str, other: &'a str, covers: fn(&str, &str) -> bool) -> Option<&'a str> {
    if covers(other, one) { Some(one) } else { covers(one, other).then_some(other) }
}

fn compile(routes: &Routes) -> RouteTable {
    RouteTable::new(&RouteTable::default(), &super::patterns::correct(Cow::Borrowed(routes)))
}
