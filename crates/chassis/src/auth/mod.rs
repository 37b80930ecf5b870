//! Who may do what: bearer tokens with roles, for all names or for those that begin with a prefix.
//!
//! A service says in a table of [`Rule`]s what each of its paths needs. What is not in the table needs a
//! token without prefixes that has the role `admin`: a path that nobody thought of is closed. Where names are
//! not in the path or the query but in the body, the path needs [`Need::Known`] only, and its handler asks
//! the [`Caller`] for each of them.
//!
//! Without a file of tokens nobody is asked who they are.
//!
//! **Invariant:** only hashes of tokens are in memory and in files, and no token is in a log.

mod audit;
mod caller;
mod failure_limit;
mod idempotency;
mod rules;
mod tokens;

use std::net::IpAddr;
use std::sync::Arc;

use api::auth::Role;
use api::problem::Code;
use http::header::{self, AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, Method, Request};

use crate::clock::Clock;
use crate::config::Auth;
use crate::listen::peer_address;
use crate::problem::Problem;

pub use audit::Act;
pub use caller::{Caller, is_internal_prefix};
pub use failure_limit::Guesses;
pub use idempotency::Principal;
pub use rules::{Need, Rule, rule};
pub use tokens::is_same;
pub(crate) use tokens::{Tokens, TokensError};

/// The cookie in which browsers keep a token, for pages that a service has for people.
pub const COOKIE: &str = "quartet-token";

/// Asks whoever comes who they are.
#[derive(Debug)]
pub(crate) struct Guard {
    rules: &'static [Rule],
    pub(crate) tokens: Tokens,
    guesses: Guesses,
    clock: Clock,
}

/// What is left to do about a request once it is answered.
#[derive(Debug)]
pub(crate) enum After {
    /// An administrator made it: it is written down.
    Note(Box<Act>),
    /// The file does not know its credentials. If the service does not know them either, it was a guess.
    Count(Option<IpAddr>),
}

impl Guard {
    /// Nothing, if no file of tokens is named.
    pub(crate) fn open(
        config: &Auth,
        rules: &'static [Rule],
        clock: Clock,
    ) -> Result<Option<Arc<Self>>, TokensError> {
        if !config.is_on() {
            return Ok(None);
        }
        let tokens = Tokens::open(&config.tokens_file)?;
        let guesses = Guesses::new(clock.clone());
        Ok(Some(Arc::new(Self { rules, tokens, guesses, clock })))
    }

    /// Lets a request pass or not. What its handler may want to know of the caller goes with it.
    pub(crate) fn judge<B>(&self, request: &mut Request<B>) -> Result<Option<After>, Problem> {
        // A browser asks with it what it may ask, and sends no credentials.
        if request.method() == Method::OPTIONS {
            return Ok(None);
        }
        let need = rules::need(self.rules, request);
        if need == rules::Asked::Nothing {
            return Ok(None);
        }
        let is_own = need == rules::Asked::Own;
        let headers = request.headers();
        let token = token(headers).or_else(|| bare_token(headers).filter(|_| is_own));
        let token = token.or_else(|| kept(headers));
        let Some(grant) = token.and_then(|token| self.tokens.find(token, self.clock.unix_ms()))
        else {
            let address = peer_address(request.extensions()).map(|peer| peer.ip());
            if is_own {
                let is_shown = token.is_some() || headers.contains_key(AUTHORIZATION);
                return Ok(is_shown.then_some(After::Count(address)));
            }
            return Err(match token {
                None => {
                    unauthenticated("authentication required: send `Authorization: Bearer TOKEN`")
                }
                Some(_) => self.refuse(address),
            });
        };
        let caller = Caller::from(grant);
        let after = match need {
            rules::Asked::Nothing | rules::Asked::Known | rules::Asked::Own => None,
            rules::Asked::Internal(role, name) => {
                caller.may_use_internal(role, &name)?;
                None
            }
            rules::Asked::Role(role, names) => {
                match &names {
                    None => caller.may_all(role)?,
                    Some(name) => caller.may(role, name)?,
                }
                let who = caller.name().unwrap_or_default();
                (role == Role::Admin).then(|| After::Note(Box::new(Act::new(who, request))))
            }
        };
        request.extensions_mut().insert(caller);
        Ok(after)
    }

    /// Whoever guesses is slowed down. A right token is never refused for the wrong ones of others.
    fn refuse(&self, address: Option<IpAddr>) -> Problem {
        match self.count(address) {
            Ok(()) => unauthenticated("the token is unknown or has expired"),
            Err(problem) => problem,
        }
    }

    /// Fails if one unknown token more is too many.
    pub(crate) fn count(&self, address: Option<IpAddr>) -> Result<(), Problem> {
        self.guesses.count(address)?;
        tracing::warn!(?address, "authentication failed: unknown or expired token");
        Ok(())
    }
}

/// 401, with the way to prove who one is.
pub fn unauthenticated(detail: impl std::fmt::Display) -> Problem {
    Problem::new(Code::Unauthenticated, detail)
        .with_header(WWW_AUTHENTICATE, "Bearer realm=\"quartet\"")
}

/// RFC 6750 §2.1. Clients of SQS sign with a secret that a server has to know; they have the token as the
/// name of their key, and what they sign with it is not looked at.
fn token(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, rest) = value.trim().split_once(' ')?;
    let token = match scheme {
        "AWS4-HMAC-SHA256" => rest.split_once("Credential=")?.1.split(['/', ',']).next()?,
        _ if scheme.eq_ignore_ascii_case("bearer") => rest.trim(),
        _ => return None,
    };
    (!token.is_empty()).then_some(token)
}

/// A token without a scheme, as etcd clients send it.
fn bare_token(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(AUTHORIZATION)?.to_str().ok()?.trim();
    (!value.is_empty() && !value.contains(' ')).then_some(value)
}

/// What a browser has in its [`COOKIE`].
fn kept(headers: &HeaderMap) -> Option<&str> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs = cookies.flat_map(|value| value.split(';'));
    let token = pairs.find_map(|pair| pair.trim().strip_prefix(COOKIE)?.strip_prefix('='));
    token.filter(|token| !token.is_empty())
}

/// What a request shows of whoever sent it, in the form of `Authorization`: for a service that asks others on
/// its behalf.
#[must_use]
pub fn shown(headers: &HeaderMap) -> Option<HeaderValue> {
    if let Some(value) = headers.get(AUTHORIZATION) {
        return Some(value.clone());
    }
    let mut value = HeaderValue::try_from(format!("Bearer {}", kept(headers)?)).ok()?;
    value.set_sensitive(true);
    Some(value)
}

#[cfg(test)]
mod tests;
