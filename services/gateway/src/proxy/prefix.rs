//! `X-Forwarded-Prefix`: the part of the path that the gateway removed, which an upstream needs in
//! order to return URLs that work for the client.

use http::header::LOCATION;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Response, StatusCode, Uri};

use crate::gateway::Gateway;
use crate::message::body::BoxBody;
use crate::routing::table::is_below;

pub(crate) const X_FORWARDED_PREFIX: HeaderName =
    HeaderName::from_static(chassis::forwarded::PREFIX);

/// The prefix under which the gateway exposes one of Quartet's services.
pub(crate) fn of_service(service: &str) -> HeaderValue {
    HeaderValue::from_static(match service {
        "coordinator" => "/coordinator",
        "broker" => "/broker",
        _ => "/replica",
    })
}

/// The header value for a request: the prefix that a trusted proxy removed, followed by `stripped`.
pub(crate) fn forwarded(gateway: &Gateway, head: &Parts, stripped: &HeaderValue) -> HeaderValue {
    if gateway.shared.proxies.is_peer_trusted(head)
        && let Some(outer) = chassis::forwarded::prefix(&head.headers)
        && let Ok(joined) = HeaderValue::try_from([outer.as_bytes(), stripped.as_bytes()].concat())
    {
        return joined;
    }
    stripped.clone()
}

/// Turns the `Location` of one of Quartet's services into a path below `prefix`. Older releases
/// ignore `X-Forwarded-Prefix`, so the prefix is added if it is missing.
pub(crate) fn rewrite_location(response: &mut Response<BoxBody>, prefix: &HeaderValue) {
    // Most responses have no `Location`.
    if response.status() == StatusCode::OK {
        return;
    }
    let location = response.headers().get(LOCATION).and_then(|location| location.to_str().ok());
    let Some(url) = location.and_then(|location| location.parse::<Uri>().ok()) else { return };
    let Some(target) = url.path_and_query().filter(|target| target.as_str().starts_with('/'))
    else {
        return;
    };
    let missing_prefix = match prefix.to_str() {
        Ok(prefix) if !is_below(target.path(), prefix) => prefix,
        _ => "",
    };
    if let Ok(location) = HeaderValue::try_from(format!("{missing_prefix}{target}").into_bytes()) {
        response.headers_mut().insert(LOCATION, location);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::body::full;

    #[test]
    fn service_location_has_prefix_exactly_once() {
        let located = |location: &'static str| {
            let response = Response::builder().status(201).header(LOCATION, location);
            let mut response = response.body(full("")).unwrap();
            rewrite_location(&mut response, &of_service("broker"));
            response.headers()[LOCATION].to_str().unwrap().to_owned()
        };
        assert_eq!(located("/v1/redrives/7?a=b"), "/broker/v1/redrives/7?a=b");
        assert_eq!(located("/broker/v1/redrives/7"), "/broker/v1/redrives/7");
        assert_eq!(located("http://gw.example:8080/streams/x"), "/broker/streams/x");
        assert_eq!(located("http://gw.example:8080/broker/streams/x"), "/broker/streams/x");
        assert_eq!(located("7"), "7");
    }
}
