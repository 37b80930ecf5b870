//! Limits, permissions and stored values of the commands for bitmaps, HyperLogLogs and keys.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::test_server::Server;

fn server() -> Server {
    Server::with_clock(Duration::ZERO)
}

/// Sends inline commands, separated by semicolons, as one pipeline.
fn send(server: &mut Server, commands: &str) -> String {
    server.feed(format!("{}\r\n", commands.replace(';', "\n")).as_bytes())
}

/// Asserts that each command fails with an error that contains `text`, and changes nothing.
#[track_caller]
fn assert_rejected(server: &mut Server, commands: &[&str], text: &str) {
    let before = server.records().clone();
    for command in commands {
        let reply = send(server, command);
        assert!(reply.starts_with('-') && reply.contains(text), "{command}: {reply}");
        assert!(*server.records() == before, "{command}");
    }
}

#[test]
fn bitmap_is_written_within_value_limit_and_read_beyond_it() {
    let mut server = server();
    assert_eq!(send(&mut server, "setbit b 33554431 1; strlen b"), ":0 :4194304");
    let beyond_limit = ["setbit b 33554432 1", "bitfield b set u8 0 1 set u2 33554431 1"];
    assert_rejected(&mut server, &beyond_limit, "string exceeds maximum allowed size");
    let invalid = ["getbit b 4294967296", "bitfield b get i64 #9223372036854775807"];
    assert_rejected(&mut server, &invalid, "bit offset is not an integer or out of range");
    assert_eq!(send(&mut server, "getbit b 4294967295; bitfield_ro b get u2 33554431"), ":0 *1 :2");
}

#[test]
fn bitfield_overflows_by_its_mode() {
    let mut server = server();
    for (operations, expected) in [
        ("set i8 #1 127 incrby i8 #1 1", "*2 :0 :-128"),
        ("overflow sat incrby i8 8 -1 set u8 0 -1 get u16 0", "*3 :-128 :0 :65408"),
        ("overflow fail incrby u8 0 1 get u8 0", "*2 $-1 :255"),
        ("set i64 19 9223372036854775807 incrby i64 19 1", "*2 :0 :-9223372036854775808"),
    ] {
        assert_eq!(send(&mut server, &format!("bitfield b {operations}")), expected);
    }
}

#[test]
fn changed_value_keeps_its_ttl_and_replaced_value_loses_it() {
    for (command, ttl) in [
        ("setbit k 200 0", ":9"),
        ("bitfield k incrby u8 200 1", ":9"),
        ("pfadd k b", ":9"),
        ("pfmerge k other", ":9"),
        ("bitop not k k", ":-1"),
        ("sort list store k", ":-1"),
        ("copy list k replace", ":-1"),
    ] {
        let mut server = server();
        send(&mut server, "pfadd k a; expire k 9; pfadd other b; rpush list 1");
        let before = server.records().clone();
        send(&mut server, command);
        assert!(*server.records() != before, "{command}");
        assert_eq!(send(&mut server, "ttl k"), ttl, "{command}");
    }
}

#[test]
fn hyperloglog_has_string_and_counts_of_redis() {
    let mut server = server();
    assert_eq!(send(&mut server, "pfadd small a b c; pfadd small c; pfcount small"), ":1 :0 :3");
    let stored = &server.records()[&b"ksmall"[..]].value;
    assert_eq!(
        stored[..],
        b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x60\xf3\x80\x50\xb1\x84\x4b\xfb\x80\x42\x5a"[..]
    );

    let elements = Vec::from_iter((0..3000).map(|number| format!("element-{number}")));
    send(&mut server, &format!("pfadd large {}", elements.join(" ")));
    let replies =
        send(&mut server, "strlen large; pfcount large; pfmerge small large; pfcount small");
    assert_eq!(replies, ":12304 :2991 +OK :2994");
}

#[test]
fn invalid_hyperloglog_is_rejected_by_every_command() {
    let mut server = server();
    send(&mut server, "set k text");
    let commands = ["pfadd k a", "pfcount k", "pfcount other k", "pfmerge k", "pfmerge other k"];
    assert_rejected(&mut server, &commands, "WRONGTYPE Key is not a valid HyperLogLog");
    send(&mut server, "del k; pfadd k a; append k hello");
    assert_rejected(&mut server, &commands, "INVALIDOBJ");
}

#[test]
fn lcs_accepts_strings_up_to_its_limit() {
    let mut server = server();
    send(&mut server, "setrange a 8191 x; setrange b 16383 x");
    assert_eq!(send(&mut server, "lcs a b len; append b x"), ":8192 :16385");
    assert_rejected(&mut server, &["lcs a b"], "too long for LCS");
}

#[test]
fn token_prefixes_apply_to_every_key_of_command() {
    let mut server = server();
    send(&mut server, "rpush a:list 2 1; mset a:1 5 a:2 4 b:1 1; hset b:2 f 1; auth 'rw a:'");
    assert_eq!(send(&mut server, "sort a:list by a:* get # get a:*"), "*4 $1 2 $1 4 $1 1 $1 5");
    let commands = [
        "sort a:list by b:*",
        "sort_ro a:list get b:*->f",
        "sort a:list store b:3",
        "sort a:missing store b:1",
        "copy a:1 b:3 db 1",
        "copy b:1 a:3",
        "move b:1 1",
        "bitop or a:3 b:1",
        "bitop or b:1 a:missing",
        "pfmerge a:3 b:3",
        "lcs a:1 b:1",
        "object encoding b:1",
        "memory usage b:1",
    ];
    assert_rejected(&mut server, &commands, "NOPERM");
}

#[test]
fn command_that_reveals_or_moves_value_needs_read_role() {
    let mut server = server();
    send(&mut server, "set a 1; auth w");
    let commands =
        ["setbit a 0 1", "bitfield a get u8 0", "bitop or b a", "copy a b", "move a 1", "sort b"];
    assert_rejected(&mut server, &commands, "NOPERM");
}

#[test]
fn sort_limits_memory_of_weights_and_results() {
    let mut server = server();
    // The stored list then has the limit of one value.
    server.store.has_old_members = true;
    send(&mut server, "setrange big:1 4000000 x; rpush list 1 1 1 1 1 1 1 1 1; set kept 1");
    let commands = [
        "sort list by big:* alpha",
        "sort list get big:*",
        "sort list limit 0 1 get big:* store kept",
    ];
    assert_rejected(&mut server, &commands, "would exceed");
}

#[test]
fn copy_and_move_reach_other_database_and_keep_selected_one() {
    let mut server = server();
    let replies = send(&mut server, "set a 1 ex 9; copy a b db 1; move a 1; set c 1; keys *");
    assert_eq!(replies, "+OK :1 :1 +OK *1 $1 c");
    assert_eq!(send(&mut server, "select 1; ttl a; ttl b; exists c"), "+OK :9 :9 :0");
    // Database 0 must not get a key that belongs to another database.
    send(&mut server, r#"set "\xffdb2/a" 1"#);
    assert_rejected(&mut server, &[r#"move "\xffdb2/a" 0"#], "belong to other databases");
}

#[test]
fn randomkey_reaches_all_visible_keys_of_large_database_and_no_others() {
    let mut server = server();
    assert_eq!(send(&mut server, "select 1; set hidden 1; select 0; randomkey"), "+OK +OK +OK $-1");
    let mut keys = BTreeSet::from_iter((0..120).map(|number| format!("a:{number}")));
    keys.insert("a:".to_owned());
    for key in &keys {
        send(&mut server, &format!("set {key} 1"));
    }
    send(&mut server, "set b:1 1; auth 'r a:'");
    for _ in 0..10_000 {
        let reply = send(&mut server, "randomkey");
        let (_, key) = reply.split_once(' ').unwrap();
        assert!(key.starts_with("a:"), "{reply}");
        keys.remove(key);
        if keys.is_empty() {
            return;
        }
    }
    panic!("never chosen: {keys:?}");
}

#[test]
fn script_continues_scan_with_longest_cursor_as_number() {
    let mut server = server();
    let pairs = Vec::from_iter((0..2500).map(|number| format!("key:{number} 1")));
    send(&mut server, &format!("mset {}", pairs.join(" ")));
    // The first cursor is a lost one of the second pass, so the following ones have 14 digits.
    let script = "local cursor, steps, keys = 2^44 + 1, 0, 0
        repeat
            local reply = redis.call('scan', tostring(cursor))
            cursor, steps, keys = tonumber(reply[1]), steps + 1, keys + #reply[2]
        until cursor == 0 or steps == 10
        return {steps, keys}";
    assert_eq!(server.eval(script), "*2 :3 :2500");
}

#[test]
fn object_and_memory_describe_stored_record() {
    let mut server = server();
    send(&mut server, "set key value; rpush list a");
    let replies = send(&mut server, "object encoding key; object encoding list; memory usage key");
    assert_eq!(replies, "$3 raw $8 listpack :8");
    assert_rejected(&mut server, &["object idletime key", "object freq key"], "not tracked");
}

#[test]
fn missing_feature_is_named_in_its_error() {
    let mut server = server();
    for (commands, text) in [
        (&["cluster info", "readonly"][..], "cluster support disabled"),
        (&["module list", "JSON.GET a"], "modules are not supported"),
        (&["function list", "fcall f 0"], "functions are not supported"),
        (&["geoadd a 1 2 b", "georadius_ro a 1 2 3 m"], "geospatial commands are not supported"),
        (&["migrate"], "MIGRATE is not supported"),
    ] {
        assert_rejected(&mut server, commands, text);
    }
}
