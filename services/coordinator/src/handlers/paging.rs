//! `limit` and `cursor` for lists that are streamed from the store.
//!
//! A cursor holds the position of the first item of the next page, so a scan can start there.

use std::sync::Arc;

use bytes::Bytes;
use chassis::paging;
use chassis::problem::Problem;
use serde::Serialize;

use super::json_body::{Brackets, JsonBody};
use super::params::{Params, invalid};
use crate::store::{RangeScan, Record};

/// The parameters of a list without filters.
pub(super) const LIST_PARAMS: &[&str] = &["limit", "cursor", "consistency"];

/// The part of a list that a request selects.
pub(super) struct PageRequest {
    limit: Option<usize>,
    /// The position of the first item. `None` on the first page.
    pub(super) start: Option<Bytes>,
}

impl PageRequest {
    pub(super) fn parse(params: &Params) -> Result<Self, Problem> {
        match params.number("limit")? {
            Some(0) => Err(invalid("limit must be at least 1; omit it to list everything")),
            limit => Ok(Self { limit, start: cursor(params)? }),
        }
    }

    pub(super) const fn is_whole_list(&self) -> bool {
        self.limit.is_none() && self.start.is_none()
    }

    /// As [`body`](Self::body), for all waiters of a lock or an election.
    pub(super) fn wait_queue_body<T: Serialize>(
        &self,
        head: &impl Serialize,
        queue: RangeScan,
        convert: impl Fn(Arc<Record>) -> T + Send + 'static,
    ) -> JsonBody {
        let position = |record: &Arc<Record>| {
            [&record.create_revision.0.to_be_bytes()[..], &record.key[..]].concat()
        };
        let start = self.start.clone().unwrap_or_default();
        let waiters = queue.skip_while(move |record| position(record)[..] < start[..]);
        self.body(head, waiters, position, convert)
    }

    /// Encodes `head`, whose last field is an empty list, with one page in that list. `items` must
    /// begin at [`start`](Self::start).
    pub(super) fn body<I: Iterator + Send + 'static, T: Serialize>(
        &self,
        head: &impl Serialize,
        items: I,
        position: impl Fn(&I::Item) -> Vec<u8> + Send + 'static,
        convert: impl Fn(I::Item) -> T + Send + 'static,
    ) -> JsonBody {
        let page = Limited { items: items.fuse(), remaining: self.limit.unwrap_or(usize::MAX) };
        let mut body = JsonBody::default();
        body.unclosed(head, "]}").list(Brackets::NONE, page, convert, move |page, chunk| {
            chunk.push(b']');
            if let Some(next) = page.items.next() {
                chunk
                    .extend(format!(r#","cursor":"{}""#, paging::encode(&position(&next))).bytes());
            }
            chunk.push(b'}');
        });
        body
    }
}

/// Returns the position in the parameter `cursor`. An empty one selects the first page.
pub(super) fn cursor(params: &Params) -> Result<Option<Bytes>, Problem> {
    let Some(cursor) = params.bytes("cursor").filter(|cursor| !cursor.is_empty()) else {
        return Ok(None);
    };
    let position = paging::decode(&String::from_utf8_lossy(&cursor))?;
    Ok(Some(Bytes::from(position)))
}

/// Like [`std::iter::Take`], with access to the items after the limit.
struct Limited<I> {
    items: I,
    remaining: usize,
}

impl<I: Iterator> Iterator for Limited<I> {
    type Item = I::Item;

    fn next(&mut self) -> Option<I::Item> {
        self.remaining = self.remaining.checked_sub(1)?;
        self.items.next()
    }
}
