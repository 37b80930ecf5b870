//! The page of live subjects: the subscriptions on all brokers, and a form to publish.

use axum::response::Response;
use chassis::extract::Query;
use chassis::problem::Problem;
use client::broker::{LivePublishResponse, LiveSubscription, LiveSubscriptionList};
use http::{Method, StatusCode};
use maud::{Html, html};

use super::context::{PageContext, Payload};
use super::form::Form;
use super::notation::{self, url_encoded};
use super::page::{Flash, FormOutcome, live, redirect_with_flash, render_page};
use super::pager::Pager;
use super::{broker_lists, format};

const SERVICE: &str = "broker";
const PAGE: &str = "/ui/live";
const SUBSCRIPTIONS: &str = "/v1/live/subscriptions";

pub(super) async fn list(
    context: PageContext,
    Query(pager): Query<Pager>,
    flash: Flash,
) -> Result<Response, Problem> {
    let pages = read_pages(&context).await?;
    let is_partial = pages.last().is_some_and(|page| page.cursor.is_some());
    let mut subscriptions: Vec<_> = pages.into_iter().flat_map(|page| page.subscriptions).collect();
    let total = subscriptions.len() as u64;
    subscriptions.retain(|subscription| pager.matches(&subscription.pattern));
    let (rows, links) = pager.select(&subscriptions);
    let content = html! {
        @if rows.is_empty() { p.quiet { "No subscriptions." } } @else { (table(rows)) (links) }
        @if is_partial {
            p.quiet {
                "This page covers only the first " (format::count(total)) " subscriptions. "
                code { "quartet live ls" } " lists all of them."
            }
        }
    };
    let main = html! {
        h1 { "Live subjects" }
        (pager.filter_form("Pattern contains", &Html::default()))
        (live("subscriptions", "Subscriptions by pattern", &content))
        @if context.shows_actions() {
            h2 { "Publish a message" }
            form method="post" action=(PAGE) {
                label { "Message" textarea name="data" rows="3" {} }
                div.row {
                    label { "Subject" input name="subject" required autocomplete="off"; }
                    button { "Publish" }
                }
            }
        }
    };
    Ok(render_page("Live subjects", &flash, &main))
}

async fn read_pages(context: &PageContext) -> Result<Vec<LiveSubscriptionList>, Problem> {
    let broker = context.reader(SERVICE).await?;
    match broker_lists::read(context, &broker, &format!("{SUBSCRIPTIONS}?limit=1000")).await {
        // A broker of 0.2.0 has no live subjects.
        Err(problem) if problem.details().status == StatusCode::NOT_FOUND => Ok(Vec::new()),
        result => result,
    }
}

fn table(subscriptions: &[LiveSubscription]) -> Html {
    html! {
        table {
            thead { tr { th { "Pattern" } th { "Queue group" } th { "Broker" } th.number { "Subscribers" } } }
            tbody {
                @for subscription in subscriptions {
                    tr data-testid="live-subscription" {
                        td.key { (notation::name(&subscription.pattern)) }
                        td.label { (notation::optional_name(subscription.group.as_ref())) }
                        td.name { (subscription.broker) }
                        td.number { (format::maybe(subscription.subscribers, format::count)) }
                    }
                }
            }
        }
    }
}

pub(super) async fn publish(context: PageContext, form: Form) -> Result<Response, Problem> {
    let path = format!("/v1/live/publish/{}", url_encoded(form.name("subject").trim_ascii()));
    let message = Payload::new("application/octet-stream", form.text("data").into());
    let response = context.request(SERVICE, Method::POST, &path, message).await?;
    let response: LivePublishResponse = serde_json::from_slice(&response.body).unwrap_or_default();
    let outcome = if response.matched { FormOutcome::Published } else { FormOutcome::Unmatched };
    Ok(redirect_with_flash(PAGE, outcome, 0))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn table_shows_patterns_and_groups_as_text() {
        let json = json!({ "pattern": "<b>.>", "group": "<i>", "broker": "broker-1" });
        let page = table(&[serde_json::from_value(json).unwrap()]).into_string();
        assert!(page.contains("&lt;b&gt;.&gt;") && page.contains("&lt;i&gt;"), "{page}");
    }
}
