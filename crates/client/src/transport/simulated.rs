//! Sends a request through the simulator's network, because reqwest's sockets cannot be replaced.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{ACCEPT, HOST};
use http::{HeaderMap, HeaderValue, Method, Request};
use reqwest::{Body, Response};
use runtime::simulation::{Host, HttpError};
use url::{Position, Url};

use super::TransportConfig;
use super::error::{Kind, TransportError};
use crate::ssrf::{AddressPolicy, Forbidden};

pub(super) async fn send(
    host: Arc<dyn Host>,
    config: &TransportConfig,
    method: Method,
    url: Url,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, TransportError> {
    let request = request(method, &url, headers, body)
        .map_err(|error| TransportError::new(Kind::InvalidUrl, error))?;
    if let Some(name) = url.domain() {
        let port = url.port_or_known_default().unwrap_or_default();
        let addresses = host
            .resolve(&format!("{name}:{port}"))
            .map_err(|error| TransportError::new(Kind::NotConnected, error))?;
        check_addresses(config.address_policy, name, &addresses)?;
    }
    match host.send(request, config.connect_timeout).await {
        Ok(response) => Ok(response.map(Body::wrap).into()),
        Err(HttpError::Connect(error)) => Err(TransportError::new(Kind::NotConnected, error)),
        Err(HttpError::Lost(error)) => Err(TransportError::new(Kind::Lost, error)),
    }
}

/// Builds a request with the default headers that reqwest would add.
fn request(
    method: Method,
    url: &Url,
    mut headers: HeaderMap,
    body: Bytes,
) -> Result<Request<Bytes>, http::Error> {
    let authority =
        HeaderValue::from_bytes(url[Position::BeforeHost..Position::AfterPort].as_bytes())?;
    headers.entry(HOST).or_insert(authority);
    headers.entry(ACCEPT).or_insert(HeaderValue::from_static("*/*"));
    let mut request = Request::builder().method(method).uri(url.as_str()).body(body)?;
    *request.headers_mut() = headers;
    Ok(request)
}

/// The simulator chooses among the addresses of a name, so the policy must allow all of them.
fn check_addresses(
    policy: AddressPolicy,
    name: &str,
    addresses: &[SocketAddr],
) -> Result<(), TransportError> {
    match addresses.iter().map(SocketAddr::ip).find(|address| !policy.allows(*address)) {
        None => Ok(()),
        Some(address) => {
            let forbidden = Forbidden { host: name.to_owned(), address };
            Err(TransportError::new(Kind::NotConnected, forbidden))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::find_cause;

    #[test]
    fn request_has_absolute_url_and_default_headers() {
        let url = "http://broker-1:8080/v1/queues?limit=1".parse().unwrap();
        let request = request(Method::GET, &url, HeaderMap::new(), Bytes::new()).unwrap();
        assert_eq!(request.uri(), url.as_str());
        assert_eq!(request.headers()[HOST], "broker-1:8080");
        assert_eq!(request.headers()[ACCEPT], "*/*");
    }

    #[test]
    fn name_with_forbidden_address_is_rejected() {
        let loopback = SocketAddr::from(([127, 0, 0, 1], 80));
        assert!(check_addresses(AddressPolicy::Loopback, "hook", &[loopback]).is_ok());
        let error = check_addresses(AddressPolicy::Public, "hook", &[loopback]).unwrap_err();
        let expected = Forbidden { host: "hook".to_owned(), address: loopback.ip() };
        assert_eq!(find_cause(&error), Some(&expected));
    }
}
