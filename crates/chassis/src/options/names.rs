//! The names that are options in HTTP or in the API of any of the four services.
//!
//! The e2e test `options` fails if a service declares a name that is missing here.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use api::headers;

/// The query parameters, the headers in their form as parameters, and the names that users of other
/// systems try for them.
const PARAMETERS: &str = "\
    ack acquire after at before by cas cluster_id consistency consistent correlation_id count \
    cursor dedup_id delay delay_ms delay_seconds dry_run force from from_revision group healthy \
    idempotency_key if_match if_none_match if_revision if_version ignore_non_redundant index key \
    keys keys_only last_event_id lease limit live match max max_lag_ms meta node offset \
    partition prefix prev priority producer_epoch producer_id producer_seq recurse release \
    resources revision service session stale start stream_ttl tag timeout timeout_ms \
    timeout_seconds ttl ttl_ms ttl_seconds up_to validate_only wait wait_ms wait_seconds";

/// The other top-level fields of request bodies.
const FIELDS: &str = "\
    ack_deadline_seconds ack_id ack_ids address adopt attributes auth callback callback_secret \
    cancel capacity check compact_by_key compress content_type cors data data_base64 data_schema \
    dead_letter dedup_window_seconds dns else endpoints exact_path failed failure_statuses fifo \
    filter health_check health_path http_method id idempotent idle_timeout_seconds if \
    keep_seconds key_hash learner lenient_paths lost max_body_bytes max_deliveries max_in_flight \
    max_priority message_ttl_seconds method name op operations ordered_by_key overflow owner \
    partitions path peer_url policy port protocol push queue rate_per_second reason rebalance \
    recreate_empty redirect replicas retention retry rewrite secret slots sticky streams \
    strip_prefix tags then tls to topic value value_base64";

static PARAMETER_SET: LazyLock<BTreeSet<String>> =
    LazyLock::new(|| PARAMETERS.split(' ').map(normalize).collect());
static FIELD_SET: LazyLock<BTreeSet<String>> =
    LazyLock::new(|| FIELDS.split(' ').map(normalize).collect());

/// Removes the differences between `dry_run`, `dry-run` and `dryRun`.
fn normalize(name: &str) -> String {
    name.replace(['_', '-'], "").to_ascii_lowercase()
}

/// A leading underscore marks a parameter that is not meant for the server.
fn contains(names: &BTreeSet<String>, name: &str) -> bool {
    !name.starts_with('_') && names.contains(&normalize(name))
}

pub(super) fn is_parameter(name: &str) -> bool {
    contains(&PARAMETER_SET, name)
}

pub(super) fn is_field(name: &str) -> bool {
    contains(&FIELD_SET, name)
}

/// Returns true for a header that changes the meaning of a request.
///
/// A server may ignore `Range` and `If-Range` (RFC 9110 §14.2), `If-Modified-Since` (§13.1.3) and
/// `Prefer` (RFC 7240 §2), and the response shows that it has. The middleware honours
/// `Content-Encoding` and the deadline headers on every route.
pub(crate) fn is_header(name: &str) -> bool {
    match name {
        "content-range"
        | "if-match"
        | "if-none-match"
        | "if-unmodified-since"
        | headers::IDEMPOTENCY_KEY
        | headers::LAST_EVENT_ID
        | headers::CORRELATION_ID
        | headers::DEDUP_ID
        | headers::DELAY_MS
        | headers::GROUP
        | headers::KEY
        | headers::PRIORITY
        | headers::PRODUCER_EPOCH
        | headers::PRODUCER_ID
        | headers::PRODUCER_SEQ
        | headers::SESSION
        | headers::TTL_MS
        | "x-ttl-seconds"
        | "dry-run"
        | "x-dry-run"
        | "producer-epoch"
        | "producer-id"
        | "producer-seq"
        | "stream-closed"
        | "stream-expires-at"
        | "stream-seq"
        | "stream-ttl" => true,
        name => is_attribute(name),
    }
}

/// Returns true for a header that the broker stores as a message attribute.
pub(super) fn is_attribute(header: &str) -> bool {
    header.starts_with(headers::ATTRIBUTE_PREFIX) || header.starts_with(headers::CLOUD_EVENT_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spelling_variants_are_options_and_cache_busters_are_not() {
        assert!(["dry_run", "dry-run", "dryRun", "TTL"].into_iter().all(is_parameter));
        for name in ["", "_", "_id", "t", "v", "utm_source"] {
            assert!(!is_parameter(name) && !is_field(name), "{name}");
        }
    }
}
