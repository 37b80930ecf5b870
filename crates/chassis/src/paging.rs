//! Keyset pagination with an opaque `cursor`, as every list endpoint offers it.
//!
//! A cursor holds a position in the list, such as the last key of a page. Unlike an offset, it
//! neither skips nor duplicates an item when the list changes between two requests.

use std::num::NonZeroUsize;

use api::problem::Code;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::problem::Problem;

/// The first bytes of a cursor: its format version. They tell a cursor from a key or a number.
const FORMAT: &[u8] = b"c1";

/// The default and the maximum `limit` of a list whose pages are [bounded](PageQuery::bounded).
const DEFAULT_BOUNDED_ITEMS: usize = 100;
const MAX_BOUNDED_ITEMS: usize = 1_000;

/// Encodes a position as a cursor. No URL encoder changes it, because it is unpadded base64url.
#[must_use]
pub fn encode(position: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode([FORMAT, position].concat())
}

/// Returns the position that [`encode`] was given.
///
/// # Errors
/// 400 `invalid-request` if `cursor` is not a cursor.
pub fn decode(cursor: &str) -> Result<Vec<u8>, Problem> {
    let bytes = URL_SAFE_NO_PAD.decode(cursor).unwrap_or_default();
    bytes.strip_prefix(FORMAT).map(<[u8]>::to_vec).ok_or_else(invalid_cursor)
}

/// The 400 for a cursor that this list did not return.
#[must_use]
pub fn invalid_cursor() -> Problem {
    let detail =
        "invalid query parameter `cursor`: pass the `cursor` of the previous page unchanged";
    Problem::new(Code::InvalidRequest, detail)
}

/// The query parameters of a list. Other parameters are ignored, so a handler can extract both.
#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct PageQuery {
    /// Maximum number of items to return. By default, all.
    #[param(value_type = Option<u32>, minimum = 1)]
    limit: Option<usize>,
    /// The `cursor` of the previous page.
    cursor: Option<String>,
}

/// The OpenAPI description of a [`PageQuery`] that is [bounded](PageQuery::bounded).
#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "utoipa reads only the declaration")]
pub struct BoundedPageParameters {
    /// Maximum number of items to return, 1 to 1,000. Default: 100.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<u32>,
    /// The `cursor` of the previous page.
    cursor: Option<String>,
}

impl PageQuery {
    /// Returns the query of a list that never returns all items: 100 by default, and at most 1,000.
    ///
    /// # Errors
    /// 400 `invalid-request` for a larger limit.
    pub fn bounded(&self) -> Result<Self, Problem> {
        let limit = self.limit.unwrap_or(DEFAULT_BOUNDED_ITEMS);
        if limit > MAX_BOUNDED_ITEMS {
            let detail =
                format!("invalid query parameter `limit`: the maximum is {MAX_BOUNDED_ITEMS}");
            return Err(Problem::new(Code::InvalidRequest, detail));
        }
        Ok(Self { limit: Some(limit), cursor: self.cursor.clone() })
    }

    /// Sorts `items` by `key`, which must be unique, and keeps only the requested page. Returns the
    /// cursor of the next page if more items follow.
    ///
    /// # Errors
    /// 400 `invalid-request` for an invalid cursor or a limit of 0.
    pub fn page<T, K: AsRef<[u8]>>(
        &self,
        items: &mut Vec<T>,
        key: impl Fn(&T) -> K,
    ) -> Result<Option<String>, Problem> {
        let limit = NonZeroUsize::new(self.limit.unwrap_or(usize::MAX)).ok_or_else(|| {
            Problem::new(Code::InvalidRequest, "invalid query parameter `limit`: the minimum is 1")
        })?;
        if let Some(cursor) = self.cursor.as_deref().filter(|cursor| !cursor.is_empty()) {
            let last = decode(cursor)?;
            items.retain(|item| key(item).as_ref() > last.as_slice());
        }
        items.sort_by_cached_key(|item| key(item).as_ref().to_vec());
        if items.len() <= limit.get() {
            return Ok(None);
        }
        items.truncate(limit.get());
        Ok(items.last().map(|last| encode(key(last).as_ref())))
    }
}

/// A page of a list.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Paged<T> {
    #[serde(flatten)]
    list: T,
    /// Present if more items follow. Pass it as the query parameter `cursor` for the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

impl<T> Paged<T> {
    /// Adds the field `cursor` to the response `list`.
    pub fn new(list: T, cursor: Option<String>) -> Self {
        Self { list, cursor }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(query: &str, mut items: Vec<&str>) -> Result<(String, Option<String>), Problem> {
        let query: PageQuery = serde_urlencoded::from_str(query).unwrap();
        let cursor = query.page(&mut items, |item| *item)?;
        Ok((items.concat(), cursor))
    }

    #[test]
    fn cursor_of_any_bytes_needs_no_url_encoding() {
        let position: Vec<u8> = (0..=255).collect();
        let cursor = encode(&position);
        assert!(cursor.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)));
        assert_eq!(decode(&cursor).unwrap(), position);
    }

    #[test]
    fn next_page_follows_last_key_even_if_it_was_deleted() {
        let (items, cursor) = page("limit=2&cursor=", vec!["c", "a", "d", "b"]).unwrap();
        assert_eq!(items, "ab");
        let query = format!("limit=2&cursor={}", cursor.unwrap());
        assert_eq!(page(&query, vec!["d", "c"]).unwrap(), ("cd".to_owned(), None));
        assert_eq!(page("", vec!["b", "a"]).unwrap(), ("ab".to_owned(), None));
    }

    #[test]
    fn invalid_cursor_or_limit_is_rejected() {
        for query in ["cursor=abcd", "cursor=%2F", "cursor=10", "limit=0"] {
            assert_eq!(page(query, vec!["a"]).unwrap_err().code(), Code::InvalidRequest, "{query}");
        }
    }
}
