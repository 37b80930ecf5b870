//! The page that finds the messages of a topic by offset, time and key. It does not refresh itself,
//! because a search for a key reads many messages.

use std::time::Duration;

use api::broker::{PartitionView, TopicView};
use api::problem::Code;
use axum::response::Response;
use chassis::extract::{Path, Query};
use chassis::problem::Problem;
use maud::{Html, html};
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::cursor::{self, MessagePage};
use super::onward::{self, Start};
use super::partition_reader::{PAGE_MESSAGES, PartitionReader};
use super::{SERVICE, partitions_down, recent};
use crate::ui::context::PageContext;
use crate::ui::notation::{link, unescaped};
use crate::ui::page::{Flash, render_page};
use crate::ui::paths;

/// The time after which the requests for one page are abandoned.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The fields of the form, and the position of a further page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::ui) struct SearchQuery {
    partition: String,
    offset: String,
    time: String,
    key: String,
    /// The cursor of a search without an offset or a time, which runs from newest to oldest.
    before: String,
    /// The cursor of any other search.
    after: String,
}

fn invalid(detail: impl std::fmt::Display) -> Problem {
    Problem::new(Code::InvalidRequest, detail)
}

impl SearchQuery {
    /// Returns `None` if the search starts at the newest message.
    fn start(&self) -> Result<Option<Start>, Problem> {
        if !self.after.is_empty() {
            return Ok(Some(Start::Cursor(cursor::parse(&self.after)?)));
        }
        match (self.offset.trim(), self.time.trim()) {
            ("", "") => Ok(None),
            (offset, "") => match offset.parse() {
                Ok(offset) => Ok(Some(Start::Offset(offset))),
                Err(_) => Err(invalid("the offset must be a whole number, such as 42")),
            },
            ("", time) => match parse_time(time) {
                Some(time) => Ok(Some(Start::Time(time))),
                None => Err(invalid("write the time as 2026-01-31 12:00, or as in RFC 3339")),
            },
            _ => Err(invalid("enter an offset or a time, not both")),
        }
    }

    fn partitions(&self, topic: &TopicView) -> Result<Vec<PartitionView>, Problem> {
        if self.partition.is_empty() {
            return Ok(topic.partition_stats.clone());
        }
        let mut partitions = topic.partition_stats.iter();
        match partitions.find(|stats| stats.partition.to_string() == self.partition) {
            Some(stats) => Ok(vec![*stats]),
            None => Err(invalid(format!("partition {} does not exist or is down", self.partition))),
        }
    }

    fn first_page(&self, topic: &str) -> String {
        let fields = [
            ("partition", self.partition.as_str()),
            ("offset", self.offset.as_str()),
            ("time", self.time.as_str()),
            ("key", self.key.as_str()),
        ];
        link(&format!("{}/messages", paths::topic(topic)), &fields)
    }

    fn form(&self, topic: &TopicView) -> Html {
        html! {
            form.row.search method="get" action={ (paths::topic(&topic.name)) "/messages" } {
                label {
                    "Partition"
                    select name="partition" {
                        option value="" { "All" }
                        @for number in 0..topic.partitions { option selected[number.to_string() == self.partition] { (number) } }
                    }
                }
                label { "From offset" input name="offset" value=(self.offset) size="10" inputmode="numeric" autocomplete="off"; }
                label { "From time (UTC)" input name="time" value=(self.time) size="22" placeholder="2026-01-31 12:00" autocomplete="off"; }
                label { "With key" input name="key" value=(self.key) autocomplete="off"; }
                button { "Find messages" }
            }
        }
    }
}

/// Converts a time to RFC 3339. It may lack the zone, which is then UTC, the seconds, or the time of day.
fn parse_time(text: &str) -> Option<String> {
    let text = text.to_uppercase();
    let text = text.trim_end_matches("UTC").trim_end_matches('Z').trim_end();
    let text = text.replacen(' ', "T", 1).replace(' ', "");
    let mut candidates = ["", "Z", ":00Z", "T00:00:00Z"].iter().map(|end| format!("{text}{end}"));
    candidates.find(|candidate| OffsetDateTime::parse(candidate, &Rfc3339).is_ok())
}

pub(in crate::ui) async fn page(
    context: PageContext,
    Path(name): Path<String>,
    Query(query): Query<SearchQuery>,
    flash: Flash,
) -> Result<Response, Problem> {
    let broker = context.reader(SERVICE).await?;
    let topic: TopicView = broker.get(&paths::topic_api(&name)).await?;
    let key = unescaped(query.key.as_bytes());
    let reader = PartitionReader::new(&broker, &name, (!key.is_empty()).then_some(&key[..]));
    let search = Box::pin(results(&context, &reader, &topic, &query));
    let results = tokio::time::timeout(TIMEOUT, search).await.unwrap_or_else(|_| {
        Err(Problem::new(Code::Unavailable, "the search took too long; select one partition"))
    });
    let main = html! {
        h1 { "Messages of " a href=(paths::topic(&name)) { (name) } }
        (query.form(&topic))
        section #messages {
            @match &results {
                Ok(results) => (results),
                Err(problem) => p.problem role="alert" { (problem.details().detail) },
            }
        }
    };
    Ok(render_page(&format!("Topics: {name}"), &flash, &main))
}

async fn results(
    context: &PageContext,
    reader: &PartitionReader<'_>,
    topic: &TopicView,
    query: &SearchQuery,
) -> Result<Html, Problem> {
    let partitions = query.partitions(topic)?;
    let start = query.start()?;
    let MessagePage { messages, next } = match &start {
        Some(start) => onward::read(reader, &partitions, start).await?,
        None => recent::read(reader, &partitions, &query.before).await?,
    };
    let is_onward = start.is_some();
    let first_page = query.first_page(&topic.name);
    let cursor_parameter = if is_onward { "after" } else { "before" };
    let is_unfinished = reader.key.is_some() && next.is_some() && messages.len() < PAGE_MESSAGES;
    Ok(html! {
        h2 { @if is_onward { "Oldest first" } @else { "Newest first" } (partitions_down(topic)) }
        @if !messages.is_empty() { (context.dashboard.topic_messages(&topic.name, &messages)) }
        @else if !is_unfinished { p.quiet { "No matching messages." } }
        @if is_unfinished { p.quiet { "The search has not reached the " (if is_onward { "newest" } else { "oldest" }) " message yet." } }
        nav.pager aria-label="Messages" {
            @if !query.before.is_empty() || !query.after.is_empty() { a href=(first_page) { "First page" } }
            @if let Some(next) = &next {
                a href=(link(&first_page, &[(cursor_parameter, next)])) {
                    @if is_unfinished { "Continue the search" } @else if is_onward { "Newer" } @else { "Older" }
                }
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_may_omit_zone_seconds_and_time_of_day() {
        for text in
            ["2026-01-31", "2026-01-31 00:00", "2026-01-31t00:00z", "2026-01-31 00:00:00 UTC"]
        {
            assert_eq!(parse_time(text).as_deref(), Some("2026-01-31T00:00:00Z"), "{text}");
        }
        assert_eq!(
            parse_time("2026-01-31 01:00:00.5 +01:00").unwrap(),
            "2026-01-31T01:00:00.5+01:00"
        );
        assert_eq!(parse_time("yesterday"), None);
    }
}
