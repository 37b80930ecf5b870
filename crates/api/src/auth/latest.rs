//! The current format of the token file, which adds rate limits and the roles `archive` and
//! `observe` to the released one.
//!
//! ```toml
//! [rate_limits.default]
//! requests_per_second = 100
//!
//! [rate_limits.users.kubernetes]
//! requests_per_second = "unlimited"
//!
//! [[token]]
//! name = "billing"
//! sha256 = "f2ca1bb6c7e907d06dafe4687e579fce76b37e4e93b7605022da52e6ccc26fd2"
//! roles = ["write"]
//! bytes_per_second = 1_048_576
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::num::{NonZeroU16, NonZeroU32};
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::Role;

const UNLIMITED: &str = "unlimited";
const EXPECTED_RATE: &str = "a whole number from 1 to 4294967295, or \"unlimited\"";

/// The contents of a token file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TokenFile {
    #[serde(default, skip_serializing_if = "RateLimitTables::is_empty")]
    pub rate_limits: RateLimitTables,
    #[serde(default, rename = "token")]
    pub tokens: Vec<TokenEntry>,
}

impl TokenFile {
    /// Returns the rate limit settings of each token name, without the defaults. Tokens with the same
    /// name share one limit, and the last entry that has a setting determines it.
    #[must_use]
    pub fn token_rate_limits(&self) -> BTreeMap<&str, RateLimit> {
        let mut limits = BTreeMap::<&str, RateLimit>::new();
        for token in &self.tokens {
            let limit = limits.entry(&token.name).or_default();
            *limit = token.rate_limit().or(*limit);
        }
        // A default that throttled Quartet's own services could make them lose their leases.
        for token in self.tokens.iter().filter(|token| token.is_for_service()) {
            let limit = limits.entry(&token.name).or_default();
            *limit = limit.or(RateLimit::UNLIMITED);
        }
        limits
    }
}

/// One token: the fields of [`super::TokenEntry`], and those of its [`RateLimit`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TokenEntry {
    pub name: String,
    pub sha256: String,
    pub roles: Vec<TokenRole>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prefixes: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<Rate>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<Rate>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub burst_seconds: Option<NonZeroU16>,
}

impl TokenEntry {
    const fn rate_limit(&self) -> RateLimit {
        RateLimit {
            requests_per_second: self.requests_per_second,
            bytes_per_second: self.bytes_per_second,
            burst_seconds: self.burst_seconds,
        }
    }

    /// Returns true if the token is valid only for Quartet's own keys and queues.
    fn is_for_service(&self) -> bool {
        let is_internal =
            |prefix: &String| prefix.starts_with("quartet/") || prefix.starts_with("quartet.");
        !self.prefixes.is_empty() && self.prefixes.iter().all(is_internal)
    }
}

/// A role in a token file: a [`Role`], or one that only the chassis checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum TokenRole {
    /// See [`Role::Read`].
    Read,
    /// See [`Role::Write`].
    Write,
    /// See [`Role::Consume`].
    Consume,
    /// See [`Role::Admin`].
    Admin,
    /// Download the base backups and the changes of a continuous backup, which cover all names.
    Archive,
    /// See what [`Role::Read`] shows, but join no queue group, reply to no request, run no script and
    /// hold no lease.
    Observe,
}

impl TokenRole {
    /// All roles.
    pub const ALL: &[Self] =
        &[Self::Read, Self::Write, Self::Consume, Self::Admin, Self::Archive, Self::Observe];

    /// Returns the corresponding [`Role`], which `archive` and `observe` do not have.
    #[must_use]
    pub const fn to_role(self) -> Option<Role> {
        match self {
            Self::Read => Some(Role::Read),
            Self::Write => Some(Role::Write),
            Self::Consume => Some(Role::Consume),
            Self::Admin => Some(Role::Admin),
            Self::Archive | Self::Observe => None,
        }
    }

    /// Returns the name of the role in the token file.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Observe => "observe",
            _ => self.to_role().map_or("archive", Role::as_str),
        }
    }
}

/// The default rate limit, and the overrides for clients that have no entry in the token file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct RateLimitTables {
    /// The limit of each authenticated client, unless an override replaces a setting.
    pub default: RateLimit,
    /// Overrides for the coordinator's etcd-style users, by user name.
    pub users: BTreeMap<String, RateLimit>,
    /// Overrides for client certificates, by common name.
    pub certificates: BTreeMap<String, RateLimit>,
    /// Overrides for the JSON Web Tokens of the gateway's routes, by `sub` claim.
    pub subjects: BTreeMap<String, RateLimit>,
}

impl RateLimitTables {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The rate limit of one client on one node. An absent setting is inherited from the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct RateLimit {
    pub requests_per_second: Option<Rate>,
    /// The sum of request and response bytes per second.
    pub bytes_per_second: Option<Rate>,
    /// The number of seconds for which an unused rate accumulates. The default is 1.
    pub burst_seconds: Option<NonZeroU16>,
}

impl RateLimit {
    const UNLIMITED: Self = Self {
        requests_per_second: Some(Rate::UNLIMITED),
        bytes_per_second: Some(Rate::UNLIMITED),
        burst_seconds: None,
    };

    /// Takes each absent setting from `fallback`.
    #[must_use]
    pub fn or(self, fallback: Self) -> Self {
        Self {
            requests_per_second: self.requests_per_second.or(fallback.requests_per_second),
            bytes_per_second: self.bytes_per_second.or(fallback.bytes_per_second),
            burst_seconds: self.burst_seconds.or(fallback.burst_seconds),
        }
    }

    /// Returns true if the request rate or the byte rate has a limit.
    #[must_use]
    pub fn is_limited(self) -> bool {
        let rates = [self.requests_per_second, self.bytes_per_second];
        rates.into_iter().flatten().any(|rate| rate != Rate::UNLIMITED)
    }
}

/// A positive number per second, or `"unlimited"`. 0 is invalid, because it could mean either
/// "nothing" or "no limit".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate(Option<NonZeroU32>);

impl Rate {
    /// The rate that exempts a client from the default.
    pub const UNLIMITED: Self = Self(None);

    /// Returns the number per second, or `None` if it is unlimited.
    #[must_use]
    pub fn per_second(self) -> Option<u32> {
        self.0.map(NonZeroU32::get)
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(number) => write!(f, "{number}"),
            None => f.write_str(UNLIMITED),
        }
    }
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.eq_ignore_ascii_case(UNLIMITED) {
            return Ok(Self::UNLIMITED);
        }
        match text.replace('_', "").parse() {
            Ok(number) => Ok(Self(Some(number))),
            Err(_) => Err(format!("expected {EXPECTED_RATE}")),
        }
    }
}

impl Serialize for Rate {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.per_second() {
            Some(number) => serializer.serialize_u32(number),
            None => serializer.serialize_str(UNLIMITED),
        }
    }
}

impl<'de> Deserialize<'de> for Rate {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(RateVisitor)
    }
}

struct RateVisitor;

impl de::Visitor<'_> for RateVisitor {
    type Value = Rate;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(EXPECTED_RATE)
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Rate, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Rate, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Rate, E> {
        text.parse().map_err(E::custom)
    }
}
