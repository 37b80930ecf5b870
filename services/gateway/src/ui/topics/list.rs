//! The list of topics, and the form that creates one.

use api::broker::{TOPICS, TopicList, TopicView};
use axum::response::Response;
use chassis::extract::Query;
use chassis::problem::Problem;
use erased::SortErased as _;
use maud::{Html, html};

use super::{SERVICE, partitions_down};
use crate::ui::clients::counts::ConsumerCounts;
use crate::ui::context::{PageContext, Payload};
use crate::ui::form::Form;
use crate::ui::order::{Order, SortKey};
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
    for topic in &mut topics {
        topic.subscriptions.sort_erased_by(|a, b| format::natural_order(a, b));
    }
    let counts = if broker.has_node_routes() && !topics.is_empty() {
        ConsumerCounts::of_topics(&context).await
    } else {
        ConsumerCounts::default()
    };
    let sorted = pager.order().sorted(&topics, |topic| SortKey {
        name: &topic.name,
        depth: Some(topic.messages),
        consumers: Some(counts.topic(&topic.name).known),
    });
    let (rows, links) = pager.select(&sorted);
    let content = html! {
        @if rows.is_empty() { p.quiet { "No topics." } } @else { (table(&context.dashboard, &pager, rows, &counts)) (links) }
    };
    let limits = storage_limits::section(&context).await;
    let main = html! {
        h1 { "Topics" }
        (pager.filter_form("Name contains", &Html::default()))
        (live("topics", &pager.order().title("Topics", "messages"), &content))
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

fn table(
    dashboard: &Dashboard,
    pager: &Pager,
    topics: &[&TopicView],
    counts: &ConsumerCounts,
) -> Html {
    html! {
        table {
            thead {
                tr {
                    (pager.header("Topic", Order::Name)) (pager.header("Messages", Order::Depth)) (pager.header("Consumers", Order::Consumers))
                    th.number { "Size" } th.number { "Partitions" } th.number { "Published" } th { "Subscriptions" }
                }
            }
            tbody {
                @for topic in topics {
                    @let subscription = |name: &String| html! { a href=(paths::subscription(&topic.name, name)) { (name) } };
                    tr data-testid={ "topic-" (topic.name) } {
                        td { a href=(paths::topic(&topic.name)) { (topic.name) } }
                        td.number { (format::count(topic.messages)) }
                        td.number { (counts.topic(&topic.name).render()) }
                        td.number { (format::bytes(topic.bytes)) }
                        td.number { (topic.partitions) (partitions_down(topic)) }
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
