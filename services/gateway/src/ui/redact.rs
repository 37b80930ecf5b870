//! Keeps credentials off the screen. This is not access control: the API returns the same data to
//! the same token.

/// Replacement for a secret.
pub(super) const HIDDEN: &str = "(hidden)";

/// Lowercase words that suggest a credential.
const MARKERS: [&str; 12] = [
    "secret",
    "password",
    "passwd",
    "token",
    "credential",
    "authorization",
    "bearer ",
    "private key",
    "private_key",
    "api_key",
    "api-key",
    "apikey",
];

/// Returns true if the name or the value suggests that the value is a credential.
pub(super) fn is_secret(name: &str, value: &str) -> bool {
    let has_marker = |text: &str| {
        let text = text.to_ascii_lowercase();
        MARKERS.iter().any(|marker| text.contains(marker))
    };
    let has_userinfo = value.split("://").skip(1).any(|rest| {
        rest.split(['/', ' ', '"']).next().is_some_and(|authority| authority.contains('@'))
    });
    has_marker(name) || has_marker(value) || has_userinfo || value.contains(api::auth::TOKEN_PREFIX)
}

/// Returns a URL or path without its user information and query.
pub(super) fn url(url: &str) -> String {
    let (url, query) = url.split_once('?').map_or((url, ""), |(url, _)| (url, "?…"));
    let Some((scheme, rest)) = url.split_once("://") else { return format!("{url}{query}") };
    let authority = rest.split('/').next().unwrap_or_default();
    let host = authority.rfind('@').map_or(0, |at| at + 1);
    format!("{scheme}://{}{query}", &rest[host..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_recognized_by_name_or_value() {
        assert!(is_secret("db/Password", "x") && is_secret("config", r#"{"api_key":"x"}"#));
        assert!(is_secret("dsn", "postgres://app:x@db/shop") && is_secret("ops", "qt_abc"));
        assert!(!is_secret("primary_key", "http://db/a@b"));
    }

    #[test]
    fn url_loses_user_information_and_query() {
        assert_eq!(url("https://me:x@host/a@b?sig=1"), "https://host/a@b?…");
        assert_eq!(url("/v1/price/{sku}"), "/v1/price/{sku}");
    }
}
