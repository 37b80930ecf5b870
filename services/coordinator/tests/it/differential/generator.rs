//! Random calls of the etcd API, in their JSON form.
//!
//! There are few keys, leases and names, so that most calls hit an existing object. With at most 12
//! keys, etcd's sort is stable.

use std::collections::BTreeSet;

use base64::Engine as _;
use serde_json::{Value, json};
use sim::Rng;

/// A path below `/v3/` and a request message.
pub(crate) type Call = (&'static str, Value);

/// The release of etcd that receives the calls.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Release {
    /// Gets no calls whose result has changed since, such as those with several errors.
    V3_4,
    V3_7,
}

pub(crate) struct Generator {
    pub(crate) rng: Rng,
    release: Release,
    /// The revision of the store.
    pub(crate) newest: i64,
    /// Revisions that may change a key twice. A compaction at one of them corrupts etcd.
    overlapping: BTreeSet<i64>,
    /// The revisions of compactions. etcd responds to `hashkv` at one of them from a cache, which
    /// it fills in the background.
    compactions: BTreeSet<i64>,
    /// The `leader` of the last successful campaign.
    leader: Value,
    /// If true, a put may keep its value or lease, and no delete of a transaction is open-ended.
    /// etcd panics if a put keeps the value of a key that its transaction has deleted.
    may_keep: bool,
}

pub(crate) fn base64(bytes: impl AsRef<[u8]>) -> Value {
    json!(base64::engine::general_purpose::STANDARD.encode(bytes))
}

impl Generator {
    pub(crate) fn new(seed: u64, release: Release) -> Self {
        let (overlapping, compactions, leader) = Default::default();
        let rng = Rng::new(seed);
        Self { rng, release, newest: 1, overlapping, compactions, leader, may_keep: true }
    }

    /// Records the outcome of a call, from which later calls take their revisions.
    pub(crate) fn observe(&mut self, (path, request): &Call, response: &Value) {
        let Some(revision) = response["header"]["revision"].as_str() else { return };
        if *path == "kv/compaction" {
            self.compactions.extend(request["revision"].as_i64());
        }
        let revision = revision.parse().unwrap();
        let request = request.to_string();
        if revision > self.newest
            && request.contains("request_put")
            && request.contains("request_delete_range")
        {
            self.overlapping.insert(revision);
        }
        self.newest = self.newest.max(revision);
        if *path == "election/campaign" {
            self.leader = response["leader"].clone();
        }
    }

    /// Returns a call of the KV or Lease service.
    pub(crate) fn data(&mut self) -> Call {
        self.may_keep = true;
        match self.rng.range(0..24) {
            0..=4 => ("kv/put", self.put()),
            5..=9 => ("kv/range", self.range()),
            10 => ("kv/deleterange", self.delete()),
            11..=15 => {
                self.may_keep = self.flag();
                ("kv/txn", self.txn(2))
            }
            16 | 17 => ("kv/txn", self.overlapping_txn()),
            18 => ("kv/compaction", json!({ "revision": self.compaction_revision() })),
            _ => self.lease_call(),
        }
    }

    fn flag(&mut self) -> bool {
        self.rng.chance(1, 3)
    }

    fn rarely(&mut self) -> bool {
        self.rng.chance(1, 60)
    }

    fn key(&mut self) -> Value {
        let key = self.rng.one_of(&[&b"a"[..], b"a\0", b"aa", b"b", b"bb", b"c", b"\xff"]);
        base64(if self.rarely() { b"" } else { key })
    }

    fn end(&mut self) -> Value {
        base64(self.rng.one_of(&["", "", "", "\0", "\0", "aa", "b", "c"]))
    }

    fn value(&mut self) -> Value {
        base64(self.rng.one_of(&["", "1", "2", "10"]))
    }

    fn lease(&mut self) -> i64 {
        self.rng.one_of(&[1, 2, -3])
    }

    /// Returns a recent revision, or sometimes the next one.
    fn revision(&mut self) -> i64 {
        self.newest + 1 - self.rng.range(0..12).cast_signed()
    }

    fn compaction_revision(&mut self) -> i64 {
        let at = self.revision() - self.rng.one_of(&[0, 10]);
        (at..).find(|at| !self.overlapping.contains(at)).unwrap()
    }

    fn put(&mut self) -> Value {
        let [ignore_value, ignore_lease] = [(); 2].map(|()| self.may_keep && self.rng.chance(1, 7));
        let value = if ignore_value && !self.rng.chance(1, 8) { json!("") } else { self.value() };
        let has_lease = match (ignore_value, ignore_lease) {
            (_, true) => self.rng.chance(1, 8),
            (true, _) => self.release == Release::V3_7 && self.rng.chance(2, 3),
            _ => self.flag(),
        };
        json!({
            "key": self.key(), "value": value, "lease": if has_lease { self.lease() } else { 0 },
            "prev_kv": self.flag(), "ignore_value": ignore_value, "ignore_lease": ignore_lease,
        })
    }

    fn range(&mut self) -> Value {
        let mut range = json!({
            "key": self.key(), "range_end": self.end(), "limit": self.rng.one_of(&[-1, 0, 0, 1, 2, 3]),
            "revision": if self.flag() { self.revision() } else { 0 },
            "sort_order": self.rng.range(0..3), "sort_target": self.rng.range(0..5),
            "keys_only": self.flag(), "count_only": self.rng.chance(1, 8), "serializable": self.flag(),
        });
        for bound in ["min_mod", "max_mod", "min_create", "max_create"] {
            if self.rng.chance(1, 7) {
                let revision = if self.rng.chance(1, 6) { -1 } else { self.revision() };
                range[format!("{bound}_revision")] = json!(revision);
            }
        }
        range
    }

    fn delete(&mut self) -> Value {
        json!({ "key": self.key(), "range_end": self.end(), "prev_kv": self.flag() })
    }

    fn txn(&mut self, depth: u32) -> Value {
        let compares: Vec<Value> = (0..self.rng.range(0..3)).map(|_| self.compare()).collect();
        let [success, mut failure] = [4, 3]
            .map(|max| (0..self.rng.range(0..max)).map(|_| self.op(depth)).collect::<Vec<_>>());
        if self.rarely() {
            // The limit is 128, minus the longest list of each enclosing transaction.
            let read = json!({ "request_range": { "key": base64("a") } });
            failure.resize(self.rng.one_of(&[125, 127, 128, 129]), read);
        }
        json!({ "compare": compares, "success": success, "failure": failure })
    }

    /// Returns an unconditional transaction that is likely to put and delete the same key.
    fn overlapping_txn(&mut self) -> Value {
        self.may_keep = false;
        let mut ops = vec![json!({ "request_put": self.put() })];
        for _ in 0..self.rng.range(1..3) {
            let key = base64(self.rng.one_of(&["a", "b"]));
            let end = self.rng.one_of(&["\0", "c"]);
            let delete = json!({ "key": key, "range_end": base64(end), "prev_kv": true });
            ops.push(json!({ "request_delete_range": delete }));
        }
        ops.push(json!({ "request_range": { "key": base64("a"), "range_end": base64("\0") } }));
        self.rng.shuffle(&mut ops);
        for op in &mut ops {
            if self.rng.chance(2, 3) {
                *op = json!({ "request_txn": { "success": [op.take()] } });
            }
        }
        json!({ "success": ops })
    }

    fn compare(&mut self) -> Value {
        let (target, field, operand) = match self.rng.range(0..5) {
            0 => ("VERSION", "version", json!(self.rng.around_zero(3))),
            1 => ("CREATE", "create_revision", json!(self.revision())),
            2 => ("MOD", "mod_revision", json!(self.revision())),
            3 => ("LEASE", "lease", json!(self.rng.around_zero(2))),
            _ => ("VALUE", "value", self.value()),
        };
        json!({ "target": target, "result": self.rng.range(0..4), "key": self.key(),
                "range_end": self.end(), field: operand })
    }

    fn op(&mut self, depth: u32) -> Value {
        match self.rng.range(0..4) {
            _ if self.rarely() => json!({}),
            0 => {
                let mut range = self.range();
                // etcd rejects most negative revisions here, although not in a single read.
                if self.release == Release::V3_4 || range["revision"].as_i64() < Some(0) {
                    range["revision"] = json!(0);
                }
                json!({ "request_range": range })
            }
            1 => {
                let mut delete = self.delete();
                if self.may_keep && delete["range_end"] == base64("\0") {
                    delete["range_end"] = json!("");
                }
                json!({ "request_delete_range": delete })
            }
            2 if depth > 0 => json!({ "request_txn": self.txn(depth - 1) }),
            _ => json!({ "request_put": self.put() }),
        }
    }

    /// No lease expires during a test.
    fn lease_call(&mut self) -> Call {
        let id = self.lease();
        match self.rng.range(0..9) {
            0..=3 => {
                let ttl = self.rng.one_of(&[3600, 7200, 9_000_000_000, 9_000_000_001_i64]);
                ("lease/grant", json!({ "ID": id, "TTL": ttl }))
            }
            4 => ("lease/revoke", json!({ "ID": id })),
            5 => ("lease/leases", json!({})),
            6 if self.release == Release::V3_7 => ("lease/keepalive", json!({ "ID": id })),
            _ => ("lease/timetolive", json!({ "ID": id, "keys": !self.flag() })),
        }
    }

    /// Returns the `create_request` of a watch that starts no later than at the next revision.
    pub(crate) fn watch(&mut self) -> Value {
        let start = match self.rng.range(0..12) {
            0 => -1,
            1..=5 => 0,
            6 => 1,
            _ => self.revision().max(0),
        };
        json!({
            "key": self.key(), "range_end": self.end(), "start_revision": start,
            "filters": self.rng.one_of(&[&[][..], &[], &[], &[0], &[1], &[1, 0]]),
            "prev_kv": !self.flag(), "fragment": self.flag(), "progress_notify": self.flag(),
            "watch_id": if self.flag() { self.rng.range(1..12) } else { 0 },
        })
    }

    /// Returns a call that reads or changes users and roles.
    pub(crate) fn administration(&mut self) -> Call {
        let name = self.rng.one_of(&["u", "u", "v", "v", "root", ""]);
        let role = self.rng.one_of(&["r", "r", "s", "s", "root", ""]);
        let (key, end) = self.permission_range();
        let is_current = self.release == Release::V3_7;
        match self.rng.range(0..22) {
            0 | 1 => ("auth/user/add", json!({ "name": name, "password": "p" })),
            2 => ("auth/user/delete", json!({ "name": name })),
            3 => ("auth/user/get", json!({ "name": name })),
            4..=6 => ("auth/user/grant", json!({ "user": name, "role": role })),
            7 => ("auth/user/revoke", json!({ "name": name, "role": role })),
            8 | 9 => ("auth/role/add", json!({ "name": role })),
            10 => ("auth/role/delete", json!({ "role": role })),
            11 | 12 if is_current || role != "root" => ("auth/role/get", json!({ "role": role })),
            13..=16 => {
                let perm =
                    json!({ "permType": self.rng.range(0..3), "key": key, "range_end": end });
                let perm = if is_current && self.rarely() { Value::Null } else { perm };
                ("auth/role/grant", json!({ "name": role, "perm": perm }))
            }
            17 => ("auth/role/revoke", json!({ "role": role, "key": key, "range_end": end })),
            18 if is_current => ("auth/status", json!({})),
            19 if is_current => ("auth/user/changepw", json!({ "name": name, "password": "p" })),
            20 => ("auth/user/list", json!({})),
            _ => ("auth/role/list", json!({})),
        }
    }

    /// The valid ranges have different starts. Otherwise etcd may list a permission twice.
    fn permission_range(&mut self) -> (Value, Value) {
        let valid = [("a", "b"), ("a\0", ""), ("aa", "c"), ("b", "bb"), ("bb", "\0"), ("c", "")];
        let invalid = [("", "\0"), ("d", "a"), ("e", "e")];
        let ranges = if self.rng.chance(1, 6) { &invalid[..] } else { &valid };
        let (key, end) = self.rng.one_of(ranges);
        (base64(key), base64(end))
    }

    /// Returns a call that lists or changes alarms of the type `kind`.
    pub(crate) fn alarm(&mut self, kind: &str) -> Call {
        let action = self.rng.one_of(&["GET", "ACTIVATE", "DEACTIVATE", "DEACTIVATE"]);
        let member = self.rng.range(0..2);
        ("maintenance/alarm", json!({ "action": action, "alarm": kind, "memberID": member }))
    }

    /// Returns a Maintenance or Cluster call that changes nothing.
    pub(crate) fn inspection(&mut self) -> Call {
        match self.rng.range(0..8) {
            0 => ("maintenance/status", json!({})),
            1 => ("maintenance/hash", json!({})),
            2 => ("maintenance/transfer-leadership", json!({ "targetID": self.rng.range(0..3) })),
            3 => ("cluster/member/list", json!({ "linearizable": self.flag() })),
            4 => self.alarm("NONE"),
            5 => ("cluster/member/promote", json!({ "ID": 1 })),
            _ => {
                let at = (self.revision().max(0)..).find(|at| !self.compactions.contains(at));
                ("maintenance/hashkv", json!({ "revision": at }))
            }
        }
    }

    /// Returns a Lock or Election call. None of them waits, because each name has only one lease.
    pub(crate) fn coordination(&mut self) -> Call {
        let election = base64("e");
        let mut leader = self.leader.clone();
        if self.rng.chance(1, 5) && !leader.is_null() {
            leader["rev"] = json!(self.revision());
        }
        match self.rng.range(0..12) {
            0 | 1 => ("lock/lock", json!({ "name": base64("l"), "lease": 1 })),
            2 => {
                ("lock/unlock", json!({ "key": base64(self.rng.one_of(&["l/1", "l/1", "x", ""])) }))
            }
            3..=5 => (
                "election/campaign",
                json!({ "name": election, "lease": 2, "value": self.value() }),
            ),
            6 | 7 => ("election/proclaim", json!({ "leader": leader, "value": self.value() })),
            8 => ("election/resign", json!({ "leader": leader })),
            9 => ("election/leader", json!({ "name": election })),
            10 => ("kv/range", json!({ "key": base64("\0"), "range_end": base64("\0") })),
            _ => self.lease_call(),
        }
    }
}

/// Returns calls that enable authentication. The users `root`, `u` and `v` have the password `p`.
/// `u` may read `a..b` and write `aa..c`.
pub(crate) fn enable_auth() -> Vec<Call> {
    let grant = |kind, key, end| {
        let perm = json!({ "permType": kind, "key": base64(key), "range_end": base64(end) });
        ("auth/role/grant", json!({ "name": "r", "perm": perm }))
    };
    let add = |name| ("auth/user/add", json!({ "name": name, "password": "p" }));
    vec![
        ("auth/enable", json!({})),
        add("root"),
        ("auth/enable", json!({})),
        add("u"),
        add("v"),
        ("auth/role/add", json!({ "name": "root" })),
        ("auth/user/grant", json!({ "user": "root", "role": "root" })),
        ("auth/role/add", json!({ "name": "r" })),
        grant("READ", "a", "b"),
        grant("WRITE", "aa", "c"),
        ("auth/user/grant", json!({ "user": "u", "role": "r" })),
        ("auth/enable", json!({})),
    ]
}
