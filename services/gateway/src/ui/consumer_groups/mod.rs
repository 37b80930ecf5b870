//! The pages of consumer groups: the groups of Kafka clients, and the subscriptions of topics.

pub(super) mod kafka;
mod source;
pub(super) mod subscription;

use axum::response::Response;
use chassis::extract::Query;
use chassis::problem::Problem;
use maud::{Html, html};

pub(super) use self::source::{AllGroups, Subscriptions};
use super::clients::counts::ConsumerCount;
use super::context::PageContext;
use super::order::{Order, SortKey};
use super::page::{Flash, live, render_page};
use super::pager::Pager;
use super::{format, notation, paths};

const PATH: &str = "/ui/consumer-groups";
/// Number of groups that the overview shows.
const OVERVIEW_ROWS: usize = 5;
/// Number of topics that a row names.
const NAMED_TOPICS: usize = 3;

/// A Kafka group or a subscription in the common list.
struct GroupRow<'a> {
    name: &'a str,
    page: String,
    kind: &'static str,
    topics: Vec<&'a str>,
    state: Html,
    /// `None` if the broker itself delivers the messages, to a webhook or an exchange.
    consumers: Option<ConsumerCount>,
    /// `None` if no offset is committed, or the statistics cannot be read.
    lag: Option<u64>,
    /// The lag omits partitions that are down.
    is_lag_partial: bool,
}

impl GroupRow<'_> {
    fn sort_key(&self) -> SortKey<'_> {
        SortKey {
            name: self.name,
            depth: self.lag,
            consumers: self.consumers.map(|count| count.known),
        }
    }
}

impl AllGroups {
    fn rows(&self) -> Vec<GroupRow<'_>> {
        let mut rows: Vec<_> = self.kafka.iter().flatten().map(kafka::row).collect();
        if let Ok(subscriptions) = &self.subscriptions {
            for view in &subscriptions.available {
                rows.push(subscription::row(view, subscriptions, &self.consumers));
            }
            rows.extend(
                subscriptions.unavailable.iter().map(|id| subscription::unavailable_row(id)),
            );
        }
        rows
    }

    /// Names the parts of the list that are missing.
    fn warnings(&self) -> Html {
        html! {
            @if let Err(problem) = &self.kafka { p.problem { "Cannot list Kafka's groups: " (problem.details().detail) } }
            @match &self.subscriptions {
                Err(problem) => p.problem { "Cannot list the subscriptions: " (problem.details().detail) },
                Ok(subscriptions) if subscriptions.is_truncated => p.problem { "There are too many subscriptions to list them all. The page of each topic shows its own." },
                Ok(_) => {},
            }
        }
    }

    const fn is_complete(&self) -> bool {
        self.kafka.is_ok() && self.subscriptions.is_ok()
    }

    /// Renders the groups with the largest lag.
    pub(super) fn summary(&self) -> Html {
        let rows = self.rows();
        let rows = Order::Depth.sorted(&rows, GroupRow::sort_key);
        html! {
            (self.warnings())
            @if !rows.is_empty() {
                (table(None, &rows[..rows.len().min(OVERVIEW_ROWS)]))
                @if rows.len() > OVERVIEW_ROWS { p { a href=(PATH) { "All " (format::counted(rows.len() as u64, "consumer group")) } } }
            }
        }
    }
}

pub(super) async fn list(
    context: PageContext,
    Query(pager): Query<Pager>,
    flash: Flash,
) -> Result<Response, Problem> {
    let groups = AllGroups::read(&context, source::LIST_TIMEOUT).await;
    if let (Err(_), Err(problem)) = (&groups.kafka, &groups.subscriptions) {
        return Err(problem.details().clone().into());
    }
    let mut rows = groups.rows();
    rows.retain(|row| {
        pager.matches(row.name) || row.topics.iter().any(|topic| pager.matches(topic))
    });
    let rows = pager.order().sorted(&rows, GroupRow::sort_key);
    let (rows, links) = pager.select(&rows);
    let content = html! {
        (groups.warnings())
        @if !rows.is_empty() { (table(Some(&pager), rows)) (links) }
        @else if groups.is_complete() { p.quiet { "No matching consumer groups or subscriptions." } }
    };
    let main = html! {
        h1 { "Consumer groups" }
        (pager.filter_form("Group or topic contains", &Html::default()))
        (live("groups", &pager.order().title("Kafka groups and subscriptions", "lag"), &content))
    };
    Ok(render_page("Consumer groups", &flash, &main))
}

/// The columns can be sorted if the table has a `pager`.
fn table(pager: Option<&Pager>, rows: &[&GroupRow<'_>]) -> Html {
    let header = |label: &str, order| match pager {
        Some(pager) => pager.header(label, order),
        None => html! { th.number[order != Order::Name] { (label) } },
    };
    html! {
        table {
            thead {
                tr {
                    (header("Group", Order::Name)) (header("Lag", Order::Depth)) th { "State" } th { "Type" } th { "Topics" }
                    (header("Consumers", Order::Consumers))
                }
            }
            tbody {
                @for row in rows {
                    tr data-testid="group" {
                        td.label { a href=(row.page) { (notation::name(row.name)) } }
                        td.number { @if row.is_lag_partial { "≥ " } (format::maybe(row.lag, format::count)) }
                        td { (row.state) }
                        td.name { (row.kind) }
                        td {
                            (format::first_few(&row.topics, NAMED_TOPICS, |topic| html! { a href=(paths::topic(topic)) { (notation::name(topic)) } }))
                        }
                        td.number { @if let Some(count) = row.consumers { (count.render()) } @else { "–" } }
                    }
                }
            }
        }
    }
}
