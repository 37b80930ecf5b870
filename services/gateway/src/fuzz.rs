//! Fuzz targets for the gateway's parsers.

use std::collections::BTreeMap;

use http::header::{CONNECTION, HOST, HeaderMap, HeaderName, HeaderValue, TE, VIA};
use http::uri::PathAndQuery;
use http::{Request, Version};
use serde_json::Value;
use sim::given_anything;

use crate::limits::route_limits::priority;
use crate::message::headers::{Downstream, Pseudonym, strip_hop_by_hop, to_upstream, upgrade_of};
use crate::message::spelling::readings;
use crate::message::target::{check_route_path, normalize_path, validate};
use crate::rpc::template::Template;
use crate::upstream::address::{parse_dns_name, parse_url};

const PATH: &[&str] =
    &["/", "a", "..", ".", "%2e", "%2E", "%2f", "%5c", "%00", "\\", "?", "%", "%zz", "%2", "%65"];
const HOST_PARTS: &[&str] =
    &["a", ".", ":", "80", "@", "[", "::1", "]", "-", "http://", "https://", "/", "0", "é"];
const HEADERS: &[&str] = &[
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
    accepted_path_is_unchanged_by_resolution: path, PATH;
    accepted_host_has_no_userinfo_or_path: host, HOST_PARTS;
    endpoint_address_round_trips: endpoint, HOST_PARTS;
    hop_by_hop_headers_never_reach_upstream: hop_by_hop, HEADERS;
    routes_file_parser_never_panics: file, FILE;
    template_data_stays_in_its_segment: template, TEMPLATE;
    priority_parser_never_panics: urgency, PRIORITY;
}

fn path(path: &str) {
    let Ok(request) = Request::get(format!("/{path}")).header(HOST, "a").body(()) else { return };
    let (head, ()) = request.into_parts();
    assert!(
        readings(head.uri.path()).all(|reading| !reading.ends_with('/') && !reading.contains("//"))
    );
    if validate(&head).is_ok()
        && let Ok(path) = normalize_path(head.uri.path())
        && check_route_path(&path).is_ok()
    {
        assert_eq!(segments(&path, true), segments(&path, false));
        assert_eq!(normalize_path(&path).as_deref(), Ok(&*path));
    }
}

/// Returns the segments of a path as a server sees them after decoding dots and, if `resolves` is
/// set, resolving dot segments.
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
    let Ok(value) = HeaderValue::from_bytes(host.as_bytes()) else { return };
    let mut request = Request::new(());
    *request.version_mut() = Version::HTTP_11;
    request.headers_mut().insert(HOST, value);
    let (head, ()) = request.into_parts();
    if let Ok(target) = validate(&head) {
        let host_name = target.host.unwrap();
        assert!(!host_name.is_empty() && !host_name.contains(['@', '/']), "{host_name}");
    }
}

fn endpoint(url: &str) {
    let Ok(address) = parse_url(url) else { return };
    let reparsed = parse_url(&address.to_string());
    assert_eq!(reparsed.as_ref(), Ok(&address));
    let name = address.to_string();
    assert_eq!(parse_dns_name(name.strip_prefix("http://").unwrap_or(&name)), reparsed);
}

/// The input has one header per line.
fn hop_by_hop(lines: &str) {
    let mut headers = HeaderMap::new();
    for (name, value) in lines.lines().filter_map(|line| line.split_once(':')) {
        if let (Ok(name), Ok(value)) =
            (name.parse::<HeaderName>(), HeaderValue::from_bytes(value.as_bytes()))
        {
            headers.append(name, value);
        }
    }
    let _ = upgrade_of(&headers);
    let pseudonym = Pseudonym::new("gw", 7);
    let mut forwarded = headers.clone();
    to_upstream(&mut forwarded, &Downstream::default(), &pseudonym, Version::HTTP_11);
    assert!(!forwarded.contains_key(CONNECTION));
    assert!(forwarded.get(TE).is_none_or(|te| te == "trailers"));
    assert!(forwarded.contains_key(VIA) && pseudonym.is_in(&forwarded));
    strip_hop_by_hop(&mut headers);
    let once = headers.clone();
    strip_hop_by_hop(&mut headers);
    assert_eq!(headers, once);
}

fn file(text: &str) {
    let _ = crate::routing::routes_file::load(text, crate::routing::registry::Features::default());
}

/// The input is a method's path template, followed by a line with the value of its fields.
fn template(text: &str) {
    let (path, value) = text.split_once('\n').unwrap_or((text, "x"));
    let Ok(template) = Template::parse(path) else { return };
    let fields = template.fields().map(|field| (field.to_owned(), Value::from(value)));
    let Ok(filled) = template.fill(&fields.collect::<BTreeMap<_, _>>()) else { return };
    let Ok(target) = filled.parse::<PathAndQuery>() else {
        // The only acceptable reason is the length limit of a URI.
        return assert!(filled.len() + 1 >= usize::from(u16::MAX), "{filled}");
    };
    assert_eq!((target.path(), target.query()), (filled.as_str(), None));
    // Data must not add a segment.
    assert_eq!(filled.split('/').count(), path.split('/').count(), "{filled}");
}

fn urgency(text: &str) {
    let Ok(value) = HeaderValue::from_bytes(text.as_bytes()) else { return };
    let _ = priority(&HeaderMap::from_iter([(HeaderName::from_static("priority"), value)]));
}
