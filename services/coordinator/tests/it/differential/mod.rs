//! Differential tests that send the same random calls to the coordinator and to a real etcd. This
//! module has the shared parts and the tests of `/v3`; `differential_grpc` has those of gRPC.

pub(crate) mod generator;
mod json;

use serde_json::Value;

/// Returns the seeds to run: `0..DIFFERENTIAL_SEEDS`, or else those of [`sim::seeds`].
pub(crate) fn seeds() -> std::ops::Range<u64> {
    let count = variable("DIFFERENTIAL_SEEDS").map(|count| count.parse());
    sim::seeds(count.unwrap_or(Ok(1)).expect("DIFFERENTIAL_SEEDS is a number"))
}

#[expect(clippy::disallowed_methods, reason = "the tests are configured by environment variables")]
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Removes the parts of a response that depend on the server's identity, on time, or on the
/// iteration order of etcd's maps.
pub(crate) fn normalize(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for name in ["cluster_id", "member_id", "raft_term"] {
                fields.remove(name);
            }
            for name in ["alarms", "leases", "keys"] {
                if let Some(Value::Array(items)) = fields.get_mut(name) {
                    items.sort_by_key(Value::to_string);
                }
            }
            if fields.contains_key("grantedTTL") {
                fields.remove("TTL").expect("a lease that exists has time left");
            }
            fields.values_mut().for_each(normalize);
        }
        Value::Array(items) => items.iter_mut().for_each(normalize),
        _ => {}
    }
}
