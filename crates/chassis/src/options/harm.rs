//! Decides whether an operation may ignore an option that it does not support.
//!
//! An option is rejected only if ignoring it would do something that the sender did not ask for. An
//! option that only affects speed or the form of the response, such as `timeout` or `keys_only`, is
//! ignored.
//!
//! A service's own options come from its OpenAPI document, so **a new option needs no entry here**:
//!
//! - A query parameter of one write matters to all writes.
//! - A setting of one resource matters to every `PUT` and `PATCH` of a resource.
//! - A name in the extension `x-selectors` of one operation matters to all operations.
//!
//! The lists below are a fixed vocabulary that every service rejects, whether it has the option or not:
//! the options of HTTP, and the names that users know from other systems and from the other services.

use api::headers;
use http::Method;

use super::operation::Operation;
use super::spelling::words;

/// Parameters that select the data. Without them, a read returns other data, and a write changes
/// other data.
const SELECTORS: &str = "\
    after at before cluster_id correlation_id cursor filter from from_revision group healthy key \
    keys match node offset partition prefix recurse revision service start tag tags up_to";

/// Parameters that make a write conditional, limit its extent, or are the data to write.
const WRITE_OPTIONS: &str = "\
    ack_id ack_ids acquire by cas check count data data_base64 ex exat id ids index lease limit \
    name nx px pxat queue release session slots stream_ttl to topic validate_only value \
    value_base64 where xx";

/// The first words of further parameters of that kind, as in `if_revision` or `older_than`.
const WRITE_OPTION_FAMILIES: &str = "\
    after before delay dry dryrun except exclude expiration expire expires expiry if keep keepttl \
    max min newer older only prev since ttl unless until";

/// Names that a write may ignore, although they belong to such a family or to another write.
const HARMLESS_ON_WRITES: &str = "consistency force max_lag_ms max_stale prev prev_kv wait_seconds";

/// The acknowledgement levels that every write satisfies.
const SATISFIED_ACK_LEVELS: [&str; 3] = ["async", "semi", "quorum"];

/// The consistency levels that every read satisfies.
const SATISFIED_CONSISTENCY_LEVELS: [&str; 3] = ["eventual", "serializable", "stale"];

/// Returns true if `operation` must not ignore the query parameter or body field `name`.
pub(super) fn parameter_matters(operation: &Operation, name: &str, value: &str) -> bool {
    // A leading underscore marks a parameter that is not meant for the server.
    if name.starts_with('_') {
        return false;
    }
    let words = words(name);
    let name = words.join("_");
    if is_switched_off(&name, value) {
        return false;
    }
    let is_selector = is_listed(SELECTORS, &name) || operation.service_selects_by(&name);
    if is_selector || operation.has_setting(&name) {
        return true;
    }
    if operation.method.is_safe() {
        return demands_fresh_read(&name, value);
    }
    if name == "ack" {
        return !SATISFIED_ACK_LEVELS.contains(&value);
    }
    // Elsewhere, this name is more likely the version of the client.
    if name == "version" {
        return operation.declares_header("if-match") && !operation.is_resource;
    }
    if name.starts_with("producer_") {
        return operation.appends_body();
    }
    if is_listed(HARMLESS_ON_WRITES, &name) {
        return false;
    }
    let is_in_family = words.first().is_some_and(|first| is_listed(WRITE_OPTION_FAMILIES, first));
    is_in_family || is_listed(WRITE_OPTIONS, &name) || operation.service_writes_with(&name)
}

/// Returns true if `value` requests what an operation without the option does anyway.
fn is_switched_off(name: &str, value: &str) -> bool {
    // A zero is a value for most options: `cas=0` means that the key must not exist.
    let is_off_at_zero = name.starts_with("dry") || name.starts_with("delay");
    let is_flag = matches!(name, "healthy" | "prefix" | "recurse" | "validate_only");
    (is_off_at_zero && value == "0") || ((is_off_at_zero || is_flag) && value == "false")
}

fn demands_fresh_read(name: &str, value: &str) -> bool {
    match name {
        "consistency" => !SATISFIED_CONSISTENCY_LEVELS.contains(&value),
        "consistent" => value != "false",
        "max_lag_ms" => true,
        _ => false,
    }
}

fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|listed| listed == name)
}

/// The effect that a request header asks for.
#[derive(Clone, Copy)]
enum HeaderEffect {
    /// The request applies only to one version of the resource.
    MatchVersion,
    /// The write is conditional or partial, or its data has a limited lifetime.
    RestrictWrite,
    /// The write is simulated or takes effect later, unless the value is zero or false.
    DeferWrite,
    /// The service detects duplicates by a sequence number.
    SequenceAppend,
}

/// A server may ignore `Range` and `If-Range` (RFC 9110 §14.2), `If-Modified-Since` (§13.1.3) and
/// `Prefer` (RFC 7240 §2), and the response shows that it has. The middleware honours
/// `Content-Encoding` and the deadline headers on every route.
///
/// HTTP libraries, proxies and webhook deliveries add `Idempotency-Key`, `x-session`,
/// `x-correlation-id`, `x-key` and message attributes to every request. An operation that is not
/// safe to repeat must therefore declare and honour `Idempotency-Key`.
fn effect(header: &str) -> Option<HeaderEffect> {
    match header {
        "if-match" => Some(HeaderEffect::MatchVersion),
        "content-range"
        | "if-none-match"
        | "if-unmodified-since"
        | headers::REPLACE_FIELDS
        | headers::TTL_MS
        | "x-ttl-seconds"
        | "stream-closed"
        | "stream-expires-at"
        | "stream-ttl" => Some(HeaderEffect::RestrictWrite),
        "dry-run" | "x-dry-run" | headers::DELAY_MS => Some(HeaderEffect::DeferWrite),
        headers::PRODUCER_EPOCH
        | headers::PRODUCER_ID
        | headers::PRODUCER_SEQ
        | "producer-epoch"
        | "producer-id"
        | "producer-seq"
        | "stream-seq" => Some(HeaderEffect::SequenceAppend),
        _ => None,
    }
}

/// Returns true if the check has to look at a request with the header `name`.
pub(crate) fn is_header(name: &str) -> bool {
    name == headers::DEDUP_ID || effect(name).is_some()
}

/// Returns true if `operation` must not ignore the header `name`.
pub(super) fn header_matters(operation: &Operation, name: &str, value: &[u8]) -> bool {
    let is_write = !operation.method.is_safe();
    match effect(name) {
        // `*` only demands that the resource exists, which all methods but PUT do anyway.
        Some(HeaderEffect::MatchVersion) => value != b"*" || operation.method == Method::PUT,
        Some(HeaderEffect::RestrictWrite) => is_write,
        Some(HeaderEffect::DeferWrite) => is_write && !matches!(value, b"0" | b"false"),
        Some(HeaderEffect::SequenceAppend) => operation.appends_body(),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::options::Operations;

    #[test]
    fn option_of_one_operation_matters_to_others_without_being_listed() {
        let with_query = |name: &str| json!({ "responses": {}, "parameters": [{ "name": name, "in": "query", "required": false }] });
        let mut list = with_query("shelf");
        list["x-selectors"] = json!(["shelf"]);
        let document = json!({ "openapi": "3.1.0", "info": { "title": "", "version": "" }, "paths": {
            "/v1/boxes": { "get": list, "post": with_query("sealed") },
            "/v1/boxes/{*name}": { "get": with_query("verbose"), "delete": { "responses": {} } },
        } });
        let operations = Operations::new(&document, &["/v1/"]);
        let matters = |method: Method, name: &str| {
            let operation = operations.find("/v1/boxes/{*name}", &method).unwrap();
            parameter_matters(operation, name, "1")
        };
        assert!(matters(Method::DELETE, "sealed"));
        assert!(!matters(Method::GET, "sealed"));
        assert!(matters(Method::DELETE, "shelf"));
        assert!(matters(Method::GET, "shelf"));
        assert!(!matters(Method::DELETE, "verbose"));
    }
}
