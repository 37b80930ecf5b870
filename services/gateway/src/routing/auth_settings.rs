//! Validation of a route's `auth`.

use std::collections::BTreeSet;

use api::gateway::MAX_TIMEOUT_MS;
use api::gateway::latest::{AuthSpec, BasicAuthSpec, ForwardAuthSpec, JwtAuthSpec};
use http::HeaderName;
use http::header::HOST;

use super::application_settings::{require, within};
use super::validation::{InvalidRoute, header_name};
use crate::message::headers::{is_gateway_managed, is_hop_by_hop};
use crate::message::trusted_proxies::parse_network;
use crate::route_auth::{Remote, parse_hash};

const MAX_USERS: usize = 1000;
const MAX_NAME_BYTES: usize = 256;
const MAX_NETWORKS: usize = 1000;
/// Maximum length of each list of issuers, audiences, headers or cookies.
const MAX_AUTH_LIST_ITEMS: usize = 16;
const MAX_COOKIE_NAME_BYTES: usize = 256;

const URL: &str = "be an http or https URL without a user name";

pub(super) fn check(auth: &AuthSpec) -> Result<(), InvalidRoute> {
    const NETWORKS: &str = "list at most 1000 IP addresses and CIDR ranges, such as 10.0.0.0/8";
    let are_networks = |list: &[String]| {
        list.len() <= MAX_NETWORKS && list.iter().all(|network| parse_network(network).is_some())
    };
    require(
        *auth != AuthSpec::default(),
        "auth",
        "have `tokens`, `jwt`, `basic`, `forward`, or an entry in `allow` or `deny`",
    )?;
    require(are_networks(&auth.allow), "auth.allow", NETWORKS)?;
    require(are_networks(&auth.deny), "auth.deny", NETWORKS)?;
    if let Some(jwt) = &auth.jwt {
        check_jwt(jwt)?;
        check_additional_issuers(jwt)?;
    }
    if let Some(basic) = &auth.basic {
        check_basic(basic)?;
    }
    if let Some(forward) = &auth.forward {
        check_forward(forward)?;
    }
    Ok(())
}

fn check_basic(basic: &BasicAuthSpec) -> Result<(), InvalidRoute> {
    let is_text =
        |text: &str| (1..=MAX_NAME_BYTES).contains(&text.len()) && !text.contains(char::is_control);
    let field = "auth.basic.users";
    require((1..=MAX_USERS).contains(&basic.users.len()), field, "have 1 to 1000 users")?;
    for (user, hash) in &basic.users {
        require(
            is_text(user) && !user.contains(':'),
            field,
            "have names of 1 to 256 bytes without `:` or control characters",
        )?;
        if hash == api::plan::HIDDEN {
            return Err(InvalidRoute::HiddenHash { user: user.clone() });
        }
        if parse_hash(hash).is_none() {
            return Err(InvalidRoute::PasswordHash { user: user.clone() });
        }
    }
    require(
        basic.realm.as_deref().is_none_or(|realm| is_text(realm) && !realm.contains(['"', '\\'])),
        "auth.basic.realm",
        "have 1 to 256 bytes without quotes, backslashes or control characters",
    )
}

fn check_jwt(jwt: &JwtAuthSpec) -> Result<(), InvalidRoute> {
    require(Remote::parse(&jwt.jwks_url).is_ok(), "auth.jwt.jwks_url", URL)?;
    require(!jwt.issuer.is_empty(), "auth.jwt.issuer", "not be empty")?;
    require(!jwt.audience.is_empty(), "auth.jwt.audience", "not be empty")?;
    require(
        are_audiences(&jwt.additional_audiences),
        "auth.jwt.additional_audiences",
        "list at most 16 audiences that are not empty",
    )?;
    require(
        jwt.cookie.as_deref().is_none_or(is_cookie_name),
        "auth.jwt.cookie",
        "be a cookie name of at most 256 characters",
    )?;
    require(
        within(jwt.max_claims_bytes, 0..=65_536),
        "auth.jwt.max_claims_bytes",
        "be 0 to 65536",
    )?;
    require(within(jwt.leeway_seconds, 0..=3_600), "auth.jwt.leeway_seconds", "be 0 to 3600")?;
    require(within(jwt.refresh_seconds, 1..=86_400), "auth.jwt.refresh_seconds", "be 1 to 86400")
}

fn check_additional_issuers(jwt: &JwtAuthSpec) -> Result<(), InvalidRoute> {
    require(
        jwt.additional_issuers.len() <= MAX_AUTH_LIST_ITEMS,
        "auth.jwt.additional_issuers",
        "list at most 16 issuers",
    )?;
    let mut names = BTreeSet::from([&jwt.issuer]);
    for additional in &jwt.additional_issuers {
        let audiences = additional.audiences.as_deref();
        require(
            Remote::parse(&additional.jwks_url).is_ok(),
            "auth.jwt.additional_issuers[].jwks_url",
            URL,
        )?;
        require(
            !additional.issuer.is_empty(),
            "auth.jwt.additional_issuers[].issuer",
            "not be empty",
        )?;
        require(
            names.insert(&additional.issuer),
            "auth.jwt.additional_issuers[].issuer",
            "differ from the route's other issuers",
        )?;
        require(
            audiences.is_none_or(|list| !list.is_empty() && are_audiences(list)),
            "auth.jwt.additional_issuers[].audiences",
            "list 1 to 16 audiences that are not empty",
        )?;
    }
    Ok(())
}

fn check_forward(forward: &ForwardAuthSpec) -> Result<(), InvalidRoute> {
    for name in &forward.headers {
        let field = "auth.forward.headers";
        let parsed = header_name(field, name)?;
        if parsed == HOST || is_hop_by_hop(&parsed) || is_gateway_managed(&parsed) {
            return Err(InvalidRoute::ManagedHeader { field, name: name.clone() });
        }
    }
    let cookies = forward.cookies.as_deref().unwrap_or_default();
    require(Remote::parse(&forward.url).is_ok(), "auth.forward.url", URL)?;
    require(
        forward.headers.len() <= MAX_AUTH_LIST_ITEMS,
        "auth.forward.headers",
        "list at most 16 headers",
    )?;
    require(
        cookies.len() <= MAX_AUTH_LIST_ITEMS
            && cookies.iter().all(|pattern| is_cookie_pattern(pattern)),
        "auth.forward.cookies",
        "list at most 16 cookie names, which may have a `*` only at the end",
    )?;
    require(
        within(forward.timeout_ms, 1..=MAX_TIMEOUT_MS),
        "auth.forward.timeout_ms",
        "be 1 to 120000",
    )
}

fn are_audiences(list: &[String]) -> bool {
    list.len() <= MAX_AUTH_LIST_ITEMS && list.iter().all(|audience| !audience.is_empty())
}

/// A cookie name has the syntax of a header name (RFC 6265 §4.1.1).
fn is_cookie_name(name: &str) -> bool {
    name.len() <= MAX_COOKIE_NAME_BYTES && name.parse::<HeaderName>().is_ok()
}

fn is_cookie_pattern(pattern: &str) -> bool {
    let prefix = pattern.strip_suffix('*').unwrap_or(pattern);
    is_cookie_name(pattern) && !prefix.contains('*')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_setting_is_rejected_by_name() {
        let validate = |setting: &str| {
            let auth = format!(
                "jwt.jwks_url = 'http://a'\njwt.issuer = 'a'\njwt.audience = 'a'\n\
                 forward.url = 'http://a'\n{setting}"
            );
            check(&toml::from_str(&auth).unwrap()).map_err(|error| error.to_string())
        };
        for valid in ["forward.cookies = []", "forward.cookies = ['a', '__Host-b*']"] {
            assert_eq!(validate(valid), Ok(()));
        }
        for setting in [
            "jwt.additional_audiences = ['']",
            "jwt.additional_issuers = [{ issuer = 'a', jwks_url = 'http://b' }]",
            "jwt.additional_issuers = [{ issuer = '', jwks_url = 'http://b' }]",
            "jwt.additional_issuers = [{ issuer = 'b', jwks_url = 'b' }]",
            "jwt.additional_issuers = [{ issuer = 'b', jwks_url = 'http://b', audiences = [] }]",
            "jwt.cookie = 'a=b'",
            "jwt.max_claims_bytes = 65537",
            "forward.cookies = ['a*b']",
            "forward.cookies = ['']",
        ] {
            let field = setting.split(' ').next().unwrap();
            let error = validate(setting).unwrap_err();
            assert!(error.starts_with(&format!("auth.{field}")), "{setting}: {error}");
        }
    }
}
