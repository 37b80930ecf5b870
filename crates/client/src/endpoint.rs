//! The syntax of endpoints, which `QUARTET_ENDPOINT` has for this crate and for the CLI.

use url::Url;

use crate::Error;

/// Parses endpoints that are separated by commas or whitespace.
///
/// # Errors
///
/// Fails if the list has no endpoint, or if [`parse`] rejects one.
pub fn parse_list(text: &str) -> Result<Vec<Url>, Error> {
    let is_separator = |character: char| character == ',' || character.is_whitespace();
    let items = text.split(is_separator).filter(|item| !item.is_empty());
    let urls = items.map(parse).collect::<Result<Vec<_>, _>>()?;
    if urls.is_empty() {
        return Err(Error::invalid("expected a URL or host:port"));
    }
    Ok(urls)
}

/// Parses one endpoint. The scheme defaults to `http`, and slashes at the end of a path are removed.
///
/// # Errors
///
/// Fails unless the text has the form `[http[s]://]host[:port][/path]`. The error does not quote the
/// text, which may contain a credential.
pub fn parse(text: &str) -> Result<Url, Error> {
    let full = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    let mut url =
        Url::parse(&full).map_err(|error| Error::invalid(format!("not a URL: {error}")))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(Error::invalid("the scheme must be http or https"));
    }
    if url.query().is_some() || url.fragment().is_some() {
        return Err(Error::invalid("the URL must not have a query or a fragment"));
    }
    let path = url.path().trim_end_matches('/').to_owned();
    url.set_path(&path);
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_accepts_any_separators_and_missing_schemes() {
        for text in
            ["a:1,https://b/edge", " a:1 , https://b/edge/ ,", "http://a:1/\r\nHTTPS://B/edge//"]
        {
            let urls = parse_list(text).unwrap();
            let urls: Vec<_> = urls.iter().map(Url::as_str).collect();
            assert_eq!(urls, ["http://a:1/", "https://b/edge"], "{text}");
        }
    }

    #[test]
    fn list_without_valid_endpoint_is_rejected() {
        for text in ["", " , ", "a:port", "ftp://host", "http://host/?a", "a:1,http://host/#a"] {
            assert!(parse_list(text).is_err(), "{text}");
        }
    }
}
