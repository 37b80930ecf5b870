//! Small requests that the gateway sends itself, past the load balancer and the breakers.

use std::future::poll_fn;

use bytes::Bytes;
use chassis::problem::chain;
use http::header::HOST;
use http::{Request, Response};
use hyper::body::Incoming;
use resilience::{Clock as _, SystemClock};

use super::address::Address;
use super::pool::http2::{self, Sharing};
use super::pool::{Connection, Freshness, Pool};
use crate::message::body::full;
use crate::message::headers::text;
use crate::message::request_body::RequestBody;

/// Sends a request that is safe to repeat. The caller sets the timeout.
///
/// The headers of the response include its trailers. Its body is `None` if it exceeds `max_bytes`.
pub(crate) async fn fetch(
    pool: &Pool,
    address: &Address,
    mut request: Request<Bytes>,
    max_bytes: usize,
) -> Result<Response<Option<Vec<u8>>>, String> {
    request.headers_mut().entry(HOST).or_insert_with(|| text(&address.authority));
    let mut freshness = Freshness::Any;
    loop {
        let checkout = pool.checkout(freshness, Sharing::Shared, SystemClock.now()).await;
        let mut connection = checkout.map_err(|error| chain(&error))?;
        let (head, body) = request.clone().into_parts();
        let body = RequestBody::new(full(body));
        let mut request =
            Request::from_parts(head, body.attempt().ok_or("the body is unavailable")?);
        if connection.is_http2() {
            request = http2::to_http2(request, address);
        }
        match connection.send(request).await {
            Ok(response) => return read(response, connection, max_bytes).await,
            // The server may have closed the connection while it was idle.
            Err(_) if connection.reused && freshness == Freshness::Any => {
                freshness = connection.replacement();
            }
            Err(error) => return Err(chain(&error.into_error())),
        }
    }
}

async fn read(
    response: Response<Incoming>,
    mut connection: Connection,
    max_bytes: usize,
) -> Result<Response<Option<Vec<u8>>>, String> {
    let (mut head, mut body) = response.into_parts();
    let mut bytes = Vec::new();
    while let Some(frame) = poll_fn(|cx| connection.poll_frame(&mut body, cx)).await {
        match frame.map_err(|error| chain(&error))?.into_data() {
            Ok(data) if bytes.len() + data.len() > max_bytes => {
                return Ok(Response::from_parts(head, None));
            }
            Ok(data) => bytes.extend_from_slice(&data),
            Err(frame) => head.headers.extend(frame.into_trailers().unwrap_or_default()),
        }
    }
    connection.release(SystemClock.now());
    Ok(Response::from_parts(head, Some(bytes)))
}
