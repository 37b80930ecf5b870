//! Reads the broker's lists of topics, queues and other resources, as far as the user's token may see them.

use api::problem::Code;
use chassis::problem::Problem;
use serde::de::DeserializeOwned;

use super::context::{NodeReader, PageContext};
use super::notation::link;

/// Maximum number of pages that are read for one prefix.
const MAX_PAGES: usize = 10;

/// A list of the broker.
pub(super) trait BrokerList: DeserializeOwned {
    /// The cursor of the next page, if the broker returns the list in pages by default.
    fn cursor(&self) -> Option<&str> {
        None
    }
}

impl BrokerList for api::broker::TopicList {}
impl BrokerList for api::broker::ConsumerGroupList {}
impl BrokerList for api::broker::TransactionList {}
impl BrokerList for client::broker::ExchangeList {}

impl BrokerList for client::broker::LiveSubscriptionList {
    fn cursor(&self) -> Option<&str> {
        self.cursor.as_deref()
    }
}

/// Returns the pages of the list at `path`. A token that may not read all names gets the pages of each
/// of its prefixes.
pub(super) async fn read<T: BrokerList>(
    context: &PageContext,
    broker: &NodeReader<'_>,
    path: &str,
) -> Result<Vec<T>, Problem> {
    let prefixes = disjoint(context.caller.prefixes());
    match read_pages(broker, path).await {
        Err(problem) if problem.code() == Code::Forbidden && !prefixes.is_empty() => (),
        result => return result,
    }
    let mut pages = Vec::new();
    for prefix in prefixes {
        pages.extend(read_pages(broker, &link(path, &[("prefix", prefix)])).await?);
    }
    Ok(pages)
}

async fn read_pages<T: BrokerList>(broker: &NodeReader<'_>, path: &str) -> Result<Vec<T>, Problem> {
    let mut pages: Vec<T> = vec![broker.get(path).await?];
    while pages.len() < MAX_PAGES
        && let Some(cursor) = pages.last().and_then(T::cursor)
    {
        let next_path = link(path, &[("cursor", cursor)]);
        pages.push(broker.get(&next_path).await?);
    }
    Ok(pages)
}

/// Removes the prefixes that another one covers, so that no name is listed twice.
fn disjoint(prefixes: &[String]) -> Vec<&str> {
    let mut prefixes: Vec<&str> = prefixes.iter().map(String::as_str).collect();
    prefixes.sort_unstable();
    prefixes.dedup_by(|longer, shorter| longer.starts_with(*shorter));
    prefixes
}
