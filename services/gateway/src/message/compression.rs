//! Compressed answers, for services that do not compress by themselves.

use std::convert::Infallible;

use http::header::{ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, ETAG};
use http::{HeaderMap, HeaderValue, Request, Response};
use tower::{ServiceExt as _, service_fn};
use tower_http::compression::Compression;
use tower_http::compression::predicate::{DefaultPredicate, Predicate, SizeAbove};

use crate::message::body::{BoxBody, boxed};
use crate::message::headers::text;

/// Shorter answers fit into one packet as they are.
const WORTH_BYTES: u16 = 1024;

/// The answer as a client wants it that accepts these codings. What is an image, an event stream or
/// compressed already stays as it is.
pub(crate) async fn compressed(
    accepted: HeaderValue,
    response: Response<BoxBody>,
) -> Response<BoxBody> {
    if !may_change(response.headers()) {
        return response;
    }
    let mut asked = Request::new(());
    asked.headers_mut().insert(ACCEPT_ENCODING, accepted);
    let mut response = Some(response);
    let answer = service_fn(move |_| {
        let response = response.take().expect("oneshot calls the service once");
        std::future::ready(Ok::<_, Infallible>(response))
    });
    let worthy = DefaultPredicate::new().and(SizeAbove::new(WORTH_BYTES));
    let Ok(response) = Compression::new(answer).compress_when(worthy).oneshot(asked).await;
    let mut response = response.map(boxed);
    if response.headers().contains_key(CONTENT_ENCODING) {
        weaken_tag(response.headers_mut());
    }
    response
}

fn may_change(headers: &HeaderMap) -> bool {
    let forbids = |line: &HeaderValue| line.to_str().is_ok_and(|it| it.contains("no-transform"));
    !headers.contains_key(CONTENT_ENCODING) && !headers.get_all(CACHE_CONTROL).iter().any(forbids)
}

/// A strong tag stands for exactly the bytes that the service sent (RFC 9110 §8.8.3).
fn weaken_tag(headers: &mut HeaderMap) {
    let strong = headers.get(ETAG).and_then(|tag| tag.to_str().ok());
    if let Some(strong) = strong.filter(|tag| tag.starts_with('"')) {
        let weak = text(&format!("W/{strong}"));
        headers.insert(ETAG, weak);
    }
}
