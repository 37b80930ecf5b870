//! The ways in which servers read a path.
//!
//! Servers differ in whether they ignore case, repeated and trailing slashes, `;parameters` and trailing
//! dots, and in how often they decode escapes. [`fold`] applies all of these at once, so two paths that
//! any such server takes for the same have the same folded form.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

/// Number of times that a chain of servers may decode a path.
const MAX_DECODINGS: usize = 3;
/// Distance between a fullwidth character and its ASCII counterpart.
const FULLWIDTH_OFFSET: u32 = 0xFEE0;

/// Returns the folded forms of a request's path. There are two if it has parameters, because servers
/// remove those either before or after decoding.
pub(crate) fn readings(path: &str) -> impl Iterator<Item = Cow<'_, str>> {
    let without_parameters = path.contains(';').then(|| {
        let segments: Vec<_> = path.split('/').map(name_of).collect();
        Cow::Owned(fold(&segments.join("/")).into_owned())
    });
    std::iter::once(fold(path)).chain(without_parameters)
}

/// Returns the folded form of a path. It has no trailing slash, and keeps `..` segments.
pub(crate) fn fold(path: &str) -> Cow<'_, str> {
    let is_plain = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'/');
    if path.bytes().all(is_plain) && !path.contains("//") {
        return path.trim_end_matches('/').into();
    }
    let mut text = path.to_owned();
    for _ in 0..MAX_DECODINGS {
        text = percent_decode_str(&text).decode_utf8_lossy().chars().map(narrow).collect();
    }
    // Some letters, such as the dotless i, become ASCII only in upper case.
    let text = text.to_uppercase().to_lowercase().replace("i\u{307}", "i");
    let is_blank = |c: char| c.is_whitespace() || c.is_control();
    let mut folded = String::new();
    for segment in text.split(['/', '\\']) {
        let name = match name_of(segment).trim_matches(is_blank) {
            ".." => "..",
            name => name.trim_end_matches(|c| c == '.' || is_blank(c)),
        };
        if !name.is_empty() {
            folded.extend(["/", name]);
        }
    }
    folded.into()
}

/// Returns true if a folded path can leave the prefix with which it starts.
pub(crate) fn has_parent_segment(folded: &str) -> bool {
    folded.split('/').any(|segment| segment == "..")
}

/// Returns a segment without its parameters, or whatever a second parser would take for a query.
fn name_of(segment: &str) -> &str {
    segment.split([';', '?', '#']).next().unwrap_or_default()
}

/// Maps a fullwidth character to ASCII, as Unicode normalization does.
fn narrow(c: char) -> char {
    match c {
        '\u{FF01}'..='\u{FF5E}' => char::from_u32(u32::from(c) - FULLWIDTH_OFFSET).unwrap_or(c),
        _ => c,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_one_path_fold_to_it() {
        for path in [
            "/admin/keys",
            "/admin/keys/",
            "/ADMIN/Keys",
            "//admin///keys",
            "/admin%2Fkeys",
            "/admin%5Ckeys",
            "/admin\\keys",
            "/%2561dmin/keys",
            "/admin;a=1/keys;b",
            "/admin;a%2Fb/keys",
            "/.;/admin./keys%20",
            "/adm%C4%B1n/%E2%84%AAeys",
            "/%EF%BD%81dmin/keys%3Fx",
        ] {
            assert!(readings(path).any(|reading| reading == "/admin/keys"), "{path}");
        }
        assert_eq!((fold("/"), fold("/admins/a.b")), ("".into(), "/admins/a.b".into()));
    }

    #[test]
    fn hidden_parent_segment_is_found() {
        for path in ["/a/..;/b", "/a/%252e%252e/b", "/a/..%5Cb", "/a/..%20/b"] {
            assert!(has_parent_segment(&fold(path)), "{path}");
        }
        assert!(!has_parent_segment(&fold("/a/v1...v2/..b/...")));
    }
}
