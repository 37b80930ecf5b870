//! The pages for browsing and editing the keys of the replica service.

mod elements;
pub(super) mod forms;
pub(super) mod key;
pub(super) mod list;
mod value;

use api::problem::Code;
use api::replica::{Consistency, Item, Page};
use chassis::problem::Problem;
use http::Uri;
use maud::{Html, html};
use percent_encoding::percent_decode_str;

use super::context::NodeReader;
use super::form::Form;
use super::notation::{self, escaped, link, url_encoded};

const SERVICE: &str = "replica";
const PATH: &str = "/ui/store";

/// A key or a key prefix in one of Redis's databases. Database 0 has the keys of the REST API.
#[derive(Clone, Debug)]
struct StoreKey {
    database: u8,
    name: Vec<u8>,
}

impl StoreKey {
    fn new(database: &[u8], name: Vec<u8>) -> Result<Self, Problem> {
        let number = if database.is_empty() { Ok(0) } else { escaped(database).parse::<u8>() };
        match number {
            Ok(database) if database < redis::DATABASES => Ok(Self { database, name }),
            _ => {
                let detail = format!("`db` must be a number from 0 to {}", redis::DATABASES - 1);
                Err(Problem::new(Code::InvalidRequest, detail))
            }
        }
    }

    fn of_query(uri: &Uri, parameter: &str) -> Result<Self, Problem> {
        Self::new(&notation::query_name(uri, "db"), notation::query_name(uri, parameter))
    }

    fn of_form(form: &Form) -> Result<Self, Problem> {
        let key = Self::new(form.get("db").as_bytes(), form.name("key"))?;
        if key.name.is_empty() {
            return Err(Problem::new(Code::InvalidRequest, "the key is empty; enter its name"));
        }
        Ok(key)
    }

    /// Returns the key of an item that a listing of `database` has returned.
    fn of_item(database: u8, item: &Item) -> Self {
        let prefix_len = redis::database_prefix(database).len();
        Self { database, name: percent_decode_str(&item.key).skip(prefix_len).collect() }
    }

    /// Returns the key of the REST API.
    fn stored(&self) -> Vec<u8> {
        [&redis::database_prefix(self.database)[..], &self.name].concat()
    }

    fn url_encoded(&self) -> String {
        url_encoded(&self.stored())
    }

    /// Returns the parameter `db`, which links omit for database 0.
    fn database_parameter(&self) -> String {
        if self.database == 0 { String::new() } else { self.database.to_string() }
    }

    fn page(&self) -> String {
        link("/ui/store/key", &[("key", &escaped(&self.name)), ("db", &self.database_parameter())])
    }

    /// Returns the page that lists the key's database.
    fn database_page(&self) -> String {
        link(PATH, &[("db", &self.database_parameter())])
    }

    fn hidden_fields(&self) -> Html {
        html! {
            input type="hidden" name="key" value=(escaped(&self.name));
            input type="hidden" name="db" value=(self.database);
        }
    }

    /// Reads the key as the first one with its prefix. The path of a URL cannot name the key `..`.
    async fn read(
        &self,
        replica: &NodeReader<'_>,
        consistency: Consistency,
    ) -> Result<Option<Item>, Problem> {
        let prefix = self.url_encoded();
        let path = format!("/v1/kv?limit=1&consistency={}&prefix={prefix}", consistency.as_str());
        let page = read_page(replica, &path).await?;
        let stored = self.stored();
        let is_key = |item: &Item| percent_decode_str(&item.key).eq(stored.iter().copied());
        Ok(page.items.into_iter().find(is_key))
    }
}

/// Reads a page of keys. It has no values if the response with them is too large, because one Redis
/// string can have 512 MiB.
async fn read_page(replica: &NodeReader<'_>, path: &str) -> Result<Page, Problem> {
    match replica.get(path).await {
        Err(problem) if problem.code() == Code::BadGateway => {
            replica.get(&format!("{path}&keys_only=true")).await
        }
        result => result,
    }
}

/// Returns the remaining TTL in seconds, rounded up. A key that was just read has at least 1.
fn ttl_seconds(item: &Item, now_ms: u64) -> Option<u64> {
    item.expires_at_ms.map(|at_ms| at_ms.saturating_sub(now_ms).div_ceil(1_000).max(1))
}
