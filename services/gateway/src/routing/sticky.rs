//! Session affinity: the key or the cookie that keeps a client on one endpoint.

use std::fmt::Write as _;
use std::net::IpAddr;

use api::gateway::latest::StickySpec;
use http::header::{COOKIE, SET_COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue};
use resilience::balance::{Sticky, hash_of};
use resilience::system_random;

use crate::upstream::seed_of;

/// The compiled `sticky` of a route.
#[derive(Debug)]
pub(crate) enum Stickiness {
    /// Hashes the value of the header, or without one the client's address.
    Hash(Option<HeaderName>),
    Cookie {
        name: String,
        max_age_seconds: Option<u32>,
    },
}

/// The choices that stay the same for one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Session {
    /// A uniform value that selects the side of a traffic split.
    pub draw: u64,
    /// `None` for a client that has no cookie yet.
    pub sticky: Option<Sticky>,
}

impl Stickiness {
    pub(super) fn new(spec: &StickySpec) -> Self {
        match spec.cookie.clone() {
            Some(name) => Self::Cookie { name, max_age_seconds: spec.max_age_seconds },
            None => Self::Hash(spec.header.as_deref().and_then(|name| name.parse().ok())),
        }
    }

    pub(super) fn session(&self, headers: &HeaderMap, client: Option<IpAddr>) -> Session {
        match self {
            Self::Hash(header) => {
                let value = header.as_ref().and_then(|name| headers.get(name));
                let key = value.map_or_else(|| hash_of(&client), |value| hash_of(value.as_bytes()));
                Session { draw: key, sticky: Some(Sticky::Key(key)) }
            }
            Self::Cookie { name, .. } => read_cookie(headers, name)
                .unwrap_or_else(|| Session { draw: system_random(), sticky: None }),
        }
    }

    /// Sets the cookie in a response from `endpoint`, unless the client's already names that.
    pub(crate) fn set_cookie(
        &self,
        session: Session,
        endpoint: &str,
        is_secure: bool,
        response: &mut HeaderMap,
    ) {
        let Self::Cookie { name, max_age_seconds } = self else { return };
        let seed = seed_of(endpoint);
        if session.sticky == Some(Sticky::Endpoint(seed)) {
            return;
        }
        let mut cookie =
            format!("{name}={:016x}{seed:016x}; Path=/; HttpOnly; SameSite=Lax", session.draw);
        if let Some(seconds) = max_age_seconds {
            let _ = write!(cookie, "; Max-Age={seconds}");
        }
        if is_secure {
            cookie.push_str("; Secure");
        }
        if let Ok(cookie) = HeaderValue::try_from(cookie.into_bytes()) {
            response.append(SET_COOKIE, cookie);
        }
    }
}

fn read_cookie(headers: &HeaderMap, name: &str) -> Option<Session> {
    // Other cookies may have any bytes.
    let lines = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes);
    lines.flat_map(|line| line.split(|byte| *byte == b';')).find_map(|cookie| {
        let value = str::from_utf8(cookie).ok()?.trim().strip_prefix(name)?.strip_prefix('=')?;
        // The value has 16 hex digits each for the side of a split and for the endpoint.
        let (draw_hex, seed_hex) = value.split_at_checked(16)?;
        let draw = u64::from_str_radix(draw_hex, 16).ok()?;
        let seed = u64::from_str_radix(seed_hex, 16).ok()?;
        Some(Session { draw, sticky: Some(Sticky::Endpoint(seed)) })
    })
}
