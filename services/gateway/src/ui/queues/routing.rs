//! The sections of a queue's page with its options, its bindings and its connected consumers.

use chassis::problem::Problem;
use client::broker::{BindingList, QueueConsumer, QueueConsumerList, QueueDetails, QueueOptions};
use http::StatusCode;
use maud::{Html, html};

use crate::ui::context::NodeReader;
use crate::ui::exchanges::{self, bindings};
use crate::ui::format::{self, Tone};
use crate::ui::notation;
use crate::ui::page::live;
use crate::ui::pager::{PAGE_ROWS, Pager};

/// Renders the options that are set, as entries of a `dl` element.
pub(super) fn option_facts(details: &QueueDetails) -> Html {
    let options = &details.options;
    let limit = options.length_limit.clone().unwrap_or_default();
    let seconds = |seconds: f64| format!("{seconds} s");
    let yes = |is_set: bool| is_set.then(|| format::yes_or_no(true));
    let owner = details.owner.as_ref();
    let facts = [
        ("Exclusive to", owner.map(|owner| format!("a connection of {}", owner.broker))),
        ("Auto-delete", yes(options.auto_delete)),
        ("Expires when unused for", options.expires_after_seconds.map(seconds)),
        ("Single active consumer", yes(options.single_active_consumer)),
        ("Consumer timeout", options.consumer_timeout_seconds.map(seconds)),
        ("Max length (messages)", limit.messages.map(format::count)),
        ("Max length (bytes)", limit.bytes.map(format::count)),
        ("At max length", limit.overflow),
    ];
    let arguments = details.declaration.as_ref().map(|declaration| &declaration.arguments);
    html! {
        @for (name, value) in &facts { @if let Some(value) = value { (format::fact(name, &html! { (value) })) } }
        (dead_letter_facts(options))
        @if let Some(arguments) = arguments.filter(|arguments| !arguments.is_empty()) {
            (format::fact("Declared arguments", &bindings::arguments(arguments)))
        }
    }
}

fn dead_letter_facts(options: &QueueOptions) -> Html {
    let Some(target) = &options.dead_letter_exchange else { return Html::default() };
    let exchange = if target.exchange.is_empty() {
        html! { "the default exchange" }
    } else {
        let namespace = options.namespace.as_deref().unwrap_or_default();
        exchanges::link(&format!("{namespace}{}", target.exchange))
    };
    html! {
        (format::fact("Dead-letter exchange", &exchange))
        @if let Some(key) = &target.routing_key { (format::fact("Dead-letter routing key", &notation::name(key))) }
    }
}

/// Renders the bindings and the connected consumers of the queue at `path`.
pub(super) async fn sections(broker: &NodeReader<'_>, path: &str, pager: &Pager) -> Html {
    let bindings_path = format!("{path}/bindings");
    let consumers_path = format!("{path}/consumers");
    let (binding_list, consumer_list) = tokio::join!(
        broker.get::<BindingList>(&bindings_path),
        broker.get::<QueueConsumerList>(&consumers_path)
    );
    let bindings = binding_list.map(|list| {
        html! { @if !list.bindings.is_empty() { (bindings::of_queue(&list.bindings, pager)) } }
    });
    let consumers = consumer_list.map(|list| consumer_table(&list.consumers));
    html! {
        (section("prefetch", "Prefetch by consumer", consumers))
        (section("bindings", "Bindings", bindings))
    }
}

fn section(id: &str, title: &str, content: Result<Html, Problem>) -> Html {
    match content {
        Ok(content) => live(id, title, &content),
        // A broker of 0.2.0 has neither list.
        Err(problem) if problem.details().status == StatusCode::NOT_FOUND => Html::default(),
        Err(problem) => live(id, title, &html! { p.problem { (problem.details().detail) } }),
    }
}

fn consumer_table(consumers: &[QueueConsumer]) -> Html {
    if consumers.is_empty() {
        return Html::default();
    }
    html! {
        table {
            thead {
                tr {
                    th { "Consumer" } th { "Client address" } th { "Node" } th.number { "In flight" }
                    th.number { "Prefetch" } th.number { "Priority" } th { "State" }
                }
            }
            tbody {
                @for consumer in consumers.iter().take(PAGE_ROWS) {
                    tr data-testid="queue-consumer" {
                        td.label { (notation::optional_name(Some(&consumer.name).filter(|name| !name.is_empty()))) }
                        td { code { (consumer.client) } }
                        td.name { (consumer.broker) }
                        td.number { (format::count(consumer.in_flight)) }
                        td.number { (format::limit(consumer.prefetch.map(|limit| format::count(limit.into())))) }
                        td.number { (consumer.priority) }
                        td { (state(consumer)) }
                    }
                }
            }
        }
        @if consumers.len() > PAGE_ROWS {
            p.quiet { "Showing " (PAGE_ROWS) " of " (format::count(consumers.len() as u64)) " consumers." }
        }
    }
}

fn state(consumer: &QueueConsumer) -> Html {
    let is_at_limit = consumer.prefetch.is_some_and(|limit| consumer.in_flight >= limit.into());
    html! {
        @if !consumer.active { (format::badge(Tone::Neutral, "waiting")) }
        @else if is_at_limit { (format::badge(Tone::Warning, "at prefetch limit")) }
        @else { (format::badge(Tone::Good, "active")) }
        @if consumer.exclusive { " " (format::badge(Tone::Neutral, "exclusive")) }
        @if consumer.auto_ack { " " (format::badge(Tone::Neutral, "auto-ack")) }
    }
}

#[cfg(test)]
mod tests {
    use client::broker::DeadLetterExchange;

    use super::*;

    #[test]
    fn dead_letter_exchange_links_to_its_name_in_the_namespace() {
        let mut target = DeadLetterExchange::default();
        target.exchange = "dlx".to_owned();
        let mut options = QueueOptions::default();
        options.namespace = Some("shop.".to_owned());
        options.dead_letter_exchange = Some(target);
        let page = dead_letter_facts(&options).into_string();
        assert!(page.contains("href=\"/ui/exchanges/shop.dlx\""), "{page}");
    }

    #[test]
    fn consumer_without_credit_is_marked_and_its_name_is_text() {
        let mut consumer = QueueConsumer::default();
        consumer.name = "<b>".to_owned();
        consumer.active = true;
        consumer.prefetch = Some(2);
        consumer.in_flight = 2;
        let page = consumer_table(&[consumer]).into_string();
        assert!(page.contains("&lt;b&gt;") && page.contains("at prefetch limit"), "{page}");
    }
}
