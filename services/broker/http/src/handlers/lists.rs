//! The parts that the lists of topics, queues, subscriptions, consumer groups and transactions share.

use api::problem::Code;
use chassis::problem::Problem;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use serde::Deserialize;

/// Number of items whose statistics are read together. Each read waits for a Raft group's leader.
const CONCURRENCY: usize = 32;

/// The filter of a list.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct PrefixQuery {
    /// Lists only the names with this prefix. A token with prefixes must set it.
    prefix: Option<String>,
}

impl PrefixQuery {
    pub(super) fn selects(&self, name: &str) -> bool {
        name.starts_with(self.prefix.as_deref().unwrap_or_default())
    }
}

/// Runs the reads of a list's items concurrently, and returns their results in order.
pub(super) fn read_all<'a, T: Send + 'a>(reads: Vec<BoxFuture<'a, T>>) -> BoxFuture<'a, Vec<T>> {
    Box::pin(stream::iter(reads).buffered(CONCURRENCY).collect())
}

/// Completes the results of a bulk read. `read` reads the item at a position that has no result.
pub(super) fn read_missing<'a, T: Send + 'a>(
    results: Vec<Option<T>>,
    read: impl Fn(usize) -> BoxFuture<'a, T>,
) -> BoxFuture<'a, Vec<T>> {
    let missing = (0..results.len()).filter(|position| results[*position].is_none());
    let reads = read_all(missing.map(read).collect());
    Box::pin(async move {
        let mut remaining = reads.await.into_iter();
        results.into_iter().filter_map(|result| result.or_else(|| remaining.next())).collect()
    })
}

/// Returns `None` for an item that was deleted while its list was read. The list omits it.
pub(super) fn unless_deleted<T>(read: Result<T, Problem>) -> Result<Option<T>, Problem> {
    const DELETED: [Code; 3] =
        [Code::TopicNotFound, Code::SubscriptionNotFound, Code::QueueNotFound];
    match read {
        Ok(item) => Ok(Some(item)),
        Err(problem) if DELETED.contains(&problem.code()) => Ok(None),
        Err(problem) => Err(problem),
    }
}
