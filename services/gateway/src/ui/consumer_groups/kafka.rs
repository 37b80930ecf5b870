//! Kafka's consumer groups: members, lag by partition, and a form to reset offsets.

use std::collections::{BTreeMap, BTreeSet};

use api::broker::{CONSUMER_GROUPS, ConsumerGroup, GroupMember, GroupOffset};
use api::problem::Code;
use axum::response::Response;
use chassis::Caller;
use chassis::extract::{Path, Query};
use chassis::problem::Problem;
use http::{Method, Uri};
use maud::{Html, html};
use serde_json::json;

use super::{GroupRow, source};
use crate::ui::clients::counts::ConsumerCount;
use crate::ui::context::{PageContext, Payload, may_change_anything};
use crate::ui::deletion::{Kind, Target};
use crate::ui::form::Form;
use crate::ui::format::{self, Tone};
use crate::ui::notation::{self, escaped, url_encoded};
use crate::ui::order::{Order, SortKey};
use crate::ui::page::{Flash, FormOutcome, heading, live, redirect_with_flash, render_page};
use crate::ui::pager::{PAGE_ROWS, Pager};
use crate::ui::paths;

/// Number of members or partitions that a cell names.
const NAMED_ITEMS: usize = 8;

/// One partition that a group has committed an offset in, or has assigned to a member.
#[derive(Default)]
struct PartitionRow<'a> {
    offset: Option<&'a GroupOffset>,
    member: Option<&'a GroupMember>,
}

/// Returns the topic and the number of each partition of a member.
fn assignments(member: &GroupMember) -> impl Iterator<Item = (&str, u32)> {
    member.partitions.iter().filter_map(|partition| {
        let (topic, number) = partition.rsplit_once(':')?;
        Some((topic, number.parse().ok()?))
    })
}

fn topics(group: &ConsumerGroup) -> Vec<&str> {
    let mut topics = BTreeSet::new();
    topics.extend(group.offsets.iter().map(|offset| offset.topic.as_str()));
    topics.extend(group.members.iter().flat_map(assignments).map(|(topic, _)| topic));
    topics.into_iter().collect()
}

fn state(group: &ConsumerGroup) -> Html {
    match group.state.as_str() {
        "Stable" => format::badge(Tone::Good, "stable"),
        "Empty" if group.lag > 0 => format::badge(Tone::Warning, "no members"),
        "Empty" => format::badge(Tone::Neutral, "no members"),
        "PreparingRebalance" | "CompletingRebalance" | "Assigning" | "Reconciling" => {
            format::badge(Tone::Warning, "rebalancing")
        }
        other => format::badge(Tone::Neutral, other),
    }
}

pub(super) fn row(group: &ConsumerGroup) -> GroupRow<'_> {
    GroupRow {
        name: &group.name,
        page: paths::kafka_group(group.name.as_bytes()),
        kind: "Kafka group",
        topics: topics(group),
        state: state(group),
        consumers: Some(ConsumerCount { known: group.members.len() as u64, is_complete: true }),
        lag: (!group.offsets.is_empty()).then_some(group.lag),
        is_lag_partial: group.offsets.iter().any(|offset| offset.lag.is_none()),
    }
}

fn api_path(group: &[u8]) -> String {
    format!("{CONSUMER_GROUPS}/{}", url_encoded(group))
}

pub(in crate::ui) async fn page(
    context: PageContext,
    uri: Uri,
    Query(pager): Query<Pager>,
    flash: Flash,
) -> Result<Response, Problem> {
    let name = notation::query_name(&uri, "group");
    if name.is_empty() {
        return Err(Problem::new(Code::InvalidRequest, "the query parameter `group` is missing"));
    }
    let group: ConsumerGroup = context.get("broker", &api_path(&name)).await?;
    let row = row(&group);
    let summary = html! {
        dl {
            (format::fact("State", &row.state))
            (format::fact("Lag", &html! { @if row.is_lag_partial { "≥ " } (format::maybe(row.lag, format::count)) }))
            (format::fact("Members", &html! { (group.members.len()) }))
            (format::fact("Protocol", &notation::optional_name(group.protocol.as_ref())))
            (format::fact("Assignment strategy", &notation::optional_name(Some(&group.strategy).filter(|name| !name.is_empty()))))
        }
    };
    let delete_button = Target::new(Kind::KafkaGroup, &name).button(&context.caller);
    let main = html! {
        (heading(&html! { "Consumer group " (notation::name(&name)) }, &delete_button))
        (live("group", "Kafka group", &summary))
        (live("members", "Members", &member_table(&group.members)))
        (live("offsets", "Partitions", &partition_table(&group, &row.page, &pager)))
        @if context.shows_actions() && !row.topics.is_empty() {
            h2 { "Reset offsets" }
            form.row method="post" action="/ui/consumer-groups/kafka/reset" {
                input type="hidden" name="group" value=(escaped(&name));
                label { "Topic" select name="topic" { @for topic in &row.topics { option { (topic) } } } }
                (position_fields())
            }
            p.quiet { "Stop the group's members first." }
        }
    };
    Ok(render_page(&format!("Consumer groups: {}", escaped(&name)), &flash, &main))
}

fn position_fields() -> Html {
    html! {
        label { "Position" input name="to" size="30" required placeholder="earliest, latest, an offset or a time"; }
        button { "Reset offsets" }
    }
}

fn member_table(members: &[GroupMember]) -> Html {
    if members.is_empty() {
        return Html::default();
    }
    html! {
        table {
            thead { tr { th { "Client ID" } th { "Host" } th { "Partitions" } th { "Member ID" } } }
            tbody {
                @for member in members.iter().take(PAGE_ROWS) {
                    tr data-testid="member" {
                        td.label { (notation::name(&member.client_id)) }
                        td { code { (member.host) } }
                        td.wide { (format::first_few(&member.partitions, NAMED_ITEMS, notation::name)) }
                        td.wide.quiet { (notation::name(member.instance_id.as_ref().unwrap_or(&member.id))) }
                    }
                }
            }
        }
        @if members.len() > PAGE_ROWS { p.quiet { "The table of partitions names the other " (members.len() - PAGE_ROWS) " members." } }
    }
}

fn partition_table(group: &ConsumerGroup, page: &str, pager: &Pager) -> Html {
    let mut partitions = BTreeMap::<(&str, u32), PartitionRow<'_>>::new();
    for offset in &group.offsets {
        partitions.entry((&offset.topic, offset.partition)).or_default().offset = Some(offset);
    }
    for member in &group.members {
        for partition in assignments(member) {
            partitions.entry(partition).or_default().member = Some(member);
        }
    }
    let partitions: Vec<_> = partitions.into_iter().collect();
    if partitions.is_empty() {
        return Html::default();
    }
    let (rows, links) = pager.select_on(page, &partitions);
    html! {
        table {
            thead { tr { th { "Topic" } th.number { "Partition" } th.number { "Lag" } th.number { "Committed offset" } th.number { "Next offset" } th { "Member" } } }
            tbody {
                @for ((topic, number), PartitionRow { offset, member }) in rows {
                    tr data-testid="partition" {
                        td { a href=(paths::topic(topic)) { (notation::name(topic)) } }
                        td.number { (number) }
                        td.number {
                            @match offset.map(|offset| offset.lag) {
                                Some(None) => span.bad { "partition down" },
                                lag => (format::maybe(lag.flatten(), format::count)),
                            }
                        }
                        td.number {
                            @if let Some(offset) = offset {
                                a href={ (paths::topic(topic)) "/messages?partition=" (number) "&offset=" (offset.committed.max(0)) } { (offset.committed) }
                            } @else { "–" }
                        }
                        td.number { (format::maybe(offset.and_then(|offset| offset.next), |next| next.to_string())) }
                        td.label { @if let Some(member) = member { (member_name(member)) } @else { "–" } }
                    }
                }
            }
        }
        (links)
    }
}

fn member_name(member: &GroupMember) -> Html {
    html! { (escaped(member.client_id.as_bytes())) " at " (member.host) }
}

/// Renders the groups that read a topic, for the page of that topic.
pub(in crate::ui) async fn topic_section(context: &PageContext, topic: &str) -> Html {
    match source::kafka_groups(context).await {
        Ok(groups) => section(&context.caller, topic, &groups),
        Err(problem) => section_around(&html! { p.problem { (problem.details().detail) } }),
    }
}

fn section_around(content: &Html) -> Html {
    live("consumer-groups", "Kafka consumer groups", content)
}

fn section(caller: &Caller, topic: &str, groups: &[ConsumerGroup]) -> Html {
    let groups: Vec<_> = groups.iter().filter(|group| topics(group).contains(&topic)).collect();
    if groups.is_empty() {
        return section_around(&Html::default());
    }
    let groups = Order::Depth.sorted(&groups, |group| SortKey {
        name: &group.name,
        depth: lag_in(topic, group),
        consumers: None,
    });
    let shown = &groups[..groups.len().min(PAGE_ROWS)];
    let table = html! {
        table {
            thead { tr { th { "Group" } th { "State" } th.number { "Lag" } th { "Members" } } }
            tbody { @for group in shown { (topic_row(topic, group)) } }
        }
        @if groups.len() > shown.len() {
            p { a href=(notation::link(super::PATH, &[("filter", topic)])) { "All " (groups.len()) " groups" } }
        }
    };
    html! {
        (section_around(&table))
        @if may_change_anything(caller) {
            form.row method="post" action={ (paths::topic(topic)) "/reset" } {
                label {
                    "Group"
                    select name="group" { @for group in shown { @let name = escaped(group.name.as_bytes()); option value=(name) { (name) } } }
                }
                (position_fields())
            }
        }
    }
}

fn lag_in(topic: &str, group: &ConsumerGroup) -> Option<u64> {
    let offsets = group.offsets.iter().filter(|offset| offset.topic == topic);
    offsets.filter_map(|offset| offset.lag).reduce(u64::saturating_add)
}

/// Renders the lag and the members that a group has in one topic.
fn topic_row(topic: &str, group: &ConsumerGroup) -> Html {
    let reads_topic = |member: &&GroupMember| assignments(member).any(|(name, _)| name == topic);
    let members: Vec<_> = group.members.iter().filter(reads_topic).collect();
    html! {
        tr data-testid={ "consumer-group-" (escaped(group.name.as_bytes())) } {
            td.label { a href=(paths::kafka_group(group.name.as_bytes())) { (notation::name(&group.name)) } }
            td { (state(group)) }
            td.number { (format::maybe(lag_in(topic, group), format::count)) }
            td { (format::first_few(&members, NAMED_ITEMS, |member| member_name(member))) }
        }
    }
}

/// Handles the form on the page of a topic.
pub(in crate::ui) async fn reset_from_topic(
    context: PageContext,
    Path(topic): Path<String>,
    form: Form,
) -> Result<Response, Problem> {
    reset(&context, &topic, &form).await?;
    Ok(redirect_with_flash(&paths::topic(&topic), FormOutcome::Reset, 1))
}

/// Handles the form on the page of a group.
pub(in crate::ui) async fn reset_from_group(
    context: PageContext,
    form: Form,
) -> Result<Response, Problem> {
    reset(&context, form.get("topic"), &form).await?;
    Ok(redirect_with_flash(&paths::kafka_group(&form.name("group")), FormOutcome::Reset, 1))
}

async fn reset(context: &PageContext, topic: &str, form: &Form) -> Result<(), Problem> {
    let path = format!("{}/reset", api_path(&form.name("group")));
    let body = json!({"topic": topic, "to": form.get("to").trim()});
    context.request("broker", Method::POST, &path, Payload::json(body.to_string())).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn section_shows_only_lag_and_members_of_its_topic() {
        let offset =
            |topic, lag| json!({"topic": topic, "partition": 0, "committed": 1, "lag": lag});
        let member = json!({"id": "1", "client_id": "<b>", "host": "::1", "partitions": ["a:0"]});
        let groups: Vec<ConsumerGroup> = serde_json::from_value(json!([{
            "name": "g", "state": "Stable", "strategy": "range", "lag": 12, "members": [member],
            "offsets": [offset("a", 5), offset("ab", 7)],
        }]))
        .unwrap();
        let page = section(&Caller::default(), "a", &groups).into_string();
        assert!(page.contains(">5</td><td>&lt;b&gt; at ::1</td>"), "{page}");
        assert!(
            section(&Caller::default(), "ab", &groups).into_string().contains(">7</td><td>–</td>")
        );
        assert!(section(&Caller::default(), "b", &groups).into_string().contains(" hidden>"));
    }
}
