//! The state of the broker's queues, subscriptions, consumer groups and transactions.
//!
//! All protocols store their objects in these lists, so one check covers an object whichever protocol
//! has configured it.
//!
//! **Invariant:** the number of requests is bounded, however many objects the broker has.

mod dead_letters;
mod unread;

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use api::broker::latest::SubscriptionView;
use api::broker::{
    self, ConsumerGroup, ConsumerGroupList, QueueList, QueueView, RedriveView, SubscriptionPage,
    TopicList, Transaction, TransactionList,
};
use client::Error;
use client::broker::QueueOptions;
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::Instant;

pub(crate) use self::unread::UnreadMessage;
use crate::Fetcher;
use crate::optional::{Omission, OptionalQueries};
use crate::text::path_segment;

/// Maximum number of pages of 1,000 subscriptions.
const MAX_SUBSCRIPTION_PAGES: usize = 1_000;

/// The fields of a queue that the released [`QueueView`] lacks.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct QueueExtras {
    name: String,
    /// The number of AMQP consumers and streaming receives. Clients that poll do not count.
    pub(crate) consumers: u64,
    pub(crate) options: QueueOptions,
}

#[derive(Deserialize)]
struct QueueExtrasList {
    queues: Vec<QueueExtras>,
}

/// The responses of the broker. A part is empty if its query has failed.
#[derive(Debug, Default)]
pub(crate) struct Workload {
    /// By the name of the queue.
    pub(crate) queue_extras: BTreeMap<String, QueueExtras>,
    /// The queues that exist to collect dead letters.
    pub(crate) dead_letter_queues: BTreeSet<String>,
    /// The latest redrive task of each of the fullest dead-letter queues.
    pub(crate) redrives: Vec<RedriveView>,
    pub(crate) subscriptions: Vec<SubscriptionView>,
    pub(crate) groups: Vec<ConsumerGroup>,
    /// The next message of the consumer groups that lag.
    pub(crate) unread: Vec<UnreadMessage>,
    pub(crate) transactions: Vec<Transaction>,
    pub(crate) omissions: Vec<Omission>,
}

/// A [`Workload`], and the lists that a survey also offers to its caller.
pub(crate) struct BrokerLists {
    pub(crate) queues: Result<QueueList, Error>,
    pub(crate) topics: Result<TopicList, Error>,
    pub(crate) workload: Workload,
}

impl BrokerLists {
    /// Queries the broker at `base`.
    pub(crate) async fn fetch(fetcher: &Fetcher, base: &str, now: SystemTime) -> Self {
        let queries = OptionalQueries::new(fetcher, base);
        let deadline = Instant::now() + fetcher.timeout() * 2;
        let (queue_reply, topics, subscriptions, groups, transactions) = tokio::join!(
            fetcher.get(base, broker::QUEUES),
            fetcher.json::<TopicList>(base, broker::TOPICS),
            subscriptions(&queries, deadline),
            queries.get::<ConsumerGroupList>("consumer groups", broker::CONSUMER_GROUPS),
            queries.get::<TransactionList>("transactions", broker::TRANSACTIONS),
        );
        let mut workload = Workload {
            subscriptions,
            groups: groups.unwrap_or_default().groups,
            transactions: transactions.unwrap_or_default().transactions,
            ..Workload::default()
        };
        if let Ok(reply) = &queue_reply
            && let Ok(QueueExtrasList { queues }) = reply.json()
        {
            for extras in queues {
                workload.queue_extras.insert(extras.name.clone(), extras);
            }
        }
        let queues = queue_reply.and_then(|reply| reply.json::<QueueList>());

        let queue_views: &[QueueView] = queues.as_ref().map_or(&[], |list| &list.queues);
        let (dead_letters, unread) = tokio::join!(
            Box::pin(dead_letters::fetch(&queries, queue_views, &workload)),
            Box::pin(unread::fetch(&queries, &workload.groups, now)),
        );
        workload.dead_letter_queues = dead_letters.queues;
        workload.redrives = dead_letters.redrives;
        workload.unread = unread;
        workload.omissions = queries.into_omissions();
        Self { queues, topics, workload }
    }
}

/// Reads the pages of the subscriptions of all topics. It starts no request after `deadline`.
async fn subscriptions(queries: &OptionalQueries<'_>, deadline: Instant) -> Vec<SubscriptionView> {
    const SUBJECT: &str = "subscriptions";
    let first_page = format!("{}?limit=1000", broker::ALL_SUBSCRIPTIONS);
    let mut target = first_page.clone();
    let mut all = Vec::new();
    for _ in 0..MAX_SUBSCRIPTION_PAGES {
        let Some(page) = queries.get::<SubscriptionPage>(SUBJECT, &target).await else {
            return all;
        };
        all.extend(page.subscriptions);
        if let Some(name) = page.unavailable.first() {
            let reason = format!("the statistics of {name} are unavailable");
            queries.omit(Omission { subject: SUBJECT, reason, is_denied: false });
        }
        let Some(cursor) = page.cursor else { return all };
        if Instant::now() > deadline {
            break;
        }
        target = format!("{first_page}&cursor={}", path_segment(&cursor));
    }
    let reason = format!("only the first {} were read in time", all.len());
    queries.omit(Omission { subject: SUBJECT, reason, is_denied: false });
    all
}

/// Returns the seconds from an RFC 3339 timestamp until `now`. They are negative if the cluster's clock
/// is ahead.
pub(crate) fn seconds_since(timestamp: &str, now: SystemTime) -> Option<f64> {
    let then = OffsetDateTime::parse(timestamp, &Rfc3339).ok()?;
    Some((OffsetDateTime::from(now) - then).as_seconds_f64())
}
