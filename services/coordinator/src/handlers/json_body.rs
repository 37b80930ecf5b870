//! JSON responses whose lists are encoded while the client reads them.

use std::sync::Arc;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use serde::Serialize;

use super::App;
use super::chunked_body::{ChunkedBody, FIRST_CHUNK_BYTES};
use crate::store::{OpResult, RangeReads, Record, Revision, TxnResult};

/// The encoded size of a record without its key and value, roughly.
const RECORD_BYTES: usize = 100;

/// A JSON document, built from left to right.
#[derive(Default)]
pub(super) struct JsonBody(ChunkedBody);

impl JsonBody {
    /// Appends JSON text.
    pub(super) fn text(&mut self, text: &str) -> &mut Self {
        self.0.push(text.into());
        self
    }

    pub(super) fn value(&mut self, value: &impl Serialize) -> &mut Self {
        self.unclosed(value, "")
    }

    /// Appends a value without `end`, its closing brackets, so that fields or items can follow.
    pub(super) fn unclosed(&mut self, value: &impl Serialize, end: &str) -> &mut Self {
        let mut encoded = Vec::new();
        write(&mut encoded, value);
        debug_assert!(encoded.ends_with(end.as_bytes()), "the value must end with {end}");
        encoded.truncate(encoded.len() - end.len());
        self.0.push(encoded);
        self
    }

    /// Appends items separated by commas.
    pub(super) fn items<I>(&mut self, items: I) -> &mut Self
    where
        I: Iterator<Item: Serialize> + Send + 'static,
    {
        self.list(Brackets::NONE, items, |item| item, |_, _| {})
    }

    /// Appends items in `brackets`, or nothing if there are none.
    pub(super) fn optional_items<I>(&mut self, brackets: Brackets, items: I) -> &mut Self
    where
        I: Iterator<Item: Serialize> + Send + 'static,
    {
        self.list(brackets, items, |item| item, |_, _| {})
    }

    /// As [`optional_items`](Self::optional_items), with each item converted by `convert`. `finish`
    /// appends what is known only after the last item.
    pub(super) fn list<I: Iterator + Send + 'static, T: Serialize>(
        &mut self,
        brackets: Brackets,
        mut items: I,
        convert: impl Fn(I::Item) -> T + Send + 'static,
        finish: impl Fn(&mut I, &mut Vec<u8>) + Send + 'static,
    ) -> &mut Self {
        let mut is_empty = true;
        self.0.push_list(move |chunk| {
            let Some(item) = items.next() else {
                chunk.extend_from_slice(if is_empty { "" } else { brackets.close }.as_bytes());
                finish(&mut items, chunk);
                return false;
            };
            chunk.extend_from_slice(if is_empty { brackets.open } else { "," }.as_bytes());
            is_empty = false;
            write(chunk, &convert(item));
            true
        });
        self
    }

    /// `revision` is that of the store which the lists are read from.
    pub(super) fn into_body(self, app: &App, revision: Revision) -> Body {
        self.0.into_body(app, revision)
    }

    /// A response of the native API. See [`into_body`](Self::into_body).
    pub(super) fn into_response(self, app: &App, revision: Revision) -> Response {
        ([(header::CONTENT_TYPE, "application/json")], self.into_body(app, revision))
            .into_response()
    }

    #[cfg(test)]
    pub(super) fn into_text(mut self) -> String {
        String::from_utf8(self.0.chunk(usize::MAX).into()).unwrap()
    }
}

/// The text around a list that is not empty.
#[derive(Clone, Copy, Debug)]
pub(super) struct Brackets {
    open: &'static str,
    close: &'static str,
}

impl Brackets {
    pub(super) const NONE: Self = Self { open: "", close: "" };

    /// An optional field whose opening text, such as `,"prev_kv":`, is `open`.
    pub(super) const fn field(open: &'static str) -> Self {
        Self { open, close: "" }
    }

    /// An array whose opening text, such as `,"kvs":[`, is `open`.
    pub(super) const fn array(open: &'static str) -> Self {
        Self { open, close: "]" }
    }
}

fn write(chunk: &mut Vec<u8>, value: &impl Serialize) {
    serde_json::to_writer(chunk, value).expect("serializing a response cannot fail");
}

/// Returns true if these records fit into one chunk. The hot paths then serialize the response
/// directly.
pub(super) fn are_few(records: &[Arc<Record>]) -> bool {
    records_bytes(records) <= FIRST_CHUNK_BYTES
}

/// As [`are_few`], for all records that a transaction returns.
pub(super) fn is_small(result: &TxnResult, reads: &RangeReads) -> bool {
    reads.is_complete() && txn_bytes(result) <= FIRST_CHUNK_BYTES
}

fn records_bytes(records: &[Arc<Record>]) -> usize {
    records.iter().map(|record| RECORD_BYTES + record.key.len() + record.value.len()).sum()
}

fn txn_bytes(result: &TxnResult) -> usize {
    let bytes = |result: &OpResult| match result {
        OpResult::Range(range) => records_bytes(&range.records),
        OpResult::Put { previous, .. } => records_bytes(previous.as_slice()),
        OpResult::Delete { previous, .. } => records_bytes(previous),
        OpResult::Txn(nested) => txn_bytes(nested),
    };
    result.results.iter().map(bytes).sum()
}

/// A result with every kind of operation and with deferred reads, for comparing encodings.
#[cfg(test)]
pub(super) fn sample_txn() -> (TxnResult, RangeReads) {
    use crate::store::{
        Author, Command, Delete, KeyRange, LeaseId, Op, Put, RangeQuery, Reply, Stamp, Store, Txn,
    };
    let put = |key: String| {
        let value = Some("\"v\"".into());
        let lease = Some(LeaseId::NONE);
        Op::Put(Put { key: key.into(), value, lease, previous: true })
    };
    let txn = |success| Txn { success, ..Txn::default() };
    let range = |prefix: &'static str| KeyRange::prefix(prefix.into());
    let read = |prefix, limit, keys_only| {
        Op::Range(RangeQuery { limit, keys_only, ..RangeQuery::of(range(prefix)) })
    };
    let delete = |prefix| Op::Delete(Delete { range: range(prefix), previous: true });
    let mut store = Store::default();
    let mut reads = RangeReads::deferring();
    let stamp = Stamp { now_ms: 0, quota_bytes: u64::MAX };
    store.apply(stamp, Command::Txn(txn((0..9000).map(|key| put(key.to_string())).collect())));
    let nested = txn(vec![read("1", 2, false), read("x", 0, false), Op::Txn(txn(vec![]))]);
    let mut ops = vec![read("2", 1, false), read("", 0, true), Op::Txn(nested)];
    ops.extend([put("1".into()), put("new".into()), delete("22"), delete("x")]);
    let logged = crate::store::LoggedCommand::new(Author::Node, stamp, Command::Txn(txn(ops)));
    match store.apply_logged(logged, &mut reads) {
        Reply::Txn(Ok(result)) => (result, reads),
        reply => panic!("{reply:?}"),
    }
}
