//! The frames that bring a new hyper connection to the state of a parked one.
//!
//! hyper reads them as if the client had sent them, and its output is discarded. There are two steps,
//! and each ends when hyper is idle:
//!
//! 1. The preface, and one request on the client's last stream, which makes h2 treat all earlier streams
//!    as closed. If the server's flow control window was above its initial size, a WINDOW_UPDATE raises
//!    it. If it was below, the body of the response uses up the difference.
//! 2. A header block that fills the HPACK table of the requests, and the client's settings. The block is
//!    not a valid request, so h2 resets its stream, which is one that no client may use.
//!
//! The HPACK table of the responses starts empty. The client's copy of it also has older fields, which
//! the server never refers to and which the client evicts first.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::Arc;

use axum::response::Response;
use bytes::Bytes;
use futures_util::future::Either;
use http::{HeaderValue, Request, header};
use hyper::body::Incoming;
use hyper::service::Service;

use super::frame::{self, ACK, END_HEADERS, END_STREAM, HEADERS, PREFACE, SETTINGS};
use super::session::{HEADER_TABLE_SIZE, INITIAL_WINDOW_BYTES, Session};
use crate::listen::connection_state::ConnectionState;
use crate::listen::protocol::HttpService;
use crate::listen::response_body::{Framing, ResponseBody};

/// `GET http /`, as indexes into the static table (RFC 7541, appendix A).
const REQUEST: &[u8] = &[0x82, 0x86, 0x84];

/// `transfer-encoding`, as an index into the static table. A server must add the other fields of a block
/// to its table, but must not accept the request (RFC 9113 §4.3 and §8.2.2).
const FORBIDDEN_FIELD: u8 = 0xb9;

/// The stream of the header block that fills the HPACK table.
///
/// For a second after h2 has reset a stream, it ignores all frames on it. On one of the client's streams,
/// that would hide the errors that RFC 9113 §5.1 demands for a closed stream. Even identifiers belong to
/// the server, which opens no streams, and this is the highest one.
const TABLE_STREAM: u32 = 0x7fff_fffe;

pub(super) struct Replay {
    /// The frames of the current step that hyper has not read.
    pub(super) input: Bytes,
    pub(super) next_step: Option<Bytes>,
    /// The bytes that the client may send according to the WINDOW_UPDATE frames that it has received.
    pub(super) client_window: i64,
    /// The length of the response body. `None` if the client has sent no request.
    response_len: Option<usize>,
}

impl Replay {
    pub(super) fn of(session: &Session) -> Self {
        let client = &session.client_state;
        let surplus = session.server.window - i64::from(INITIAL_WINDOW_BYTES);
        // A client that has sent no request has neither closed streams nor fields in its table.
        let has_sent_request = client.last_stream > 0;
        let headers = |stream: u32, block: &[u8]| {
            if has_sent_request {
                frame::encode(HEADERS, END_HEADERS | END_STREAM, stream, block)
            } else {
                Vec::new()
            }
        };
        let first_step = [
            PREFACE.to_vec(),
            settings([]),
            frame::encode(SETTINGS, ACK, 0, &[]),
            frame::window_update(surplus),
            headers(client.last_stream, REQUEST),
        ];
        let mut table_block = client.header_table.header_block();
        table_block.push(FORBIDDEN_FIELD);
        let second_step = [
            headers(TABLE_STREAM, &table_block),
            // The next response must announce the smallest size too (RFC 7541 §4.2).
            settings([(HEADER_TABLE_SIZE, client.min_table_bytes)]),
            settings((1..).zip(client.settings)),
        ];
        let used_window = usize::try_from(-surplus).unwrap_or(0);
        Self {
            input: first_step.concat().into(),
            next_step: Some(second_step.concat().into()),
            client_window: session.client.window,
            response_len: has_sent_request.then_some(used_window),
        }
    }

    /// Returns the response to the request of the first step.
    pub(super) fn response(&self, state: &Arc<ConnectionState>) -> Option<Response<ResponseBody>> {
        let body = vec![0; self.response_len?].into();
        let mut response =
            Response::new(ResponseBody::new(body, Arc::clone(state), Framing::Http2));
        // h2 would add hyper's date to the HPACK table, but it never adds a sensitive field.
        let mut date = HeaderValue::from_static("");
        date.set_sensitive(true);
        response.headers_mut().insert(header::DATE, date);
        Some(response)
    }
}

fn settings(values: impl IntoIterator<Item = (u16, u32)>) -> Vec<u8> {
    let mut payload = Vec::new();
    for (identifier, value) in values {
        payload.extend(identifier.to_be_bytes());
        payload.extend(value.to_be_bytes());
    }
    frame::encode(SETTINGS, 0, 0, &payload)
}

/// Responds to the request of a replay, and passes all later requests to the connection's service.
pub(super) struct ReplayService<S> {
    service: Arc<S>,
    response: Cell<Option<Response<ResponseBody>>>,
}

impl<S> ReplayService<S> {
    pub(super) const fn new(service: Arc<S>, response: Option<Response<ResponseBody>>) -> Self {
        Self { service, response: Cell::new(response) }
    }
}

impl<S: HttpService> Service<Request<Incoming>> for ReplayService<S> {
    type Response = Response<ResponseBody>;
    type Error = Infallible;
    type Future = Either<Ready<Result<Self::Response, Infallible>>, S::Future>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        match self.response.take() {
            Some(response) => Either::Left(ready(Ok(response))),
            None => Either::Right(self.service.call(request)),
        }
    }
}
