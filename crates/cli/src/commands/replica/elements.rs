//! `quartet replica elements`, and the text form of the elements of Redis collections and streams.

use api::replica::{CollectionChange, CollectionKind, Element, ElementsResponse, StreamStatus};

use super::super::{Session, or_dash};
use super::keys::ReadOptions;
use crate::output::{Listing, count, note, say};
use crate::url::key_bytes;

#[derive(Debug, clap::Args)]
pub(crate) struct ElementsArgs {
    /// Key of the hash, list, set, sorted set or stream.
    key: String,
    /// Redis database of the key.
    #[arg(long, default_value_t = 0, value_name = "N",
        value_parser = clap::value_parser!(u8).range(..i64::from(redis::DATABASES)))]
    database: u8,
    /// Maximum number of elements per page.
    #[arg(long, default_value_t = 100, value_name = "N")]
    limit: usize,
    /// Cursor of the next page, as the previous page printed it.
    #[arg(long, value_name = "CURSOR", allow_hyphen_values = true)]
    cursor: Option<String>,
    #[command(flatten)]
    options: ReadOptions,
}

pub(super) async fn run(session: &Session, args: ElementsArgs) -> anyhow::Result<()> {
    let key = [&redis::database_prefix(args.database), key_bytes(&args.key)?].concat();
    let request = session.replica()?.elements(&key, args.cursor.as_deref(), Some(args.limit));
    let Some(page) = session.call(args.options.add_to(request)).await? else { return Ok(()) };
    print_elements(&page);
    if let Some(stream) = &page.stream {
        print_groups(stream);
    }
    if let Some(cursor) = page.cursor {
        let size = count(page.length, "element");
        note!("the {} has {size}; continue with --cursor {cursor}", page.kind.as_str());
    }
    Ok(())
}

/// Returns a part of an element, which stays in base64 if it is not UTF-8.
fn text(text: Option<&String>, base64: Option<&String>) -> String {
    text.or(base64).cloned().unwrap_or_default()
}

fn field(element: &Element) -> String {
    text(element.field.as_ref(), element.field_base64.as_ref())
}

fn member(element: &Element) -> String {
    text(element.member.as_ref(), element.member_base64.as_ref())
}

fn value(element: &Element) -> String {
    text(element.value.as_ref(), element.value_base64.as_ref())
}

fn entry_fields(element: &Element) -> String {
    let mut pairs = Vec::new();
    for pair in &element.fields {
        let name = text(pair.field.as_ref(), pair.field_base64.as_ref());
        let value = text(pair.value.as_ref(), pair.value_base64.as_ref());
        pairs.push(format!("{name}={value}"));
    }
    pairs.join(" ")
}

fn print_elements(page: &ElementsResponse) {
    let listing = Listing::of(&page.elements);
    let listing = match page.kind {
        CollectionKind::Hash => listing.column("FIELD", field).column("VALUE", value),
        CollectionKind::List => {
            listing.column("INDEX", |element| or_dash(element.index)).column("VALUE", value)
        }
        CollectionKind::SortedSet => listing
            .column("MEMBER", member)
            .column("SCORE", |element| or_dash(element.score.as_ref())),
        CollectionKind::Stream => listing
            .column("ID", |element| or_dash(element.id.as_ref()))
            .column("FIELDS", entry_fields),
        _ => listing.column("MEMBER", member),
    };
    listing.print();
}

fn print_groups(stream: &StreamStatus) {
    if stream.groups.is_empty() {
        return;
    }
    say!("");
    Listing::of(&stream.groups)
        .column("GROUP", |group| text(group.name.as_ref(), group.name_base64.as_ref()))
        .column("CONSUMERS", |group| group.consumers)
        .column("PENDING", |group| group.pending)
        .column("LAG", |group| group.lag)
        .column("LAST DELIVERED", |group| &group.last_delivered_id)
        .print();
}

/// Returns the value of an item as text, or a description of a collection whose value is omitted.
pub(in crate::commands) fn item_text(item: &api::replica::Item) -> String {
    match item.content_type.as_deref().and_then(CollectionKind::of_omitted) {
        Some(kind) => format!("({}; see `quartet replica elements`)", kind.as_str()),
        None => text(item.value.as_ref(), item.value_base64.as_ref()),
    }
}

/// Summarizes a change in one line, such as `(hash of 200 elements: 2 written, 1 removed)`.
pub(super) fn change_text(change: &CollectionChange) -> String {
    let mut effects = Vec::new();
    if change.replaced {
        effects.push("replaced".to_owned());
    }
    if !change.written.is_empty() {
        effects.push(format!("{} written", change.written.len()));
    }
    if !change.removed.is_empty() {
        effects.push(format!("{} removed", change.removed.len()));
    }
    let separator = if effects.is_empty() { "" } else { ": " };
    let size = count(change.length, "element");
    format!("({} of {size}{separator}{})", change.kind.as_str(), effects.join(", "))
}
