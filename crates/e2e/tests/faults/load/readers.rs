//! Serializable reads, which a member serves from its possibly stale local state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::etcd::RangeRequest;
use reqwest::Method;
use serde_json::Value;
use sim::Rng;
use sim::serializable::{Keys, Read};

use super::endpoint::Endpoint;
use super::etcd::{EtcdClient, Transport, number, prefix_range};
use super::http::{CallResult, send};
use super::native::path;
use super::registers::{GENERATION, REGISTERS};
use super::{Shared, etcd_kv};

/// Think time between two reads.
const THINK_DELAY: Duration = Duration::from_millis(25);

pub(super) struct Reader {
    process: u64,
    shared: Arc<Shared>,
    rng: Rng,
}

/// The revision of a read, and the value and modification revision of each key found.
type ReadResult = (u64, BTreeMap<String, (String, u64)>);

impl Reader {
    pub(super) fn new(process: u64, shared: Arc<Shared>, rng: Rng) -> Self {
        Self { process, shared, rng }
    }

    pub(super) async fn run(mut self) {
        while !self.shared.is_over() {
            let generation = self.shared.invoked() / GENERATION;
            let endpoint = self.shared.any_endpoint(&mut self.rng).clone();
            let keys = if self.rng.chance(1, 3) {
                Keys::One(format!("r/{generation}/{}", self.rng.range(0..REGISTERS)))
            } else {
                Keys::Prefix(format!("r/{generation}/"))
            };
            self.read(&endpoint, keys).await;
            self.shared.think(THINK_DELAY).await;
        }
    }

    async fn read(&mut self, endpoint: &Endpoint, keys: Keys) {
        let call = self.shared.recorder.now();
        let incarnation = endpoint.incarnation();
        let read_result = match &keys {
            keys if self.rng.chance(2, 3) => {
                let transport = Transport::draw(&mut self.rng);
                range(EtcdClient { endpoint, transport }, keys).await
            }
            Keys::One(key) => one(endpoint, key).await,
            Keys::Prefix(prefix) => page(endpoint, prefix).await,
        };
        let incarnation = (incarnation == endpoint.incarnation()).then_some(incarnation);
        let process = self.process;
        let node = endpoint.number as u64;
        let returned = self.shared.recorder.now();
        if let Some((revision, found)) = read_result {
            let read =
                Read { process, node, life: incarnation, call, returned, keys, revision, found };
            self.shared.recorder.record().serializable.push(read);
        }
    }
}

async fn one(endpoint: &Endpoint, key: &str) -> Option<ReadResult> {
    let request = format!("{}?consistency=serializable", path(key));
    let result = send(endpoint.request(Method::GET, &request)).await;
    let found = match result.complete()? {
        (200, value) => BTreeMap::from([(key.to_owned(), (value.to_owned(), result.etag()?))]),
        (404, _) => BTreeMap::new(),
        _ => return None,
    };
    Some((result.revision()?, found))
}

async fn page(endpoint: &Endpoint, prefix: &str) -> Option<ReadResult> {
    let request = format!("/v1/kv?prefix={prefix}&consistency=serializable");
    let result: CallResult = send(endpoint.request(Method::GET, &request)).await;
    let page = result.success()?;
    let found = page["kvs"].as_array()?.iter().map(key_value).collect::<Option<_>>()?;
    Some((page["revision"].as_u64()?, found))
}

/// Reads over the etcd API.
async fn range(client: EtcdClient<'_>, keys: &Keys) -> Option<ReadResult> {
    let request = match keys {
        Keys::One(key) => etcd_kv::get(key),
        Keys::Prefix(prefix) => {
            let (key, range_end) = prefix_range(prefix);
            RangeRequest { key, range_end, ..RangeRequest::default() }
        }
    };
    let response = client.call(RangeRequest { serializable: true, ..request }).await.ok()?;
    assert_eq!(number(response.count), response.kvs.len() as u64, "the count of {keys:?}");
    Some((number(response.header.revision), etcd_kv::key_values(&response)))
}

fn key_value(record: &Value) -> Option<(String, (String, u64))> {
    let text = |name: &str| record[name].as_str().map(str::to_owned);
    Some((text("key")?, (text("value")?, record["mod_revision"].as_u64()?)))
}
