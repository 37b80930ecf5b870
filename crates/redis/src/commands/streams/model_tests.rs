//! Compares streams with a naive model, whose entries and pending entries are maps in memory.
//! `scripts/test-redis` compares the parsing and the errors with Redis.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;

use crate::test_server::Server;

const GROUPS: [&str; 2] = ["g0", "g1"];

/// The id `N-0` is the number N. An operation names an id by its distance from the last id.
#[derive(Clone, Debug)]
enum Operation {
    Add {
        count: usize,
        value_len: usize,
    },
    Delete {
        back: u64,
        count: u64,
        step: usize,
    },
    TrimToLen(usize),
    TrimBefore {
        back: u64,
    },
    Range {
        back: u64,
        len: u64,
        count: usize,
        is_reversed: bool,
    },
    /// Trims all entries and lowers the last id, so that ids occur again.
    Restart,
    Wait {
        ms: u64,
    },
    InGroup {
        group: &'static str,
        consumer: String,
        operation: GroupOperation,
    },
}

#[derive(Clone, Debug)]
enum GroupOperation {
    ReadNew { count: usize },
    ReadHistory { back: u64, count: usize },
    Acknowledge { back: u64, count: u64 },
    AutoClaim { back: u64, min_idle_ms: u64, count: usize },
    ListPending { back: u64, is_of_consumer: bool },
    Rewind { back: u64 },
    DeleteConsumer,
    Recreate,
}

fn operation() -> impl Strategy<Value = Operation> {
    use {GroupOperation as G, Operation as O};
    let back = || 0..900_u64;
    let in_group = prop_oneof![
        6 => (1..400_usize).prop_map(|count| G::ReadNew { count }),
        2 => (back(), 1..50_usize).prop_map(|(back, count)| G::ReadHistory { back, count }),
        3 => (back(), 1..120_u64).prop_map(|(back, count)| G::Acknowledge { back, count }),
        3 => (back(), 0..200_u64, 1..60_usize)
            .prop_map(|(back, min_idle_ms, count)| G::AutoClaim { back, min_idle_ms, count }),
        3 => (back(), any::<bool>())
            .prop_map(|(back, is_of_consumer)| G::ListPending { back, is_of_consumer }),
        1 => back().prop_map(|back| G::Rewind { back }),
        1 => Just(G::DeleteConsumer),
        1 => Just(G::Recreate),
    ];
    let value_len = prop_oneof![9 => 1..9_usize, 1 => 300..2000_usize];
    prop_oneof![
        8 => (1..350_usize, value_len).prop_map(|(count, value_len)| O::Add { count, value_len }),
        4 => (back(), 1..250_u64, 1..4_usize)
            .prop_map(|(back, count, step)| O::Delete { back, count, step }),
        1 => (0..1500_usize).prop_map(O::TrimToLen),
        1 => back().prop_map(|back| O::TrimBefore { back }),
        6 => (back(), back(), 1..700_usize, any::<bool>())
            .prop_map(|(back, len, count, is_reversed)| O::Range { back, len, count, is_reversed }),
        1 => Just(O::Restart),
        3 => (1..100_u64).prop_map(|ms| O::Wait { ms }),
        24 => (prop::sample::select(&GROUPS[..]), "c[0-2]", in_group)
            .prop_map(|(group, consumer, operation)| O::InGroup { group, consumer, operation }),
    ]
}

struct Pending {
    consumer: String,
    time_ms: u64,
    deliveries: u64,
}

#[derive(Default)]
struct ModelGroup {
    last_delivered: u64,
    pending: BTreeMap<u64, Pending>,
}

/// The model, and the server whose replies it checks.
struct Comparison {
    server: Server,
    entries: BTreeMap<u64, String>,
    last_id: u64,
    max_deleted_id: u64,
    groups: BTreeMap<&'static str, ModelGroup>,
}

fn bulk(text: &str) -> String {
    format!("${} {text}", text.len())
}

fn id_reply(id: u64) -> String {
    bulk(&format!("{id}-0"))
}

fn array(items: impl IntoIterator<Item = String>) -> String {
    let mut items = Vec::from_iter(items);
    items.insert(0, format!("*{}", items.len()));
    items.join(" ")
}

fn entry_reply(id: u64, value: Option<&String>) -> String {
    let fields = value.map_or("*-1".to_owned(), |value| array([bulk("f"), bulk(value)]));
    array([id_reply(id), fields])
}

fn pending_reply(id: u64, pending: &Pending, now_ms: u64) -> String {
    let idle = format!(":{}", now_ms - pending.time_ms);
    let deliveries = format!(":{}", pending.deliveries);
    array([id_reply(id), bulk(&pending.consumer), idle, deliveries])
}

fn read_reply(entries: Vec<String>) -> String {
    array([array([bulk("k"), array(entries)])])
}

fn words(ids: &[u64]) -> String {
    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(" ")
}

impl Comparison {
    fn new() -> Self {
        let mut server = Server::new();
        for group in GROUPS {
            server.send(&format!("xgroup create k {group} 0 mkstream"));
        }
        let groups = GROUPS.into_iter().map(|name| (name, ModelGroup::default())).collect();
        Self { server, entries: BTreeMap::new(), last_id: 0, max_deleted_id: 0, groups }
    }

    fn expect(&mut self, command: &str, expected: &str) {
        assert_eq!(self.server.send(command), expected, "{command}");
    }

    /// Keeps the entries from `first_id` on, and expects `command` to remove the others.
    fn trim(&mut self, command: &str, first_id: u64) {
        let kept = self.entries.split_off(&first_id);
        let removed = std::mem::replace(&mut self.entries, kept).len();
        self.expect(command, &format!(":{removed}"));
    }

    fn apply(&mut self, operation: Operation) {
        let last_id = self.last_id;
        let id_at = |back: u64| last_id.saturating_sub(back);
        match operation {
            Operation::Add { count, value_len } => {
                for _ in 0..count {
                    self.last_id += 1;
                    let value = format!("{:0value_len$}", self.last_id);
                    self.expect(
                        &format!("xadd k {} f {value}", self.last_id),
                        &id_reply(self.last_id),
                    );
                    self.entries.insert(self.last_id, value);
                }
            }
            Operation::Delete { back, count, step } => {
                let ids = Vec::from_iter((id_at(back)..id_at(back) + count).step_by(step));
                let deleted =
                    Vec::from_iter(ids.iter().filter(|id| self.entries.remove(id).is_some()));
                if let Some(&&newest) = deleted.last() {
                    self.max_deleted_id = self.max_deleted_id.max(newest);
                }
                self.expect(&format!("xdel k {}", words(&ids)), &format!(":{}", deleted.len()));
            }
            Operation::TrimToLen(len) => {
                let newest_removed = self.entries.keys().rev().nth(len);
                self.trim(&format!("xtrim k maxlen {len}"), newest_removed.map_or(0, |id| id + 1));
            }
            Operation::TrimBefore { back } => {
                self.trim(&format!("xtrim k minid {}", id_at(back)), id_at(back));
            }
            Operation::Range { back, len, count, is_reversed } => {
                let start = id_at(back);
                let end = start + len;
                let in_range = self.entries.range(start..=end);
                let replies = in_range.map(|(id, value)| entry_reply(*id, Some(value)));
                if is_reversed {
                    let expected = array(replies.rev().take(count));
                    self.expect(&format!("xrevrange k {end} {start} count {count}"), &expected);
                } else {
                    let expected = array(replies.take(count));
                    self.expect(&format!("xrange k {start} {end} count {count}"), &expected);
                }
            }
            Operation::Restart => {
                self.trim("xtrim k maxlen 0", u64::MAX);
                self.last_id = self.max_deleted_id;
                self.expect(&format!("xsetid k {}", self.last_id), "+OK");
            }
            Operation::Wait { ms } => self.server.store.now_ms += ms,
            Operation::InGroup { group, consumer, operation } => {
                let (command, expected) = self.apply_in_group(group, &consumer, &operation);
                self.expect(&command, &expected);
                self.check_summary(group);
            }
        }
        self.expect("xlen k", &format!(":{}", self.entries.len()));
    }

    /// Changes the model as `XAUTOCLAIM` does, and returns the expected reply.
    fn auto_claim(
        &mut self,
        name: &str,
        consumer: &str,
        start: u64,
        min_idle_ms: u64,
        count: usize,
    ) -> String {
        let group = self.groups.get_mut(name).unwrap();
        let now_ms = self.server.store.now_ms;
        let ids = Vec::from_iter(group.pending.range(start..).map(|(id, _)| *id));
        let mut claimed = Vec::new();
        let mut deleted = Vec::new();
        let mut examined = 0;
        while examined < ids.len().min(10 * count) && claimed.len() + deleted.len() < count {
            let id = ids[examined];
            examined += 1;
            let Pending { time_ms, deliveries, .. } = group.pending[&id];
            if !self.entries.contains_key(&id) {
                group.pending.remove(&id);
                deleted.push(id_reply(id));
            } else if now_ms - time_ms >= min_idle_ms {
                group.pending.insert(
                    id,
                    Pending {
                        consumer: consumer.into(),
                        time_ms: now_ms,
                        deliveries: deliveries + 1,
                    },
                );
                claimed.push(entry_reply(id, self.entries.get(&id)));
            }
        }
        let cursor = id_reply(ids.get(examined).copied().unwrap_or(0));
        array([cursor, array(claimed), array(deleted)])
    }

    /// Changes the model, and returns the command with its expected reply.
    fn apply_in_group(
        &mut self,
        name: &'static str,
        consumer: &str,
        operation: &GroupOperation,
    ) -> (String, String) {
        let group = self.groups.get_mut(name).unwrap();
        let now_ms = self.server.store.now_ms;
        let id_at = |back: u64| self.last_id.saturating_sub(back);
        let delivered =
            |deliveries| Pending { consumer: consumer.into(), time_ms: now_ms, deliveries };
        match *operation {
            GroupOperation::ReadNew { count } => {
                let mut replies = Vec::new();
                for (&id, value) in self.entries.range(group.last_delivered + 1..).take(count) {
                    group.last_delivered = id;
                    group.pending.insert(id, delivered(1));
                    replies.push(entry_reply(id, Some(value)));
                }
                let expected = if replies.is_empty() { "*-1".into() } else { read_reply(replies) };
                (format!("xreadgroup group {name} {consumer} count {count} streams k >"), expected)
            }
            GroupOperation::ReadHistory { back, count } => {
                let after = id_at(back);
                let later = group.pending.range_mut(after + 1..);
                let mut replies = Vec::new();
                for (&id, pending) in
                    later.filter(|(_, entry)| entry.consumer == consumer).take(count)
                {
                    if self.entries.contains_key(&id) {
                        *pending = delivered(pending.deliveries + 1);
                    }
                    replies.push(entry_reply(id, self.entries.get(&id)));
                }
                let command =
                    format!("xreadgroup group {name} {consumer} count {count} streams k {after}");
                (command, read_reply(replies))
            }
            GroupOperation::Acknowledge { back, count } => {
                let ids = Vec::from_iter(id_at(back)..id_at(back) + count);
                let removed = ids.iter().filter_map(|id| group.pending.remove(id)).count();
                (format!("xack k {name} {}", words(&ids)), format!(":{removed}"))
            }
            GroupOperation::AutoClaim { back, min_idle_ms, count } => {
                let start = id_at(back);
                let command =
                    format!("xautoclaim k {name} {consumer} {min_idle_ms} {start} count {count}");
                (command, self.auto_claim(name, consumer, start, min_idle_ms, count))
            }
            GroupOperation::ListPending { back, is_of_consumer } => {
                let start = id_at(back);
                let later = group.pending.range(start..);
                let listed =
                    later.filter(|(_, entry)| !is_of_consumer || entry.consumer == consumer);
                let describe = |(id, pending): (&u64, _)| pending_reply(*id, pending, now_ms);
                let filter = if is_of_consumer { consumer } else { "" };
                (
                    format!("xpending k {name} {start} + 200 {filter}"),
                    array(listed.take(200).map(describe)),
                )
            }
            GroupOperation::Rewind { back } => {
                group.last_delivered = id_at(back);
                (format!("xgroup setid k {name} {}", id_at(back)), "+OK".into())
            }
            GroupOperation::DeleteConsumer => {
                let removed =
                    group.pending.extract_if(.., |_, entry| entry.consumer == consumer).count();
                (format!("xgroup delconsumer k {name} {consumer}"), format!(":{removed}"))
            }
            GroupOperation::Recreate => {
                *group = ModelGroup::default();
                (format!("xgroup destroy k {name}; xgroup create k {name} 0"), ":1 +OK".into())
            }
        }
    }

    fn check_summary(&mut self, name: &str) {
        let pending = &self.groups[name].pending;
        let expected = match pending.keys().next().zip(pending.keys().next_back()) {
            None => "*4 :0 $-1 $-1 *-1".to_owned(),
            Some((first, last)) => {
                let consumers = BTreeSet::from_iter(pending.values().map(|entry| &entry.consumer));
                let counts = consumers.into_iter().map(|consumer| {
                    let count =
                        pending.values().filter(|entry| entry.consumer == *consumer).count();
                    array([bulk(consumer), bulk(&count.to_string())])
                });
                array([
                    format!(":{}", pending.len()),
                    id_reply(*first),
                    id_reply(*last),
                    array(counts),
                ])
            }
        };
        self.expect(&format!("xpending k {name}"), &expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn stream_behaves_like_model_and_leaves_no_records(operations in vec(operation(), 90)) {
        let mut comparison = Comparison::new();
        for (index, operation) in operations.into_iter().enumerate() {
            comparison.apply(operation);
            // Some discarded ranges are still there when later operations run.
            if index % 7 == 0 {
                comparison.server.sweep();
            }
        }
        comparison.server.sweep();
        let all = array(comparison.entries.iter().map(|(id, value)| entry_reply(*id, Some(value))));
        comparison.expect("xrange k - +", &all);

        let server = &mut comparison.server;
        server.send("xtrim k maxlen 0; xgroup destroy k g0; xgroup destroy k g1");
        server.sweep();
        // The owner record and the root of the blocks stay.
        prop_assert!(server.element_records() <= 2);
    }
}
