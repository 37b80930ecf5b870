//! Paged listings as streams. A page is fetched when the previous one has been consumed, and is
//! retried for 30 seconds during an outage. A stream ends after its first error.

use api::broker::Message;
use api::coordinator::KeyValue;
use api::replica::Item;
use futures_util::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};

use crate::Error;
use crate::broker::{Broker, Read};
use crate::coordinator::Coordinator;
use crate::outage::{RETRY_LIMIT, retry};
use crate::replica::{ReadOptions, Replica};

/// Streams the items of all pages. `fetch` returns a page and the cursor of the next one, if any.
fn items<C, T, F>(
    first: C,
    fetch: impl FnOnce(C) -> F + Clone + Send + 'static,
) -> BoxStream<'static, Result<T, Error>>
where
    C: Send + 'static,
    T: Send + 'static,
    F: Future<Output = Result<(Vec<T>, Option<C>), Error>> + Send + 'static,
{
    let pages = stream::try_unfold(Some(first), move |cursor| {
        let page = cursor.map(fetch.clone());
        async move {
            let Some(page) = page else { return Ok::<_, Error>(None) };
            let (items, next) = page.await?;
            Ok(Some((stream::iter(items).map(Ok::<T, Error>), next)))
        }
    });
    pages.try_flatten().boxed()
}

impl Coordinator {
    /// Streams the keys that start with `prefix`, in byte order and all as of one revision. Fails
    /// with `compacted` if that revision is compacted before the last page.
    pub fn scan(&self, prefix: &[u8]) -> BoxStream<'static, Result<KeyValue, Error>> {
        let coordinator = self.clone();
        let prefix = prefix.to_vec();
        items(Default::default(), move |options| async move {
            let (page, next) = coordinator.list_page(&prefix, options).await?;
            Ok((page.kvs, next))
        })
    }
}

impl Replica {
    /// Streams the keys that start with `prefix`, in byte order. The pages are not one snapshot: a
    /// concurrent write may or may not appear.
    pub fn scan(
        &self,
        prefix: &[u8],
        options: &ReadOptions,
    ) -> BoxStream<'static, Result<Item, Error>> {
        let replica = self.clone();
        let prefix = prefix.to_vec();
        let options = *options;
        items(None, move |start: Option<String>| async move {
            let list = || replica.list(&prefix, start.as_deref(), None, &options);
            let page = retry(RETRY_LIMIT, list).await?;
            Ok((page.items, page.next.map(Some)))
        })
    }
}

impl Broker {
    /// Streams the messages of a topic from the position in `read`, until a page is empty.
    /// `read.limit` is the page size.
    pub fn scan(&self, topic: &str, read: &Read) -> BoxStream<'static, Result<Message, Error>> {
        let broker = self.clone();
        let topic = topic.to_owned();
        items(read.clone(), move |read: Read| async move {
            let page = retry(RETRY_LIMIT, || broker.read(&topic, &read)).await?;
            let next = Read { from: Some(page.next), ..read };
            let next = (!page.messages.is_empty()).then_some(next);
            Ok((page.messages, next))
        })
    }
}
