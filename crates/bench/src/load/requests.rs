//! Request builders, and sets of requests that are encoded before a measurement starts.

use bytes::Bytes;
use http::{Method, Request, header};
use rand::RngExt;
use rand::rngs::StdRng;

use super::connection::Response;
use super::raw::EncodedRequest;

/// Requests of one kind, from which the generator picks at random.
#[derive(Clone, Debug)]
pub(crate) struct Requests {
    templates: Vec<EncodedRequest>,
    /// A response with a shorter body cannot contain the requested value, and counts as an error.
    min_body: usize,
}

impl Requests {
    pub(crate) fn new(requests: impl IntoIterator<Item = Request<Bytes>>, min_body: usize) -> Self {
        let templates = requests.into_iter().map(|request| EncodedRequest::new(&request)).collect();
        Self { templates, min_body }
    }

    pub(super) fn pick(&self, random: &mut StdRng) -> &EncodedRequest {
        &self.templates[random.random_range(0..self.templates.len())]
    }

    pub(super) fn accepts(&self, response: &Response) -> bool {
        response.status.is_success() && response.body.len() >= self.min_body
    }
}

/// Builds a request without headers. Panics if `uri` needs escaping.
pub(crate) fn request(method: Method, uri: &str, body: impl Into<Bytes>) -> Request<Bytes> {
    let builder = Request::builder().method(method).uri(uri);
    builder.body(body.into()).expect("generated URIs need no escaping")
}

pub(crate) fn get(uri: &str) -> Request<Bytes> {
    request(Method::GET, uri, Bytes::new())
}

pub(crate) fn get_as(uri: &str, media_type: &'static str) -> Request<Bytes> {
    with_header(get(uri), header::ACCEPT, media_type)
}

pub(crate) fn post(uri: &str, media_type: &'static str, body: impl Into<Bytes>) -> Request<Bytes> {
    with_header(request(Method::POST, uri, body), header::CONTENT_TYPE, media_type)
}

pub(crate) fn post_json(uri: &str, body: &impl serde::Serialize) -> Request<Bytes> {
    let body = serde_json::to_vec(body).expect("the request body serializes to JSON");
    post(uri, "application/json", body)
}

fn with_header(
    mut request: Request<Bytes>,
    name: header::HeaderName,
    value: &'static str,
) -> Request<Bytes> {
    request.headers_mut().insert(name, header::HeaderValue::from_static(value));
    request
}
