//! The query parameters of a request. Unknown ones are ignored, as in Consul.

use std::time::Duration;

use chassis::problem::Problem;

use super::error::{bad_request, not_implemented};
use crate::consul::duration;
use crate::consul::filter::{Filter, Shape};

#[derive(Debug, Default)]
pub(super) struct Params(Vec<(String, String)>);

impl Params {
    pub(super) fn parse(query: Option<&str>) -> Self {
        Self(
            url::form_urlencoded::parse(query.unwrap_or_default().as_bytes())
                .into_owned()
                .collect(),
        )
    }

    /// Rejects the parameters that select other data, which would be wrong to ignore.
    pub(super) fn reject_unsupported(&self) -> Result<(), Problem> {
        for name in ["ns", "partition", "peer", "sameness-group"] {
            if self.get(name).is_some_and(|value| !matches!(value, "" | "default")) {
                return Err(not_implemented(format_args!("the parameter `{name}`")));
            }
        }
        Ok(())
    }

    /// Returns the first value of a parameter.
    pub(super) fn get<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.all(name).next()
    }

    pub(super) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(listed, _)| listed == name).map(|(_, value)| value.as_str())
    }

    /// Returns true if a switch is present, whatever its value.
    pub(super) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Reads a switch that may also be set to false. Without a value, it is true.
    pub(super) fn boolean(&self, name: &str) -> Result<Option<bool>, Problem> {
        let parse = |value: &str| match value.to_ascii_lowercase().as_str() {
            "" | "1" | "t" | "true" => Ok(true),
            "0" | "f" | "false" => Ok(false),
            _ => Err(bad_request(format!("Invalid value for ?{name}: use true or false"))),
        };
        self.get(name).map(parse).transpose()
    }

    pub(super) fn number(&self, name: &str) -> Result<Option<u64>, Problem> {
        let invalid = |_| bad_request(format!("Invalid {name}: use an unsigned 64-bit integer"));
        self.get(name).map(|value| value.parse().map_err(invalid)).transpose()
    }

    /// Returns `?index`, or 0 if the query does not block.
    pub(super) fn index(&self) -> Result<u64, Problem> {
        if self.get("index") == Some("") {
            Ok(0)
        } else {
            self.number("index").map(Option::unwrap_or_default)
        }
    }

    pub(super) fn wait(&self) -> Result<Option<Duration>, Problem> {
        let invalid = || bad_request("Invalid wait time: use a duration with a unit, such as 10s");
        let given = self.get("wait").filter(|value| !value.is_empty());
        given.map(|value| duration::parse(value).ok_or_else(invalid)).transpose()
    }

    /// Returns the limit on the age of a stale read, if there is one.
    pub(super) fn max_stale(&self) -> Result<Option<Duration>, Problem> {
        let Some(text) = self.get("max_stale").filter(|text| !text.is_empty()) else {
            return Ok(None);
        };
        let invalid = || bad_request(format!("Invalid max_stale value {text:?}"));
        Ok(Some(duration::parse(text).ok_or_else(invalid)?).filter(|max| !max.is_zero()))
    }

    pub(super) fn is_stale(&self) -> Result<bool, Problem> {
        if self.has("stale") && self.has("consistent") {
            return Err(bad_request(
                "Cannot specify ?stale with ?consistent, conflicting semantics.",
            ));
        }
        // A consistent read satisfies every `max_stale`.
        let allows_age = self.max_stale()?.is_some() && !self.has("consistent");
        Ok(allows_age || self.has("stale"))
    }

    /// Returns the pairs of `?node-meta=KEY:VALUE`.
    pub(super) fn node_meta(&self) -> Vec<(String, String)> {
        let pairs = self.all("node-meta").map(|pair| pair.split_once(':').unwrap_or((pair, "")));
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    pub(super) fn filter(&self, shape: Shape) -> Result<Option<Filter>, Problem> {
        let invalid = |reason| {
            bad_request(format!("Failed to create boolean expression evaluator: {reason}"))
        };
        let given: Vec<_> = self.all("filter").filter(|text| !text.is_empty()).collect();
        match given[..] {
            [] => Ok(None),
            [text] => Filter::parse(text, shape).map(Some).map_err(invalid),
            _ => {
                Err(bad_request("?filter is given more than once; join the expressions with `and`"))
            }
        }
    }

    /// Fails if an endpoint that cannot filter is given a filter.
    pub(super) fn reject_filter(&self) -> Result<(), Problem> {
        if self.all("filter").any(|text| !text.is_empty()) {
            Err(bad_request("this endpoint does not support ?filter; remove it"))
        } else {
            Ok(())
        }
    }
}
