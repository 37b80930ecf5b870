//! The position of a page of messages: one offset for each partition, written as `partition:offset,…`.

use std::collections::BTreeMap;

use api::broker::Message;
use api::problem::Code;
use chassis::problem::Problem;

pub(super) type Cursor = BTreeMap<u32, u64>;

/// One page of messages.
pub(super) struct MessagePage {
    pub(super) messages: Vec<Message>,
    /// The cursor of the next page, if there are further messages.
    pub(super) next: Option<String>,
}

pub(super) fn parse(text: &str) -> Result<Cursor, Problem> {
    let entries = text.split_terminator(',').map(|entry| {
        let (partition, offset) = entry.split_once(':')?;
        Some((partition.parse().ok()?, offset.parse().ok()?))
    });
    entries.collect::<Option<_>>().ok_or_else(|| {
        let detail = "`before` and `after` must have the form `partition:offset,…`";
        Problem::new(Code::InvalidRequest, detail)
    })
}

pub(super) fn text(cursor: &Cursor) -> String {
    let entries: Vec<_> =
        cursor.iter().map(|(partition, offset)| format!("{partition}:{offset}")).collect();
    entries.join(",")
}
