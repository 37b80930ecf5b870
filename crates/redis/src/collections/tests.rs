//! Compares large collections with compact ones, and checks their cost and their cleanup.
//! `scripts/test-redis` compares both forms with Redis.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;

use crate::Sweep;
use crate::elements::{self, COUNTER_KEY};
use crate::test_server::{Server, assert_contains};

impl Server {
    /// Runs `command` with the arguments that `arguments_of` returns for each number below `count`.
    fn fill(&mut self, command: &str, count: usize, arguments_of: impl Fn(usize) -> String) {
        for start in (0..count).step_by(500) {
            let arguments: Vec<String> =
                (start..count.min(start + 500)).map(&arguments_of).collect();
            let reply = self.send(&format!("{command} {}", arguments.join(" ")));
            assert!(reply.starts_with(':'), "{reply}");
        }
    }

    fn fill_each_type(&mut self, count: usize) {
        self.fill("hset h", count, |number| format!("m{number} {number}"));
        self.fill("sadd s", count, |number| format!("m{number}"));
        self.fill("rpush l", count, |number| format!("m{number}"));
        self.fill("zadd z", count, |number| format!("{number} m{number}"));
    }

    pub(crate) fn sweep(&mut self) {
        let mut sweep = Sweep::default();
        while let Some(deletions) = sweep.step(&mut self.store).unwrap() {
            self.store.apply(deletions);
        }
    }

    /// Returns the number of records in the element space, without the counter of ids.
    pub(crate) fn element_records(&self) -> usize {
        self.records()
            .keys()
            .filter(|key| elements::is_in_space(key) && *key != COUNTER_KEY)
            .count()
    }

    /// Returns the items of one step of a scan, and the next cursor.
    fn scan_step(&mut self, command: &str, cursor: u64) -> (Vec<String>, u64) {
        let mut items = bulks(&self.send(&format!("{command} {cursor} count 20")));
        let next_cursor = items.remove(0).parse().unwrap();
        (items, next_cursor)
    }
}

/// Returns the bulk strings of a reply. They must not be empty or contain spaces.
fn bulks(reply: &str) -> Vec<String> {
    reply.split(' ').filter(|word| !word.starts_with(['*', '$'])).map(str::to_owned).collect()
}

/// Returns a member. Some are longer than a page, and many share a long prefix.
fn member() -> impl Strategy<Value = String> {
    (0..400_usize).prop_map(|number| match number % 20 {
        0 => format!("{}{number}", "x".repeat(1500)),
        1..=9 => format!("{}{number}", "y".repeat(200)),
        _ => format!("m{number}"),
    })
}

fn list_command() -> impl Strategy<Value = String> {
    let index = || -350..350;
    let element = || (0..12).prop_map(|number| format!("e{number}"));
    prop_oneof![
        4 => ("[lr]push", vec(element(), 1..40)).prop_map(|(push, all)| format!("{push} k {}", all.join(" "))),
        2 => ("[lr]pop", 0..20).prop_map(|(pop, count)| format!("{pop} k {count}")),
        3 => ("before|after", element()).prop_map(|(side, pivot)| format!("linsert k {side} {pivot} e0")),
        3 => (-30..30, element()).prop_map(|(count, element)| format!("lrem k {count} {element}")),
        1 => (index(), element()).prop_map(|(index, element)| format!("lset k {index} {element}")),
        1 => (0..90, -90..0).prop_map(|(start, stop)| format!("ltrim k {start} {stop}")),
        1 => "(left|right) (left|right)".prop_map(|ends| format!("lmove k k {ends}")),
        2 => (index(), index()).prop_map(|(start, stop)| format!("lrange k {start} {stop}")),
        1 => (element(), -9..9, 0..300).prop_map(|(element, rank, len)| {
            format!("lpos k {element} rank {rank} count 3 maxlen {len}")
        }),
    ]
}

fn sorted_set_command() -> impl Strategy<Value = String> {
    let score =
        || prop_oneof![9 => (-9..9_i32).prop_map(|score| score.to_string()), 1 => "-?(inf|0)"];
    let bound = move || ("\\(?", score()).prop_map(|(mark, score)| format!("{mark}{score}"));
    let entry = (score(), member()).prop_map(|(score, member)| format!("{score} {member}"));
    prop_oneof![
        6 => vec(entry, 1..60).prop_map(|entries| format!("zadd k ch {}", entries.join(" "))),
        2 => vec(member(), 1..40).prop_map(|members| format!("zrem k {}", members.join(" "))),
        1 => ("zpopm(in|ax)", 0..30).prop_map(|(pop, count)| format!("{pop} k {count}")),
        1 => (0..200, 0..90).prop_map(|(start, len)| format!("zremrangebyrank k {start} {}", start + len)),
        2 => member().prop_map(|member| format!("zrank k {member} withscore")),
        2 => (bound(), bound()).prop_map(|(min, max)| format!("zcount k {min} {max}")),
        1 => (bound(), bound(), 0..50).prop_map(|(max, min, offset)| {
            format!("zrange k {max} {min} byscore rev limit {offset} 9 withscores")
        }),
    ]
}

/// Runs `commands` in pipelines on a server that converts collections and on one that cannot.
fn compare_forms(setup: &str, commands: &[String], read_all: &str) {
    let mut large = Server::new();
    let mut compact = Server::new();
    compact.store.has_old_members = true;
    assert_eq!(large.send(setup), compact.send(setup));
    assert!(large.element_records() > 0);
    for pipeline in commands.chunks(3) {
        let pipeline = pipeline.join(";");
        assert_eq!(large.send(&pipeline), compact.send(&pipeline), "{pipeline}");
        large.sweep();
    }
    assert_eq!(large.send(read_all), compact.send(read_all));
    assert_eq!(compact.element_records(), 0);
    large.send("del k");
    large.sweep();
    assert_eq!(large.element_records(), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn large_list_behaves_like_compact_list(commands in vec(list_command(), 80)) {
        let elements: Vec<String> = (0..900).map(|number| format!("e{}", number % 4)).collect();
        // The removal leaves more runs than a page holds.
        let setup = format!("rpush k {}; lrem k 0 e1", elements.join(" "));
        compare_forms(&setup, &commands, "lrange k 0 -1");
    }

    #[test]
    fn large_sorted_set_behaves_like_compact_one(commands in vec(sorted_set_command(), 50)) {
        let setup = format!("zadd k 0 {}", "z".repeat(5000));
        compare_forms(&setup, &commands, "zrange k 0 -1 withscores");
    }
}

#[test]
fn command_on_one_element_reads_and_writes_few_records() {
    let mut server = Server::new();
    server.fill_each_type(20_000);
    for (command, reply) in [
        ("hset h m7 new", ":0"),
        ("hget h m19999", "$5 19999"),
        ("srem s m7", ":1"),
        ("sismember s m7", ":0"),
        ("lpush l first", ":20001"),
        ("lindex l 10001", "$6 m10000"),
        ("rpop l", "$6 m19999"),
        ("zadd z 10000.5 m7", ":0"),
        ("zrank z m7", ":10000"),
        ("zcount z 5000 (15000", ":10001"),
        ("zrange z 12345 12345", "*1 $6 m12345"),
        ("zpopmin z", "*2 $2 m0 $1 0"),
        ("rename z y", "+OK"),
        ("expire y 100", ":1"),
        ("del y", ":1"),
    ] {
        let before = server.records().clone();
        server.store.reads = 0;
        assert_eq!(server.send(command), reply, "{command}");
        assert!(server.store.reads <= 8, "{command} read {} records", server.store.reads);
        let written =
            server.records().iter().filter(|(key, record)| before.get(*key) != Some(record));
        let bytes: usize = written.map(|(key, record)| key.len() + record.value.len()).sum();
        assert!(bytes <= 6 << 10, "{command} wrote {bytes} bytes");
    }
}

#[test]
fn thinned_sorted_set_reads_about_as_many_pages_as_new_one() {
    const KEPT: usize = 200;
    const GAP: usize = 50;
    let entry = |number: usize| format!("{number} m{number}");
    for removes_ranges in [false, true] {
        let mut server = Server::new();
        server.fill("zadd new", KEPT, |index| entry(index * GAP));
        server.fill("zadd aged", KEPT * GAP, entry);
        if removes_ranges {
            for rank in 1..=KEPT {
                server.send(&format!("zremrangebyrank aged {rank} {}", rank + GAP - 2));
            }
        } else {
            // Each round removes one member from every gap.
            server.fill("zrem aged", KEPT * (GAP - 1), |index| {
                format!("m{}", index % KEPT * GAP + 1 + index / KEPT)
            });
        }
        server.sweep();

        server.store.reads = 0;
        let expected = server.send("zrange new 0 -1");
        let new_reads = std::mem::take(&mut server.store.reads);
        assert_eq!(server.send("zrange aged 0 -1"), expected);
        assert!(server.store.reads <= 3 * new_reads, "{} and {new_reads}", server.store.reads);
        for rank in 0..KEPT {
            assert_eq!(server.send(&format!("zrank aged m{}", rank * GAP)), format!(":{rank}"));
        }
    }
}

#[test]
fn small_collection_is_one_record_until_it_grows() {
    let mut server = Server::new();
    server.fill_each_type(128);
    assert_eq!(server.records().len(), 4);
    server.send("pexpire h 5000; hset h a 1; sadd s a; rpush l a; zadd z 1 a");
    assert_eq!(
        server.send("object encoding h; object encoding s; object encoding l; object encoding z"),
        "$9 hashtable $9 hashtable $9 quicklist $8 skiplist"
    );
    assert_eq!(
        server.send("hlen h; scard s; llen l; zcard z; pttl h"),
        ":129 :129 :129 :129 :5000"
    );
}

#[test]
fn largest_compact_collection_converts_in_one_write() {
    let mut server = Server::new();
    server.store.has_old_members = true;
    let entries: Vec<String> = (0..56_000).map(|number| format!("0 {number}")).collect();
    let mut request = vec!["zadd", "z"];
    request.extend(entries.iter().flat_map(|entry| entry.split(' ')));
    assert_eq!(server.call(&request), ":56000");
    assert_contains(&server.call(&["zadd", "z", "1", &"x".repeat(60_000)]), "would exceed 1048576");

    server.store.has_old_members = false;
    assert_eq!(server.call(&["zadd", "z", "1", &"x".repeat(60_000)]), ":1");
    assert_eq!(server.send("zcard z; zrank z 10; zlexcount z [1 (2"), ":56001 :2 :11111");
}

#[test]
fn value_that_is_too_large_to_convert_can_shrink() {
    let mut server = Server::new();
    server.send("rpush l x");
    let elements = vec![bytes::Bytes::from("x"); 300_000];
    server.store.records.values_mut().next().unwrap().value =
        super::compact::encode(&elements).into();
    assert_eq!(server.send("lpop l; ltrim l 0 999"), "$1 x +OK");
    assert_eq!(server.send("llen l; object encoding l"), ":1000 $9 quicklist");
}

#[test]
fn swapped_databases_keep_their_elements() {
    let mut server = Server::new();
    server.fill("sadd both", 300, |number| format!("m{number}"));
    server.send("select 2; set both text px 900; set other 1; swapdb 0 2");
    server.sweep();
    assert_eq!(server.send("sismember both m7; dbsize"), ":1 :1");
    assert_eq!(server.send("select 0; pttl both; get other"), "+OK :900 $1 1");
}

#[test]
fn sweep_deletes_elements_of_replaced_collections_and_no_others() {
    for removal in
        ["del h s l z", "mset h 1 s 1 l 1 z 1", "rename s h; rename l h; rename z h; del h"]
    {
        let mut server = Server::new();
        server.fill("hset kept", 1500, |number| format!("m{number} {number}"));
        server.send("rename kept renamed; move renamed 3");
        let kept_records = server.element_records();
        server.fill_each_type(1500);
        server.send(removal);
        server.sweep();
        assert_eq!(server.element_records(), kept_records, "{removal}");
        assert_eq!(server.send("select 3; hget renamed m1499"), "+OK $4 1499");
    }
}

#[test]
fn new_collection_does_not_see_unswept_elements_of_its_key() {
    let mut server = Server::new();
    server.fill("sadd s", 200, |number| format!("old{number}"));
    server.send("del s");
    server.fill("sadd s", 200, |number| format!("new{number}"));
    assert_eq!(server.send("scard s; sismember s old1"), ":200 :0");
    server.sweep();
    assert_eq!(bulks(&server.send("smembers s")).len(), 200);
}

#[test]
fn copy_is_independent_of_its_source() {
    let mut server = Server::new();
    server.fill_each_type(500);
    server.send("ltrim l 300 -1; copy l l2; copy z z2; lpop l2; zrem z2 m0; del l z h s");
    server.sweep();
    assert_eq!(server.send("llen l2; lindex l2 0; zrange z2 0 0"), ":199 $4 m301 *1 $2 m1");
    server.send("del z2");
    server.sweep();
    let owner_records = 1;
    assert_eq!(server.element_records(), 199 + owner_records);
}

#[test]
fn removal_of_most_elements_leaves_them_to_sweep() {
    let mut server = Server::new();
    server.fill("rpush l", 6000, |number| format!("m{number}"));
    server.fill("zadd z", 6000, |number| format!("{number} m{number}"));
    let reply =
        server.send("ltrim l -2 -1; zremrangebyscore z -inf (5998; lrange l 0 -1; zrange z 0 -1");
    assert_eq!(reply, "+OK :5998 *2 $5 m5998 $5 m5999 *2 $5 m5998 $5 m5999");
    assert!(server.element_records() > 11_000);
    server.sweep();
    assert_eq!(server.element_records(), 3);
}

#[test]
fn scan_returns_every_lasting_field_once_and_ends_while_hash_grows() {
    let mut server = Server::new();
    let long = "x".repeat(100);
    server.fill("hset h", 500, |number| format!("{}{number} v", &long[..number % 2 * 100]));
    let mut found = Vec::new();
    let mut cursor = 0;
    for step in 0.. {
        assert!(step < 60, "the scan does not end");
        let (items, next_cursor) = server.scan_step("hscan h", cursor);
        assert!(step > 0 || items.len() == 2 * 20);
        found.extend(items.into_iter().step_by(2).filter(|field| !field.starts_with("new")));
        cursor = next_cursor;
        if cursor == 0 {
            break;
        }
        assert!(cursor < 1 << 53);
        server.fill("hset h", 400, |number| format!("new{step}-{number} v"));
    }
    assert_eq!(found.len(), 500);
    assert_eq!(BTreeSet::from_iter(found).len(), 500);
}

#[test]
fn transaction_reads_its_own_elements() {
    let mut server = Server::new();
    server.fill("sadd s", 1200, |number| format!("m{number}"));
    let removed: Vec<String> = (0..1100).map(|number| format!("m{number}")).collect();
    let added: Vec<String> = (0..700).map(|number| format!("n{number}")).collect();
    let reply = server.send(&format!(
        "multi; sadd s {}; srem s {}; smembers s; exec",
        added.join(" "),
        removed.join(" ")
    ));
    let (_, members) = reply.split_once("*3 :700 :1100 *800 ").unwrap();
    let expected = (1100..1200).map(|number| format!("m{number}")).chain(added);
    assert_eq!(BTreeSet::from_iter(bulks(members)), expected.collect());
}

#[test]
fn random_members_are_distinct_and_reach_whole_collection() {
    let mut server = Server::new();
    server.fill_each_type(200);
    for command in ["srandmember s 10", "hrandfield h 10", "zrandmember z 10"] {
        let mut seen = BTreeSet::new();
        for _ in 0..400 {
            let sample = BTreeSet::from_iter(bulks(&server.send(command)));
            assert_eq!(sample.len(), 10, "{command}");
            seen.extend(sample);
        }
        assert_eq!(seen.len(), 200, "{command}");
    }
}

#[test]
fn drained_set_pops_each_member_once_and_becomes_compact() {
    let mut server = Server::new();
    server.fill("sadd s", 2000, |number| format!("m{number}"));
    let mut popped = BTreeSet::new();
    for _ in 0..199 {
        popped.extend(bulks(&server.send("spop s 10")));
    }
    assert_eq!(server.send("object encoding s"), "$8 listpack");
    popped.extend(bulks(&server.send("smembers s")));
    assert_eq!(popped.len(), 2000);
}

#[test]
fn intersection_reads_only_its_smallest_operand() {
    let mut server = Server::new();
    server.fill_each_type(5000);
    server.send("sadd few m3 m4 other");
    server.store.reads = 0;
    assert_eq!(server.send("zinter 3 z s few withscores"), "*4 $2 m3 $1 5 $2 m4 $1 6");
    assert_eq!(server.send("sdiff few s"), "*1 $5 other");
    assert!(server.store.reads < 30, "{}", server.store.reads);
    assert_eq!(server.send("zunionstore u 2 z few; sintercard 2 s s limit 1500"), ":5001 :1500");
}

#[test]
fn long_read_moves_to_own_thread_and_short_read_does_not() {
    let mut server = Server::new();
    server.fill("rpush l", 3000, |number| format!("m{number}"));
    server.input.extend(b"lrange l 0 99\r\nlrange l 0 -1\r\n");
    let batch =
        server.session.next_batch(&mut server.input, &mut crate::test_server::Tokens).unwrap();
    let output = batch.run(0, &mut server.store, &server.shared);
    assert_eq!((output.count, output.needs_own_thread), (1, true));
    server.store.has_own_thread = true;
    let output = batch.run(1, &mut server.store, &server.shared);
    assert_eq!((output.count, output.needs_own_thread), (1, false));
    assert!(output.replies.starts_with(b"*3000\r\n"));
}

#[test]
fn full_store_accepts_removals_from_large_collections() {
    let mut server = Server::new();
    server.store.has_old_members = true;
    server.fill("rpush unconverted", 500, |number| format!("m{number}"));
    server.store.has_old_members = false;
    server.fill_each_type(3000);
    server.store.is_full = true;
    for command in [
        "hdel h m1",
        "srem s m1",
        "spop s",
        "lpop l",
        "lrem l 1 m1500",
        "ltrim l 0 99",
        "zrem z m1500",
        "zpopmax z",
        "zremrangebyrank z 0 2900",
        "lpop unconverted",
        "del h",
    ] {
        let reply = server.send(command);
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
    assert_contains(&server.send("sadd s new"), "-OOM");
}

#[test]
fn element_of_largest_size_is_stored_and_larger_one_is_rejected() {
    let mut server = Server::new();
    let largest = "x".repeat(crate::MAX_VALUE_BYTES);
    let too_large = format!("{largest}x");
    for command in [&["rpush", "l"][..], &["sadd", "s"], &["zadd", "z", "1"], &["hset", "h", "f"]] {
        assert_contains(
            &server.call(&[command, &[&too_large]].concat()),
            "the element would exceed",
        );
        assert_eq!(server.call(&[command, &[&largest]].concat()), ":1");
    }
}
