//! Every parser of the gateway, given anything.

use std::collections::BTreeMap;

use http::header::{CONNECTION, HOST, HeaderMap, HeaderName, HeaderValue, TE, VIA};
use http::uri::PathAndQuery;
use http::{Request, Version};
use serde_json::Value;
use sim::given_anything;

use crate::limits::route_limits::priority;
use crate::message::headers::{Client, Pseudonym, strip_hop_by_hop, to_upstream, upgrade_of};
use crate::message::target::{judge, normal, unambiguous};
use crate::rpc::template::Template;
use crate::upstream::address::{address_of, name_of};

const PATH: &[&str] =
    &["/", "a", "..", ".", "%2e", "%2E", "%2f", "%5c", "%00", "\\", "?", "%", "%zz", "%2", "%65"];
const HOST_PARTS: &[&str] =
    &["a", ".", ":", "80", "@", "[", "::1", "]", "-", "http://", "https://", "/", "0", "é"];
const FIELDS: &[&str] = &[
    "connection:",
    "te:",
    "via:",
    "x-a:",
    "\n",
    "close",
    ",",
    " ",
    "upgrade",
    "keep-alive",
    "x-a",
    "trailers",
    "te",
    ";q=0",
    "host",
    "via",
];
const FILE: &[&str] =
    &["[routes.a]\n", "match.host=\"a\"\n", "dns=\"a:1\"\n", "=", "\"", "[", "\n"];
const TEMPLATE: &[&str] = &["/", "{a}", "{", "}", "a", ".", "..", "%2e", "?", "#", "%", " ", "\n"];
const PRIORITY: &[&str] = &["u=", "0", "7", "9", "-", ",", " ", "i", "=", ";"];

given_anything! {
    a_path_that_passes_is_the_same_for_a_server_that_resolves_it: path, PATH;
    a_host_that_passes_names_nobody_besides: host, HOST_PARTS;
    an_endpoint_is_read_as_it_is_shown: endpoint, HOST_PARTS;
    nothing_of_a_connection_gets_through: hop_by_hop, FIELDS;
    a_file_is_read_or_refused: file, FILE;
    data_stays_where_a_methods_path_has_it: template, TEMPLATE;
    every_priority_is_one: urgency, PRIORITY;
}

fn path(path: &str) {
    let Ok(request) = Request::get(format!("/{path}")).header(HOST, "a").body(()) else { return };
    let (head, ()) = request.into_parts();
    if judge(&head).is_ok()
        && let Ok(path) = normal(head.uri.path())
        && unambiguous(&path).is_ok()
    {
        assert_eq!(segments(&path, true), segments(&path, false));
        assert_eq!(normal(&path).as_deref(), Ok(&*path));
    }
}

/// The segments that a server sees that decodes a path and then resolves it; or only decodes it.
fn segments(path: &str, resolves: bool) -> Vec<String> {
    let plain = path.replace("%2e", ".").replace("%2E", ".");
    let mut segments = Vec::new();
    for segment in plain.split('/').skip(1) {
        match segment {
            "." if resolves => (),
            ".." if resolves => drop(segments.pop()),
            segment => segments.push(segment.to_owned()),
        }
    }
    segments
}

fn host(host: &str) {
    let Ok(value) = HeaderValue::from_str(host) else { return };
    let mut request = Request::new(());
    *request.version_mut() = Version::HTTP_11;
    request.headers_mut().insert(HOST, value);
    let (head, ()) = request.into_parts();
    if let Ok(target) = judge(&head) {
        let named = target.host.unwrap();
        assert!(!named.is_empty() && !named.contains(['@', '/']), "{named}");
    }
}

fn endpoint(url: &str) {
    let Ok(address) = address_of(url) else { return };
    let again = address_of(&address.to_string());
    assert_eq!(again.as_ref(), Ok(&address));
    let name = address.to_string();
    assert_eq!(name_of(name.strip_prefix("http://").unwrap_or(&name)), again);
}

/// Headers, one a line, as what a gateway passes on.
fn hop_by_hop(lines: &str) {
    let mut headers = HeaderMap::new();
    for (name, value) in lines.lines().filter_map(|line| line.split_once(':')) {
        if let (Ok(name), Ok(value)) = (name.parse::<HeaderName>(), HeaderValue::from_str(value)) {
            headers.append(name, value);
        }
    }
    let _ = upgrade_of(&headers);
    let us = Pseudonym::new("gw", 7);
    let mut passed = headers.clone();
    to_upstream(&mut passed, &Client::default(), &us, Version::HTTP_11);
    assert!(!passed.contains_key(CONNECTION));
    assert!(passed.get(TE).is_none_or(|te| te == "trailers"));
    assert!(passed.contains_key(VIA) && us.is_in(&passed));
    strip_hop_by_hop(&mut headers);
    let once = headers.clone();
    strip_hop_by_hop(&mut headers);
    assert_eq!(headers, once);
}

fn file(text: &str) {
    let _ = crate::routing::routes_file::read(text);
}

/// The path of a method, and on the second line the data that it is filled with.
fn template(text: &str) {
    let (path, value) = text.split_once('\n').unwrap_or((text, "x"));
    let Ok(template) = Template::parse(path) else { return };
    let fields = template.fields().map(|field| (field.to_owned(), Value::from(value)));
    let Ok(filled) = template.fill(&fields.collect::<BTreeMap<_, _>>()) else { return };
    let Ok(target) = filled.parse::<PathAndQuery>() else {
        // Only because it is longer than any target.
        return assert!(filled.len() + 1 >= usize::from(u16::MAX), "{filled}");
    };
    assert_eq!((target.path(), target.query()), (filled.as_str(), None));
    // Data adds no segment.
    assert_eq!(filled.split('/').count(), path.split('/').count(), "{filled}");
}

fn urgency(text: &str) {
    let Ok(value) = HeaderValue::from_str(text) else { return };
    let _ = priority(&HeaderMap::from_iter([(HeaderName::from_static("priority"), value)]));
}
