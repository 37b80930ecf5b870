//! The cost of stream commands, their limits, and their behavior on a full store.

use bytes::Bytes;

use crate::Session;
use crate::access::Access;
use crate::test_server::{Server, assert_contains};

impl Server {
    /// Adds the entries `1-0` to `COUNT-0` to the stream `k`.
    fn add_entries(&mut self, count: usize) {
        for start in (1..=count).step_by(1000) {
            let ids = start..=count.min(start + 999);
            let commands = Vec::from_iter(ids.map(|id| format!("xadd k {id} f v")));
            let replies = self.send(&commands.join(";"));
            assert!(!replies.contains("-ERR"), "{replies}");
        }
    }

    /// Runs `command`, and returns its reply with the number of records that it has read and changed.
    fn measure(&mut self, command: &str) -> (String, usize) {
        let before = self.records().clone();
        self.store.reads = 0;
        let reply = self.send(command);
        let after = self.records();
        let written = after.iter().filter(|(key, record)| before.get(*key) != Some(record)).count();
        let deleted = before.keys().filter(|key| !after.contains_key(*key)).count();
        (reply, self.store.reads + written + deleted)
    }
}

#[test]
fn short_stream_is_one_record() {
    let mut server = Server::new();
    server.add_entries(20);
    assert_eq!(server.records().len(), 1);
    assert_eq!(
        server.send("xdel k 2; xrange k 1 3"),
        ":1 *2 *2 $3 1-0 *2 $1 f $1 v *2 $3 3-0 *2 $1 f $1 v"
    );
}

#[test]
fn command_on_one_entry_uses_few_records_of_large_stream() {
    let mut server = Server::new();
    server.add_entries(20_000);
    for group in 0..300 {
        server.send(&format!("xgroup create k group{group} 0"));
    }
    for consumer in 0..1000 {
        server.send(&format!("xreadgroup group group7 consumer{consumer} count 15 streams k >"));
    }
    for command in [
        "xadd k 30000 f v",
        "xadd k maxlen 20001 30001 f v",
        "xrange k 9000 + count 1",
        "xrevrange k 9000 - count 1",
        "xread count 1 streams k 9000",
        "xdel k 9000",
        "xreadgroup group group7 consumer500 count 1 streams k >",
        "xreadgroup group group7 consumer500 count 1 streams k 0",
        "xpending k group7 7000 + 1",
        "xpending k group7 - + 1 consumer500",
        "xclaim k group7 consumer3 0 7000",
        "xautoclaim k group7 consumer3 0 8000 count 1",
        "xack k group7 7500",
        "xinfo stream k",
        "xgroup delconsumer k group7 consumer400",
        "xgroup destroy k group7",
    ] {
        let (reply, records) = server.measure(command);
        assert!(!reply.starts_with('-') && reply != ":0" && reply != "*0", "{command}: {reply}");
        assert!(records <= 40, "{command} has used {records} records");
    }

    let (reply, records) = server.measure("xtrim k maxlen 5");
    assert_eq!(reply, ":19995");
    assert!(records <= 200, "trimming has used {records} records");
    server.sweep();
    // The other groups have a record each, and a few pages for their names.
    assert!(server.element_records() < 330, "{} records remain", server.element_records());
    assert_contains(&server.send("xrange k - +"), "*5 *2 $7 19998-0");
}

#[test]
fn pending_entries_of_deleted_consumer_vanish_at_once_and_are_removed_by_later_changes() {
    let mut server = Server::new();
    server.add_entries(3002);
    server.send("xgroup create k g 0; xreadgroup group g stays count 1 streams k >");
    server.send(
        "xreadgroup group g leaves count 3000 streams k >; xreadgroup group g stays streams k >",
    );
    assert_eq!(
        server.send("xgroup delconsumer k g leaves; xgroup createconsumer k g leaves"),
        ":3000 :1"
    );
    let with_orphans = server.element_records();
    assert_eq!(server.send("xpending k g"), "*4 :2 $3 1-0 $6 3002-0 *1 *2 $5 stays $1 2");
    assert_eq!(server.send("xpending k g 2 + 9"), "*1 *4 $6 3002-0 $5 stays :0 :1");
    assert_eq!(
        server.send("xack k g 3001; xclaim k g stays 0 3000; xpending k g - + 9 leaves"),
        ":0 *0 *0"
    );
    assert_eq!(server.send("xclaim k g leaves 0 2999 force justid"), "*1 $6 2999-0");
    assert_eq!(
        server.send("xautoclaim k g stays 0 2 justid"),
        "*3 $3 0-0 *2 $6 2999-0 $6 3002-0 *0"
    );
    for _ in 0..30 {
        server.send("xreadgroup group g stays streams k >");
    }
    server.sweep();
    assert!(server.element_records() + 50 < with_orphans);
    assert_eq!(server.send("xpending k g"), "*4 :3 $3 1-0 $6 3002-0 *1 *2 $5 stays $1 3");
}

#[test]
fn full_store_accepts_every_removal_and_idle_polls() {
    for count in [3, 150, 2000] {
        let mut server = Server::new();
        // The id of the deleted entry is longer than the entry.
        server.send("xadd tiny 18446744073709551615-18446744073709551615 a b");
        server.add_entries(count);
        server
            .send("xgroup create k g 0; xgroup create k empty $; xreadgroup group g c streams k >");
        server.store.is_full = true;
        server.store.now_ms += 1000;
        assert_contains(&server.send("xadd k * f v"), "-OOM");
        assert_eq!(server.send("xreadgroup group g c streams k >"), "*-1");
        for command in [
            "xdel tiny 18446744073709551615-18446744073709551615",
            "xack k g 2",
            "xdel k 2",
            "xtrim k minid 2",
            "xgroup delconsumer k g c",
            "xgroup destroy k g",
            "xgroup destroy k empty",
            "xtrim k maxlen 0",
        ] {
            let reply = server.send(command);
            assert!(reply.starts_with(':') && reply != ":0", "{command} of {count}: {reply}");
        }
    }
}

#[test]
fn approximate_trimming_removes_whole_blocks_unless_entries_are_large() {
    let mut server = Server::new();
    server.add_entries(1000);
    assert_eq!(server.send("xtrim k maxlen ~ 950; xtrim k maxlen ~ 0 limit 99"), ":0 :0");
    assert_eq!(
        server.send("xtrim k maxlen ~ 0 limit 250; xtrim k minid ~ 555; xlen k"),
        ":200 :300 :500"
    );

    let value = "v".repeat(5000);
    for _ in 0..30 {
        server.call(&["xadd", "large", "maxlen", "~", "10", "*", "f", &value]);
    }
    assert_eq!(server.send("xlen large"), ":10");
}

#[test]
fn read_without_count_ends_before_reply_limit_and_continues() {
    let mut server = Server::new();
    let value = "v".repeat(3 << 20);
    for id in 1..=12 {
        server.call(&["xadd", "k", &id.to_string(), "f", &value]);
    }
    server.send("xgroup create k g 0");
    assert_contains(&server.send("xrange k - +"), "the reply would exceed");
    assert!(server.send("xread streams k 0").starts_with("*1 *2 $1 k *8 "));
    assert!(server.send("xreadgroup group g c streams k >").starts_with("*1 *2 $1 k *8 "));
    assert!(server.send("xreadgroup group g c streams k >").starts_with("*1 *2 $1 k *4 "));
    assert!(server.send("xreadgroup group g c streams k 0").starts_with("*1 *2 $1 k *8 "));
    assert!(server.send("xautoclaim k g d 0 0").starts_with("*3 $3 9-0 *8 "));
    assert_contains(
        &server.call(&["xadd", "k", "*", "f", &value, "g", &value]),
        "the stream entry would",
    );
}

#[test]
fn ids_rise_although_clock_goes_back() {
    let mut server = Server::new();
    server.store.now_ms = 500;
    assert_eq!(server.send("xadd k * f v; xtrim k maxlen 0"), "$9 1000500-0 :1");
    server.store.now_ms = 0;
    assert_eq!(server.send("xadd k * f v"), "$9 1000500-1");
}

#[test]
fn delivery_times_are_group_time_and_show_as_wall_time() {
    let mut server = Server::new();
    server.send("xadd k 1 f v; xgroup create k g 0; xclaim k g c 0 1 force time 400000");
    server.store.now_ms += 7;
    assert_eq!(server.send("xpending k g - + 1"), "*1 *4 $3 1-0 $1 c :600007 :2");
    assert_contains(&server.send("xinfo stream k full"), "$3 1-0 $1 c :400000 :2");
}

#[test]
fn group_with_old_members_rejects_new_streams() {
    let mut server = Server::new();
    server.store.has_old_members = true;
    assert_contains(&server.send("xadd k * f v"), "-ERR cannot create a stream");
    assert_contains(&server.send("xgroup create k g $ mkstream"), "-ERR cannot create a stream");
    assert_eq!(server.send("xadd k nomkstream * f v; xlen k; xread streams k 0"), "$-1 :0 *-1");
    assert!(server.records().is_empty());
}

#[test]
fn reader_needs_only_read_role_and_prefix_of_every_key() {
    let mut server = Server::new();
    server.send("xadd app:k 1 f v; xadd other 1 f v; xgroup create app:k g 0");
    server.session = Session::new(2, Some(Access::new(true, false, &["app:".to_owned()])));
    assert_contains(&server.send("xread block 0 streams app:k 0"), "1-0");
    assert_contains(&server.send("xread streams app:k other 0 0"), "-NOPERM");
    assert_contains(&server.send("xreadgroup group g c streams app:k >"), "-NOPERM");
    server.session = Session::new(3, Some(Access::new(false, true, &[])));
    for command in
        ["xreadgroup group g c streams app:k >", "xclaim app:k g c 0 1 force", "xinfo stream other"]
    {
        assert_contains(&server.send(command), "-NOPERM");
    }
}

#[test]
fn changes_within_group_do_not_abort_watch() {
    let mut server = Server::new();
    server.send("xadd k 1 f v; xgroup create k g 0; watch k; xreadgroup group g c streams k >");
    assert_eq!(server.send("multi; xack k g 1; exec"), "+OK +QUEUED *1 :1");
    assert_eq!(server.send("watch k; xdel k 1; multi; exec"), "+OK :1 +OK *-1");
}

#[test]
fn copy_has_own_entries_and_groups() {
    let mut server = Server::new();
    server.add_entries(500);
    server.send(
        "xtrim k maxlen 200; xgroup create k g 0; xreadgroup group g c streams k >; copy k copy",
    );
    let described = server.send("xinfo stream k full count 0");
    server.send("xack k g 400; del k");
    server.sweep();
    assert_eq!(server.send("xinfo stream copy full count 0"), described);
}

#[test]
fn missing_record_is_reported_as_corruption() {
    let mut server = Server::new();
    server.add_entries(700);
    server.send("xgroup create k g 0; xreadgroup group g c streams k >");
    let is_element = |key: &&Bytes| key.starts_with(crate::elements::RECORD_PREFIX);
    let keys = Vec::from_iter(server.records().keys().filter(is_element).cloned());
    // The keys with the smallest tags are those of the group, the pages and the root.
    for key in keys.iter().take(80).chain(keys.last()) {
        let record = server.store.records.remove(key).unwrap();
        assert_contains(&server.send("xinfo stream k full count 0"), "corrupt");
        server.store.records.insert(key.clone(), record);
    }
}
