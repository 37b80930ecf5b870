//! A URL that the gateway requests in order to authenticate a client.

use std::fmt;
use std::sync::OnceLock;
use std::time::Duration;

use api::gateway::{MAX_PATH_BYTES, Protocol};
use bytes::Bytes;
use http::header::HOST;
use http::{HeaderMap, Request, Response, Uri};
use resilience::{Clock as _, SystemClock};

use crate::message::headers::text;
use crate::upstream::address::parse_url;
use crate::upstream::fetch::fetch;
use crate::upstream::pool::Pool;
use crate::upstream::{EndpointKey, Upstreams};

pub(crate) struct Remote {
    url: Uri,
    key: EndpointKey,
    pool: OnceLock<Pool>,
}

#[derive(Debug)]
pub(crate) struct InvalidUrl;

impl Remote {
    /// Parses an `http` or `https` URL without credentials.
    pub(crate) fn parse(url: &str) -> Result<Self, InvalidUrl> {
        let parsed = url.trim().parse::<Uri>().ok().filter(|_| url.len() <= MAX_PATH_BYTES);
        let url = parsed.ok_or(InvalidUrl)?;
        let (scheme, authority) = url.scheme().zip(url.authority()).ok_or(InvalidUrl)?;
        let address = parse_url(&format!("{scheme}://{authority}")).map_err(|_| InvalidUrl)?;
        Ok(Self { url, key: EndpointKey::new(address, Protocol::Http1), pool: OnceLock::new() })
    }

    /// Sends a `GET`. The body of the response is `None` if it exceeds `max_bytes`.
    pub(super) async fn get(
        &self,
        upstreams: &Upstreams,
        headers: HeaderMap,
        max_bytes: usize,
        timeout: Duration,
    ) -> Result<Response<Option<Vec<u8>>>, String> {
        let query = self.url.query().map(|query| format!("?{query}")).unwrap_or_default();
        let request = Request::get(format!("{}{query}", self.url.path())).body(Bytes::new());
        let mut request = request.map_err(|error| error.to_string())?;
        *request.headers_mut() = headers;
        request.headers_mut().extend(self.url.authority().map(|it| (HOST, text(it.as_str()))));
        let pool = self.pool.get_or_init(|| upstreams.new_pool(&self.key));
        let response = Box::pin(fetch(pool, &self.key.address, request, max_bytes));
        let response = tokio::time::timeout(timeout, response).await;
        response.map_err(|_| format!("no response within {timeout:?}"))?
    }

    pub(super) fn sweep(&self) {
        if let Some(pool) = self.pool.get() {
            pool.sweep(SystemClock.now());
        }
    }
}

/// Omits the query, which may contain a secret.
impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.key.address, self.url.path())
    }
}
