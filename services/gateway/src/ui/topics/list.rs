//! The list of topics, and the form that creates one.

use api::broker::{TOPICS, TopicList, TopicView};
use axum::response::Response;
use chassis::extract::Query;
use chassis::problem::Problem;
use maud::{Markup, html};

use super::{SERVICE, partitions_down};
use crate::ui::context::{PageContext, Payload};
use crate::ui::form::Form;
use crate::ui::page::{Flash, live, redirect_with_flash, render_page};
use crate::ui::pager::Pager;
use crate::ui::{Dashboard, broker_lists, format, paths, storage_limits};

/// Number of subscriptions that a row names.
const NAMED_SUBSCRIPTIONS: usize = 4;

pub(in crate::ui) async fn page(
    context: PageContext,
    Query(pager): Query<Pager>,
    flash: Flash,
) -> Result<Response, Problem> {
    let broker = context.reader(SERVICE).await?;
    let lists = broker_lists::read::<TopicList>(&context, &broker, TOPICS).await?;
    let mut topics: Vec<TopicView> = lists.into_iter().flat_map(|list| list.topics).collect();
    topics.retain(|topic| pager.matches(&topic.name));
    topics.sort_by(|a, b| format::natural_order(&a.name, &b.name));
    for topic in &mut topics {
        topic.subscriptions.sort_by(|a, b| format::natural_order(a, b));
    }
    let (rows, links) = pager.select(&topics);
    let content = html! {
        @if rows.is_empty() { p.quiet { "No topics." } } @else { (table(&context.dashboard, rows)) (links) }
    };
    let limits = storage_limits::section(&context).await;
    let main = html! {
        h1 { "Topics" }
        (pager.filter_form("Name contains", &Markup::default()))
        (live("topics", "Topics by name", &content))
        @if context.shows_actions() {
            h2 { "Create a topic" }
            form.row method="post" {
                label { "New topic" input name="name" required autocomplete="off"; }
                label { "Partitions" input name="partitions" type="number" min="1" max=(api::broker::MAX_PARTITIONS) value="1"; }
                button { "Create" }
            }
        }
        (limits)
    };
    Ok(render_page("Topics", &flash, &main))
}

fn table(dashboard: &Dashboard, topics: &[TopicView]) -> Markup {
    html! {
        table {
            thead {
                tr {
                    th { "Topic" } th.number { "Partitions" } th.number { "Messages" } th.number { "Size" }
                    th.number { "Published" } th { "Subscriptions" }
                }
            }
            tbody {
                @for topic in topics {
                    @let subscription = |name: &String| html! { a href=(paths::subscription(&topic.name, name)) { (name) } };
                    tr data-testid={ "topic-" (topic.name) } {
                        td { a href=(paths::topic(&topic.name)) { (topic.name) } }
                        td.number { (topic.partitions) (partitions_down(topic)) }
                        td.number { (format::count(topic.messages)) }
                        td.number { (format::bytes(topic.bytes)) }
                        td.number { (format::rate(dashboard.topic_series(topic).rate(0))) }
                        td { (format::first_few(&topic.subscriptions, NAMED_SUBSCRIPTIONS, subscription)) }
                    }
                }
            }
        }
    }
}

pub(in crate::ui) async fn create(context: PageContext, form: Form) -> Result<Response, Problem> {
    let name = form.get("name").trim();
    let partitions: u32 = form.get("partitions").parse().unwrap_or(1);
    let spec = Payload::json(format!("{{\"partitions\":{partitions}}}"));
    let done = context.create(SERVICE, &paths::topic_api(name), spec).await?;
    Ok(redirect_with_flash(&paths::topic(name), done, 0))
}
