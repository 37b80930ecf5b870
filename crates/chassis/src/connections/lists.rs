//! Filters and pages the connections and the consumers of a node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api::connections::{ClientConnection, ClientConsumer, ConnectionList, ConsumerList};
use serde::Deserialize;
use tokio::time::Instant;
use utoipa::IntoParams;

use crate::connection_table::consumers::{ConsumerKey, Record};
use crate::connection_table::listing::{Connections, Details, Entry};
use crate::paging::PageQuery;
use crate::problem::Problem;

/// Number of resources that the view of a connection names.
const NAMED_RESOURCES: usize = 5;

/// The filters of the list of connections.
#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub struct ConnectionQuery {
    /// Lists only the connections of this protocol.
    protocol: Option<String>,
    /// Lists only the connections whose address, name, user or consumed resource contains this text,
    /// ignoring case.
    search: Option<String>,
}

/// The filters of the list of consumers.
#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub struct ConsumerQuery {
    /// Lists only the consumers of this protocol.
    protocol: Option<String>,
    /// Lists only the consumers whose address, name, user or resource contains this text, ignoring
    /// case.
    search: Option<String>,
    /// Lists only the consumers of the resources with exactly this name. The name of a topic also
    /// selects its subscriptions.
    name: Option<String>,
    /// Lists only the consumers of these kinds of resources, separated by commas.
    kind: Option<String>,
    /// Lists only the consumers of the subscriptions with this name.
    subscription: Option<String>,
}

/// A case-insensitive search for a substring.
struct Search(String);

impl Search {
    fn new(text: Option<&str>) -> Self {
        Self(text.unwrap_or_default().to_lowercase())
    }

    fn finds(&self, text: &[u8]) -> bool {
        String::from_utf8_lossy(text).to_lowercase().contains(&self.0)
    }

    fn finds_consumer(&self, key: &ConsumerKey) -> bool {
        let resource = key.resource();
        let identity = key.identity();
        let forwarded_for = identity.forwarded_for.map(|address| address.to_string());
        self.finds(resource.name)
            || self.finds(resource.subscription.unwrap_or_default().as_bytes())
            || self.finds(identity.name)
            || self.finds(identity.user.as_bytes())
            || self.finds(forwarded_for.unwrap_or_default().as_bytes())
    }

    fn finds_connection(&self, entry: &Entry, details: &mut Details, now: Instant) -> bool {
        self.0.is_empty()
            || self.finds(entry.address.to_string().as_bytes())
            || self.finds(&details.name)
            || self.finds(details.user.as_bytes())
            || details.consumers.current(now).iter().any(|record| self.finds_consumer(&record.key))
    }
}

/// An absent or empty filter accepts every value.
fn accepts(filter: Option<&str>, value: &[u8]) -> bool {
    filter.is_none_or(|filter| filter.is_empty() || filter.as_bytes() == value)
}

fn count(protocols: &mut BTreeMap<String, u64>, protocol: &str) {
    *protocols.entry(protocol.to_owned()).or_default() += 1;
}

fn optional_text(text: &[u8]) -> Option<String> {
    (!text.is_empty()).then(|| String::from_utf8_lossy(text).into_owned())
}

fn seconds(duration: Duration) -> f64 {
    duration.as_millis() as f64 / 1_000.0
}

impl ConsumerQuery {
    fn selects(&self, key: &ConsumerKey) -> bool {
        let resource = key.resource();
        let subscription = resource.subscription.unwrap_or_default();
        let mut kinds = self.kind.as_deref().unwrap_or_default().split(',');
        accepts(self.name.as_deref(), resource.name)
            && accepts(self.subscription.as_deref(), subscription.as_bytes())
            && kinds.any(|kind| accepts(Some(kind), resource.kind.as_bytes()))
    }
}

/// The records of one consumer on all connections from one address.
struct MergedConsumer {
    key: Arc<ConsumerKey>,
    peer: IpAddr,
    connections: u64,
    age: Duration,
    idle_time: Duration,
}

impl MergedConsumer {
    fn new(record: &Record, peer: IpAddr) -> Self {
        let key = Arc::clone(&record.key);
        Self { key, peer, connections: 0, age: Duration::ZERO, idle_time: Duration::MAX }
    }

    fn add(&mut self, record: &Record, now: Instant) {
        self.connections += 1;
        self.age = self.age.max(now.duration_since(record.since));
        self.idle_time = self.idle_time.min(record.idle_time(now));
    }

    /// Returns bytes that identify the consumer, and that order the list by the resource's name.
    fn position(key: &ConsumerKey, peer: IpAddr) -> Vec<u8> {
        let resource = key.resource();
        let identity = key.identity();
        let addresses = format!("{:?} {peer}", identity.forwarded_for);
        let fields = [
            resource.name,
            resource.kind.as_bytes(),
            resource.subscription.unwrap_or_default().as_bytes(),
            identity.protocol.as_bytes(),
            addresses.as_bytes(),
            identity.user.as_bytes(),
            identity.name,
        ];
        fields.join(&0)
    }

    fn to_api(&self) -> ClientConsumer {
        let identity = self.key.identity();
        let mut view = ClientConsumer::default();
        view.resource = self.key.resource().to_api();
        identity.protocol.clone_into(&mut view.protocol);
        view.address = identity.forwarded_for.unwrap_or(self.peer).to_string();
        view.via = identity.forwarded_for.map(|_| self.peer.to_string());
        view.name = optional_text(identity.name);
        view.user = optional_text(identity.user.as_bytes());
        view.connections = self.connections;
        view.age_seconds = seconds(self.age);
        view.idle_seconds = seconds(self.idle_time);
        view
    }
}

impl Connections {
    /// Returns one page of the connections.
    ///
    /// # Errors
    /// 400 for an invalid limit or cursor.
    pub fn connection_list(
        &self,
        query: &ConnectionQuery,
        page: &PageQuery,
    ) -> Result<ConnectionList, Problem> {
        let now = Instant::now();
        let search = Search::new(query.search.as_deref());
        let mut list = ConnectionList::default();
        let mut selected = Vec::new();
        for entry in self.entries() {
            let mut details = entry.details.lock();
            if !search.finds_connection(&entry, &mut details, now) {
                continue;
            }
            count(&mut list.protocols, details.protocol);
            if accepts(query.protocol.as_deref(), details.protocol.as_bytes()) {
                selected.push(Arc::clone(&entry));
            }
        }
        list.cursor = page.bounded()?.page(&mut selected, |entry| entry.id.to_be_bytes())?;
        list.connections = selected.iter().map(|entry| connection_view(entry, now)).collect();
        Ok(list)
    }

    /// Returns one page of the consumers.
    ///
    /// # Errors
    /// 400 for an invalid limit or cursor.
    pub fn consumer_list(
        &self,
        query: &ConsumerQuery,
        page: &PageQuery,
    ) -> Result<ConsumerList, Problem> {
        let mut list = ConsumerList::default();
        let mut selected = Vec::new();
        for (position, consumer) in self.merged_consumers(query) {
            let protocol = consumer.key.identity().protocol;
            count(&mut list.protocols, protocol);
            if accepts(query.protocol.as_deref(), protocol.as_bytes()) {
                selected.push((position, consumer));
            }
        }
        list.cursor = page.bounded()?.page(&mut selected, |(position, _)| position.clone())?;
        list.consumers = selected.iter().map(|(_, consumer)| consumer.to_api()).collect();
        Ok(list)
    }

    /// Returns the consumers that match all filters except for the protocol, by position.
    fn merged_consumers(&self, query: &ConsumerQuery) -> BTreeMap<Vec<u8>, MergedConsumer> {
        let now = Instant::now();
        let search = Search::new(query.search.as_deref());
        let mut consumers = BTreeMap::new();
        for entry in self.entries() {
            let peer = entry.address.ip();
            let mut details = entry.details.lock();
            for record in details.consumers.current(now) {
                let is_found = || {
                    search.finds_consumer(&record.key) || search.finds(peer.to_string().as_bytes())
                };
                if query.selects(&record.key) && is_found() {
                    let merged = consumers.entry(MergedConsumer::position(&record.key, peer));
                    merged.or_insert_with(|| MergedConsumer::new(record, peer)).add(record, now);
                }
            }
        }
        consumers
    }
}

fn connection_view(entry: &Entry, now: Instant) -> ClientConnection {
    let mut details = entry.details.lock();
    let mut view = ClientConnection::default();
    view.id = entry.id;
    details.protocol.clone_into(&mut view.protocol);
    entry.listener.clone_into(&mut view.listener);
    view.address = entry.address.to_string();
    view.proxy = details.is_proxy;
    view.name = optional_text(&details.name);
    view.user = optional_text(details.user.as_bytes());
    view.age_seconds = seconds(now.duration_since(entry.opened));
    let records = details.consumers.current(now);
    view.consumers = records.len() as u64;
    let named = records.iter().take(NAMED_RESOURCES);
    view.consumes = named.map(|record| record.key.resource().to_api()).collect();
    view
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection_table::Registration;
    use crate::connections::Resource;

    fn connect(connections: &Connections, listener: &'static str, port: u16) -> Registration {
        connections.register(listener, ([10, 0, 0, 1], port).into())
    }

    fn consumers(connections: &Connections, query: &str) -> ConsumerList {
        let filters = serde_urlencoded::from_str(query).unwrap();
        connections.consumer_list(&filters, &serde_urlencoded::from_str(query).unwrap()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn polling_consumer_stays_for_one_minute_and_stream_ends_immediately() {
        let connections = Connections::new();
        let connection = connect(&connections, "kafka.listen", 1);
        let poll = connection.listing().poll(Resource::new("topic", b"a"));
        let stream = connection.listing().stream(Resource::new("topic", b"b"));
        tokio::time::advance(Duration::from_secs(600)).await;
        assert_eq!(consumers(&connections, "").protocols["kafka"], 2);
        drop(poll);
        drop(stream);
        tokio::time::advance(Duration::from_secs(59)).await;
        let [consumer] = &consumers(&connections, "").consumers[..] else { panic!("not one") };
        assert_eq!([consumer.age_seconds, consumer.idle_seconds], [659.0, 59.0]);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(consumers(&connections, "").consumers, []);
    }

    #[tokio::test]
    async fn consumers_of_one_client_are_merged_filtered_and_paged() {
        let connections = Connections::new();
        let open = [1, 2].map(|port| connect(&connections, "listen", port));
        for connection in &open {
            drop(connection.listing().poll(Resource::subscription("orders", "billing")));
            drop(connection.listing().poll(Resource::new("queue", b"orders")));
            drop(connection.listing().poll(Resource::new("queue", b"orders.dead")));
        }
        let first = consumers(&connections, "name=orders&limit=1");
        assert_eq!(first.protocols["http"], 2);
        assert_eq!(first.consumers[0].resource.kind, "queue");
        assert_eq!(first.consumers[0].connections, 2);
        let rest =
            consumers(&connections, &format!("name=orders&cursor={}", first.cursor.unwrap()));
        assert_eq!(rest.consumers[0].resource.subscription.as_deref(), Some("billing"));
        for (query, expected) in [("search=BILL", 1), ("kind=topic,queue", 2), ("protocol=sqs", 0)]
        {
            assert_eq!(consumers(&connections, query).consumers.len(), expected, "{query}");
        }
        drop(open);
        assert_eq!(consumers(&connections, "").consumers, []);
    }

    #[tokio::test]
    async fn names_and_consumers_of_connection_are_limited() {
        let connections = Connections::new();
        let connection = connect(&connections, "redis.listen", 1);
        connection.listing().set_name(&[b'n'; 10_000]);
        for number in 0..1_000 {
            drop(connection.listing().poll(Resource::new("key", number.to_string().as_bytes())));
        }
        let list = connections.connection_list(&ConnectionQuery::default(), &PageQuery::default());
        let view = list.unwrap().connections.remove(0);
        assert_eq!(view.name.unwrap().len(), 256);
        assert_eq!([view.consumers, view.consumes.len() as u64], [100, 5]);
    }
}
