//! Kafka's consumer groups on the page of a topic: members, lag, and a form to reset offsets.

use api::broker::{CONSUMER_GROUPS, ConsumerGroup, ConsumerGroupList};
use axum::response::Response;
use chassis::extract::Path;
use chassis::problem::Problem;
use http::Method;
use maud::{Markup, html};
use serde_json::json;

use super::context::{PageContext, Payload};
use super::form::Form;
use super::format;
use super::page::{FormOutcome, live, redirect_with_flash};
use crate::rpc::template::encode;

/// Renders nothing unless a group reads the topic.
pub(super) fn section(topic: &str, list: &ConsumerGroupList) -> Markup {
    let prefix = format!("{topic}:");
    let members = |group: &ConsumerGroup| {
        let reads_topic = |partitions: &[String]| {
            partitions.iter().any(|partition| partition.starts_with(&prefix))
        };
        let readers = group.members.iter().filter(|member| reads_topic(&member.partitions));
        readers.map(|member| format!("{} at {}", member.client_id, member.host)).collect::<Vec<_>>()
    };
    let lag = |group: &ConsumerGroup| {
        let offsets = group.offsets.iter().filter(|offset| offset.topic == topic);
        offsets.map(|offset| offset.lag.unwrap_or(0)).reduce(u64::saturating_add)
    };
    let groups: Vec<_> = list
        .groups
        .iter()
        .filter(|group| lag(group).is_some() || !members(group).is_empty())
        .collect();
    if groups.is_empty() {
        return Markup::default();
    }
    let table = html! {
        table {
            thead { tr { th { "Group" } th { "State" } th.number { "Lag" } th { "Members" } } }
            tbody {
                @for group in &groups {
                    tr data-testid={ "consumer-group-" (group.name) } {
                        td { (group.name) }
                        td { (group.state) }
                        td.number { (lag(group).map(format::count).unwrap_or_default()) }
                        td { (members(group).join(", ")) }
                    }
                }
            }
        }
    };
    html! {
        (live("consumer-groups", "Consumer groups", &table))
        form.row method="post" action={ "/ui/topics/" (encode(topic)) "/reset" } {
            label { "Group" select name="group" { @for group in &groups { option value=(group.name) { (group.name) } } } }
            label { "Position" input name="to" required placeholder="earliest, latest, an offset or a time"; }
            button { "Reset offsets" }
        }
    }
}

pub(super) async fn reset(
    context: PageContext,
    Path(topic): Path<String>,
    form: Form,
) -> Result<Response, Problem> {
    let path = format!("{CONSUMER_GROUPS}/{}/reset", encode(form.get("group")));
    let body = json!({"topic": topic, "to": form.get("to").trim()});
    context.request("broker", Method::POST, &path, Payload::json(body.to_string())).await?;
    Ok(redirect_with_flash(&format!("/ui/topics/{}", encode(&topic)), FormOutcome::Reset, 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn section_shows_only_lag_and_members_of_its_topic() {
        let offset =
            |topic, lag| json!({"topic": topic, "partition": 0, "committed": 1, "lag": lag});
        let member = json!({"id": "1", "client_id": "<b>", "host": "::1", "partitions": ["a:0"]});
        let list = serde_json::from_value(json!({"groups": [{
            "name": "g", "state": "Stable", "strategy": "range", "lag": 12, "members": [member],
            "offsets": [offset("a", 5), offset("ab", 7)],
        }]}))
        .unwrap();
        let page = section("a", &list).into_string();
        assert!(page.contains(">5</td><td>&lt;b&gt; at ::1</td>"), "{page}");
        assert!(section("ab", &list).into_string().contains(">7</td><td></td>"));
        assert_eq!(section("b", &list).into_string(), "");
    }
}
