//! Response compression, for upstreams that do not compress on their own.

use std::convert::Infallible;

use http::header::{ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, ETAG};
use http::{HeaderMap, HeaderValue, Request, Response};
use tower::{ServiceExt as _, service_fn};
use tower_http::compression::Compression;
use tower_http::compression::predicate::{DefaultPredicate, Predicate, SizeAbove};

use crate::message::body::{BoxBody, boxed};
use crate::message::headers::text;

/// Smaller responses fit in one packet without compression.
const MIN_BYTES: u64 = 1024;

/// Compresses a response according to the request's `Accept-Encoding`. Images, event streams and
/// compressed responses are left unchanged.
pub(crate) async fn compressed(
    accepted: HeaderValue,
    response: Response<BoxBody>,
) -> Response<BoxBody> {
    if !may_transform(response.headers()) {
        return response;
    }
    let mut request = Request::new(());
    request.headers_mut().insert(ACCEPT_ENCODING, accepted);
    let status = response.status();
    let mut response = Some(response);
    let service = service_fn(move |_| {
        let response = response.take().expect("oneshot calls the service once");
        std::future::ready(Ok::<_, Infallible>(response))
    });
    let predicate = DefaultPredicate::new().and(SizeAbove::new(MIN_BYTES));
    let Ok(response) = Compression::new(service).compress_when(predicate).oneshot(request).await;
    let mut response = response.map(boxed);
    // tower-http sets 406 if the client accepts no encoding. That would hide the outcome of a request
    // that the upstream has already executed.
    *response.status_mut() = status;
    if response.headers().contains_key(CONTENT_ENCODING) {
        weaken_etag(response.headers_mut());
    }
    response
}

fn may_transform(headers: &HeaderMap) -> bool {
    let forbids = |line: &HeaderValue| {
        line.to_str().is_ok_and(|directives| directives.contains("no-transform"))
    };
    !headers.contains_key(CONTENT_ENCODING) && !headers.get_all(CACHE_CONTROL).iter().any(forbids)
}

/// Marks the `ETag` as weak: a strong one identifies the exact bytes that the upstream sent (RFC
/// 9110 §8.8.3).
fn weaken_etag(headers: &mut HeaderMap) {
    let strong = headers.get(ETAG).and_then(|tag| tag.to_str().ok());
    if let Some(strong) = strong.filter(|tag| tag.starts_with('"')) {
        let weak = text(&format!("W/{strong}"));
        headers.insert(ETAG, weak);
    }
}
