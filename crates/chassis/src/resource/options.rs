//! The query parameter `dry_run`, and the preconditions of RFC 9110 §13.1.

use api::problem::Code;
use axum::extract::FromRequestParts;
use http::request::Parts;
use http::{HeaderMap, HeaderName, Method, header};
use percent_encoding::percent_decode_str;

use super::ETag;
use crate::problem::Problem;

/// The options of a `PUT`, `PATCH` or `DELETE` of a resource. The default is an unconditional write.
#[derive(Clone, Debug, Default)]
pub struct WriteOptions {
    is_dry_run: bool,
    may_create: bool,
    has_idempotency_key: bool,
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

/// The result of [`WriteOptions::check_write`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a write that is already applied must not be committed"]
#[non_exhaustive]
pub enum WriteCheck {
    /// The preconditions hold, so the service commits the write.
    Passed,
    /// A precondition has failed, but the resource has the requested settings. The service responds with
    /// the current resource and writes nothing.
    AlreadyApplied,
}

/// The value of `If-Match` or `If-None-Match`.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Tags {
    Any,
    Listed(Vec<String>),
}

impl WriteOptions {
    /// Reads the options of a request.
    ///
    /// # Errors
    /// 400 if an option is malformed.
    pub fn of(parts: &Parts) -> Result<Self, Problem> {
        let may_create = parts.method == Method::PUT;
        let if_match = Tags::parse(&parts.headers, &header::IF_MATCH)?;
        let key = parts.headers.get(api::headers::IDEMPOTENCY_KEY);
        Ok(Self {
            is_dry_run: is_dry_run(parts.uri.query().unwrap_or_default())?,
            may_create,
            has_idempotency_key: key.is_some_and(|key| !key.is_empty()),
            // The other methods require the resource to exist anyway.
            if_match: if_match.filter(|tags| may_create || *tags != Tags::Any),
            if_none_match: Tags::parse(&parts.headers, &header::IF_NONE_MATCH)?,
        })
    }

    /// Returns true if the request must only be validated.
    #[must_use]
    pub const fn is_dry_run(&self) -> bool {
        self.is_dry_run
    }

    /// Returns true for a `PUT`. For a missing resource, the other methods return 404 and not 412.
    #[must_use]
    pub const fn may_create(&self) -> bool {
        self.may_create
    }

    /// Returns true if the request is neither conditional nor a dry run.
    #[must_use]
    pub const fn is_plain(&self) -> bool {
        !self.is_dry_run && self.if_match.is_none() && self.if_none_match.is_none()
    }

    /// Evaluates the preconditions. `current` is `None` if the resource does not exist.
    ///
    /// # Errors
    /// 412 if one does not hold.
    pub fn check(&self, current: Option<ETag>) -> Result<(), Problem> {
        let matches = |tags: &Tags| current.is_some_and(|current| tags.contains(current));
        let detail = if self.if_match.as_ref().is_some_and(|tags| !matches(tags)) {
            if current.is_some() {
                "the settings do not have the ETag in If-Match, so nothing was changed; read them \
                 again, and retry with their current ETag"
            } else {
                "the resource does not exist, so nothing was changed; to create it, omit If-Match"
            }
        } else if self.if_none_match.as_ref().is_some_and(matches) {
            "the resource exists and matches If-None-Match, so nothing was changed"
        } else {
            return Ok(());
        };
        Err(Problem::new(Code::PreconditionFailed, detail))
    }

    /// Like [`Self::check`], for a write that would give the resource the tag `planned`.
    ///
    /// Gateways and clients retry a write that has an `Idempotency-Key`, and its first attempt may have
    /// changed the tag. Such a write is therefore [`WriteCheck::AlreadyApplied`] if the resource has the
    /// requested settings (RFC 9110 §13.1.1). The request may also come from another client, so `planned`
    /// must return `None` if the write would change something that the tag omits.
    ///
    /// # Errors
    /// 412 if a precondition does not hold.
    pub fn check_write(
        &self,
        current: Option<ETag>,
        planned: &dyn Fn() -> Option<ETag>,
    ) -> Result<WriteCheck, Problem> {
        let checked = self.check(current);
        if checked.is_ok() || !self.has_idempotency_key {
            return checked.map(|()| WriteCheck::Passed);
        }
        if current.is_some() && planned() == current {
            return Ok(WriteCheck::AlreadyApplied);
        }
        let detail = "the precondition does not hold, so this attempt changed nothing; another client \
            may have overwritten an earlier attempt; read the settings again";
        Err(Problem::new(Code::PreconditionFailed, detail))
    }
}

impl<S: Sync> FromRequestParts<S> for WriteOptions {
    type Rejection = Problem;

    fn from_request_parts(
        parts: &mut Parts,
        _state: &S,
    ) -> impl Future<Output = Result<Self, Problem>> + Send {
        std::future::ready(Self::of(parts))
    }
}

impl Tags {
    /// Accepts a tag without quotes, as a shell leaves it, and one that a compressing proxy has weakened.
    fn parse(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Self>, Problem> {
        let mut listed = Vec::new();
        for value in headers.get_all(name) {
            for tag in value.to_str().unwrap_or_default().split(',').map(str::trim) {
                if tag == "*" {
                    return Ok(Some(Self::Any));
                }
                let tag = tag.trim_start_matches("W/").trim_matches('"');
                if tag.is_empty() {
                    let detail = format!("{name} must be * or the ETag of an earlier response");
                    return Err(Problem::new(Code::InvalidRequest, detail));
                }
                listed.push(tag.to_owned());
            }
        }
        Ok((!listed.is_empty()).then_some(Self::Listed(listed)))
    }

    fn contains(&self, tag: ETag) -> bool {
        match self {
            Self::Any => true,
            Self::Listed(listed) => listed.contains(&tag.text()),
        }
    }
}

fn is_dry_run(query: &str) -> Result<bool, Problem> {
    let mut is_requested = false;
    for pair in query.split('&') {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        if percent_decode_str(name).ne(*b"dry_run") {
            continue;
        }
        match value {
            "" | "true" | "1" => is_requested = true,
            "false" | "0" => {}
            _ => {
                let detail = "invalid query parameter `dry_run`: expected true or false";
                return Err(Problem::new(Code::InvalidRequest, detail));
            }
        }
    }
    Ok(is_requested)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dry_run_is_requested_by_any_occurrence_that_is_not_false() {
        for query in ["dry_run", "dry_run=1", "a=b&dry%5Frun=true", "dry_run=true&dry_run=false"] {
            assert!(is_dry_run(query).unwrap(), "{query}");
        }
        for query in ["", "dry_run=0", "dry_run=false", "group=dry_run"] {
            assert!(!is_dry_run(query).unwrap(), "{query}");
        }
        assert!(is_dry_run("dry_run=All").is_err());
    }

    #[test]
    fn if_match_accepts_lists_and_weak_or_unquoted_tags() {
        let check = |value: &str| {
            let request = http::Request::put("/").header("if-match", value).body(()).unwrap();
            let options = WriteOptions::of(&request.into_parts().0);
            options.and_then(|options| options.check(Some(ETag(7)))).map_err(|error| error.code())
        };
        for value in
            ["*", "0000000000000007", "W/\"0000000000000007\"", "\"a\", \"0000000000000007\""]
        {
            assert_eq!(check(value), Ok(()), "{value}");
        }
        assert_eq!(check("\"7\""), Err(Code::PreconditionFailed));
        assert_eq!(check(""), Err(Code::InvalidRequest));
    }
}
