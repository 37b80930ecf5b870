//! Reads all consumer groups and subscriptions from the broker.

use std::collections::BTreeSet;
use std::time::Duration;

use api::broker::latest::SubscriptionView;
use api::broker::{
    ALL_SUBSCRIPTIONS, CONSUMER_GROUPS, ConsumerGroup, ConsumerGroupList, TOPICS, TopicList,
};
use api::problem::Code;
use chassis::problem::Problem;
use futures_util::{StreamExt as _, stream};
use http::StatusCode;

use super::subscription::SubscriptionListResponse;
use crate::ui::clients::counts::ConsumerCounts;
use crate::ui::context::{NodeReader, PageContext};
use crate::ui::{broker_lists, paths};

/// The time that a page waits for all requests of one list.
pub(super) const LIST_TIMEOUT: Duration = Duration::from_secs(6);
/// A broker of 0.2.0 needs one request for each topic with subscriptions. This is their maximum number.
const MAX_TOPIC_REQUESTS: usize = 100;
const CONCURRENCY: usize = 8;

/// The two kinds of groups. Either list can fail without the other.
pub(in crate::ui) struct AllGroups {
    pub(in crate::ui) kafka: Result<Vec<ConsumerGroup>, Problem>,
    pub(in crate::ui) subscriptions: Result<Subscriptions, Problem>,
    pub(super) consumers: ConsumerCounts,
}

/// The subscriptions of all topics.
#[derive(Default)]
pub(in crate::ui) struct Subscriptions {
    pub(in crate::ui) available: Vec<SubscriptionView>,
    /// Those that forward to an exchange, as `TOPIC/NAME`.
    forwarding: BTreeSet<String>,
    /// Those whose statistics cannot be read, as `TOPIC/NAME`.
    pub(in crate::ui) unavailable: Vec<String>,
    /// The broker has further subscriptions.
    pub(in crate::ui) is_truncated: bool,
}

impl AllGroups {
    pub(in crate::ui) async fn read(context: &PageContext, timeout: Duration) -> Self {
        let (kafka, subscriptions, consumers) = tokio::join!(
            Box::pin(within(timeout, kafka_groups(context))),
            Box::pin(Subscriptions::read(context, timeout)),
            ConsumerCounts::of_topics(context),
        );
        Self { kafka, subscriptions, consumers }
    }
}

async fn within<T>(
    timeout: Duration,
    read: impl Future<Output = Result<T, Problem>>,
) -> Result<T, Problem> {
    tokio::time::timeout(timeout, read).await.unwrap_or_else(|_| {
        let detail = format!("the broker did not respond within {} s", timeout.as_secs());
        Err(Problem::new(Code::Unavailable, detail))
    })
}

fn is_unknown_route(problem: &Problem) -> bool {
    problem.details().status == StatusCode::NOT_FOUND
}

pub(super) async fn kafka_groups(context: &PageContext) -> Result<Vec<ConsumerGroup>, Problem> {
    let broker = context.reader("broker").await?;
    match broker_lists::read::<ConsumerGroupList>(context, &broker, CONSUMER_GROUPS).await {
        Ok(pages) => Ok(pages.into_iter().flat_map(|page| page.groups).collect()),
        // A broker of 0.1.0 has no Kafka listener.
        Err(problem) if is_unknown_route(&problem) => Ok(Vec::new()),
        Err(problem) => Err(problem),
    }
}

impl Subscriptions {
    pub(in crate::ui) async fn read(
        context: &PageContext,
        timeout: Duration,
    ) -> Result<Self, Problem> {
        let read = async {
            let broker = context.reader("broker").await?;
            let path = format!("{ALL_SUBSCRIPTIONS}?limit=1000");
            match broker_lists::read(context, &broker, &path).await {
                Ok(pages) => Ok(Self::of_pages(pages)),
                Err(problem) if is_unknown_route(&problem) => Self::read_by_topic(&broker).await,
                Err(problem) => Err(problem),
            }
        };
        within(timeout, read).await
    }

    fn of_pages(pages: Vec<SubscriptionListResponse>) -> Self {
        let is_truncated = pages.last().is_some_and(|page| page.cursor.is_some());
        let mut all = Self { is_truncated, ..Self::default() };
        for page in pages {
            all.add(page);
        }
        all
    }

    fn add(&mut self, page: SubscriptionListResponse) {
        for subscription in page.subscriptions {
            let view = subscription.view;
            if subscription.forward.is_some() {
                self.forwarding.insert(format!("{}/{}", view.topic, view.name));
            }
            self.available.push(view);
        }
        self.unavailable.extend(page.unavailable);
    }

    pub(super) fn is_forwarding(&self, subscription: &SubscriptionView) -> bool {
        self.forwarding.contains(&format!("{}/{}", subscription.topic, subscription.name))
    }

    async fn read_by_topic(broker: &NodeReader<'_>) -> Result<Self, Problem> {
        let TopicList { mut topics } = broker.get(TOPICS).await?;
        topics.retain(|topic| !topic.subscriptions.is_empty());
        let mut all = Self { is_truncated: topics.len() > MAX_TOPIC_REQUESTS, ..Self::default() };
        topics.truncate(MAX_TOPIC_REQUESTS);
        let mut reads = Vec::new();
        for topic in &topics {
            let path = format!("{}/subscriptions", paths::topic_api(&topic.name));
            reads.push(async move { broker.get::<SubscriptionListResponse>(&path).await });
        }
        let lists: Vec<_> = stream::iter(reads).buffered(CONCURRENCY).collect().await;
        for (topic, list) in topics.iter().zip(lists) {
            match list {
                Ok(list) => all.add(list),
                Err(_) => {
                    let ids =
                        topic.subscriptions.iter().map(|name| format!("{}/{name}", topic.name));
                    all.unavailable.extend(ids);
                }
            }
        }
        Ok(all)
    }

    /// Returns the subscriptions if none is missing.
    pub(in crate::ui) fn complete(&self) -> Option<&[SubscriptionView]> {
        (self.unavailable.is_empty() && !self.is_truncated).then_some(&self.available[..])
    }
}
