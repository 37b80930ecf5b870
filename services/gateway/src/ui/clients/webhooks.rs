//! The webhooks among the consumers. The broker connects to them, so no node's list has them.

use std::time::Duration;

use api::broker::latest::SubscriptionView;
use chassis::problem::Problem;
use maud::{Html, html};

use super::nodes::Node;
use crate::ui::consumer_groups::{Subscriptions, subscription};
use crate::ui::context::PageContext;
use crate::ui::pager::PAGE_ROWS;
use crate::ui::{format, paths, redact};

pub(super) const PROTOCOL: &str = "webhook";
/// The time that the page waits for the subscriptions.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The subscriptions that push to a webhook.
pub(super) struct Webhooks(Result<Vec<SubscriptionView>, Problem>);

/// Returns the URL without its credentials, or `None` for a subscription without a webhook.
fn url(subscription: &SubscriptionView) -> Option<String> {
    subscription.config.push.as_ref().map(|push| redact::url(&push.url))
}

impl Webhooks {
    /// Reads those whose subscription or URL contains `search`, if `nodes` has a broker.
    pub(super) async fn read(context: &PageContext, nodes: &[Node], search: &str) -> Self {
        if !nodes.iter().any(|node| node.service == "broker") {
            return Self(Ok(Vec::new()));
        }
        let search = search.to_lowercase();
        let is_match = |subscription: &SubscriptionView| {
            let text = |url| format!("{}/{} {url}", subscription.topic, subscription.name);
            url(subscription).is_some_and(|url| text(url).to_lowercase().contains(&search))
        };
        let subscriptions = Subscriptions::read(context, TIMEOUT).await;
        Self(subscriptions.map(|all| all.available.into_iter().filter(is_match).collect()))
    }

    pub(super) fn count(&self) -> u64 {
        self.0.as_ref().map_or(0, |webhooks| webhooks.len() as u64)
    }

    pub(super) fn render(&self) -> Html {
        let webhooks = match &self.0 {
            Ok(webhooks) if webhooks.is_empty() => return Html::default(),
            Ok(webhooks) => webhooks,
            Err(problem) => {
                return html! { p.problem { "The list omits the webhooks: " (problem.details().detail) } };
            }
        };
        html! {
            h2 { "Webhooks" }
            table {
                thead { tr { th { "Subscription" } th { "URL" } th { "State" } th.number { "Lag" } th.number { "In flight" } th { "Created" } } }
                tbody {
                    @for webhook in webhooks.iter().take(PAGE_ROWS) {
                        tr data-testid="webhook" {
                            td { a href=(paths::subscription(&webhook.topic, &webhook.name)) { (webhook.topic) "/" (webhook.name) } }
                            td.wide { code.data { (url(webhook).unwrap_or_default()) } }
                            td { (subscription::state(webhook)) }
                            td.number { (format::count(webhook.stats.lag)) }
                            td.number { (format::count(webhook.stats.in_flight)) }
                            td { time { (webhook.created_at) } }
                        }
                    }
                }
            }
            @if webhooks.len() > PAGE_ROWS { p.quiet { "Use the filter to find the other " (webhooks.len() - PAGE_ROWS) " webhooks." } }
        }
    }
}
