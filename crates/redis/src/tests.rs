//! Limits, permissions and the sandbox. `scripts/test-redis` compares the commands with Redis.

use proptest::collection::vec;
use proptest::prelude::*;
use replication::command::Record;

use crate::arguments::Arity;
use crate::session::AnyCommand;
use crate::test_server::*;
use crate::*;

proptest! {
    #[test]
    fn replies_do_not_depend_on_how_input_is_split(
        parts in vec(prop_oneof![
            r"\*[0-3]\r\n", r"\$[0-4]\r\n[a-z]{0,4}\r\n", Just("$3\r\nget\r\n".to_owned()),
            r#"(set|echo|lpush) [a"'\\ x0]{0,8}\r?\n"#, r"[*$]-?[0-9]{0,22}\r?\n?", "(?s).{0,3}",
        ], 0..12),
        step in 1..9_usize,
    ) {
        let input = parts.concat().into_bytes();
        let mut server = Server::new();
        let replies = input.chunks(step).map(|chunk| server.feed(chunk));
        let words = |text: String| Vec::from_iter(text.split_whitespace().map(str::to_owned));
        prop_assert_eq!(words(Vec::from_iter(replies).join(" ")), words(Server::new().feed(&input)));
    }

    #[test]
    fn every_command_gets_one_reply(
        commands in vec((any::<prop::sample::Index>(), vec(prop_oneof![
            "[ab]", "-?[0-2]", "-?922337203685477580[78]", "-?inf|nan|1e308|\\(1|\\*|",
            "ex|pxat|nx|count|match|limit|rev|left|withscores|byscore|incr",
        ], 0..5)), 1..60),
    ) {
        let mut server = Server::new();
        let names = Vec::from_iter(commands::all().map(|command| command.name));
        for (index, arguments) in &commands {
            let mut request = vec![*index.get(&names)];
            request.extend(arguments.iter().map(String::as_str));
            prop_assert!(server.call(&request).starts_with(['+', '-', ':', '$', '*']));
        }
    }
}

#[test]
fn every_command_accepts_its_declared_arity_and_rejects_fewer_arguments() {
    for command in AnyCommand::all() {
        let (Arity::Exactly(count) | Arity::AtLeast(count)) = command.arity();
        let mut request = vec![command.name()];
        request.extend(std::iter::repeat_n("1", count.into()));
        let arity_error = format!("-{}", Error::arity(command.name()));
        assert_ne!(Server::new().call(&request), arity_error);
        if count > 0 {
            request.pop();
            assert_eq!(Server::new().call(&request), arity_error);
        }
    }
}

#[test]
fn command_names_are_unique_and_in_lower_case() {
    let mut names = std::collections::BTreeSet::new();
    for name in AnyCommand::all().map(AnyCommand::name) {
        assert_eq!(name, name.to_lowercase());
        assert!(names.insert(name), "{name}");
    }
}

#[test]
fn malformed_or_oversized_input_closes_connection_and_changes_nothing() {
    for (input, violation) in [
        (&b"*3\r\n$3\r\nset\r\n$1\r\na\r\n$99999999\r\n"[..], Violation::TooLarge),
        (b"*3\r\n$3\r\nset\r\n$1\r\na\r\n$1\r\nxx\r\n", Violation::Malformed),
        (b"*99999999999\r\n", Violation::TooLarge),
        (b"*1\r\n$-1\r\n", Violation::Malformed),
        (b"*1\r\n:1\r\n", Violation::Malformed),
        (b"set a \"b\r\n", Violation::Malformed),
        (&[b'a'; 70_000], Violation::TooLarge),
        (b"POST / HTTP/1.1\r\n\r\n", Violation::Malformed),
        (b"PUT / HTTP/1.1\r\nHost: localhost\r\n\r\n", Violation::Malformed),
    ] {
        let mut server = Server::new();
        assert_contains(&server.feed(&[input, b"set a b\r\n"].concat()), "-ERR");
        assert!(server.session.is_closed() && server.store.records.is_empty());
        assert_eq!(server.session.violation(), Some(violation));
    }
}

#[test]
fn anonymous_client_can_only_authenticate() {
    let mut server = Server { session: Session::new(1, None), ..Server::new() };
    assert_eq!(
        server.send("get a; hello 3; sentinel masters; multi").matches("-NOAUTH").count(),
        4
    );
    assert_eq!(server.send("auth user rw; set a 1"), "+OK +OK");
    server.session = Session::new(2, None);
    assert_contains(&server.feed(b"*2\r\n$4\r\nauth\r\n$20000\r\n"), "exceeds 16384");
}

#[test]
fn token_limits_commands_transactions_scripts_and_scans() {
    let mut server = Server::new();
    server.send("mset a:1 1 b:1 2 c:1 3; auth 'rw c: a: a:1'");
    for denied in [
        "get b:1",
        "mset a:2 1 b:2 1",
        "rename a:1 b:2",
        "multi; set a:2 1; del b:1; exec",
        r#"eval "redis.call('set', 'a:2', 1) pcall(redis.pcall, 'get', 'b:1')" 0"#,
    ] {
        assert_contains(&server.send(denied), "-NOPERM");
    }
    assert_eq!(server.send("keys *; dbsize; keys b*"), "*2 $3 a:1 $3 c:1 :2 *0");
    assert_eq!(server.send("flushall; auth r; keys *"), "+OK +OK *1 $3 b:1");
    assert_eq!(server.send("del b:1; flushdb; eval 'return 1' 0").matches("-NOPERM").count(), 3);
    assert_eq!(
        server.send("auth w; getdel b:1; set b:1 1 get; rename b:1 x").matches("-NOPERM").count(),
        3
    );
}

#[test]
fn databases_are_separate() {
    let mut server = Server::new();
    server.send(r#"mset a 0 "\xffz" 0; select 1; mset a 1 b 1; select 10; set a 10; select 0"#);
    assert_eq!(server.send("dbsize; flushdb; select 1; dbsize; get a"), ":2 +OK +OK :2 $1 1");
    assert_eq!(server.send(r#"select 0; get "\xffdb1/a""#), "+OK $-1");
    assert_contains(&server.send(r#"set "\xffdb1/a" 2"#), "belong to other databases");
    let keys = Vec::from_iter(server.store.records.keys());
    assert_eq!(keys, [&b"k\xffdb1/a"[..], b"k\xffdb1/b", b"k\xffdb10/a"]);
}

#[test]
fn collections_keep_their_stored_format() {
    let mut server = Server::new();
    server.send("hset h f v; rpush l b a; sadd s b a; zadd z 2 a 1.5 b");
    let stored = |record: &Record| {
        format!("{} {}", record.content_type.as_ref().unwrap(), record.value.escape_ascii())
    };
    assert_eq!(
        Vec::from_iter(server.store.records.values().map(stored)),
        [
            r"application/vnd.quartet.redis-hash *2\r\n$1\r\nf\r\n$1\r\nv\r\n",
            r"application/vnd.quartet.redis-list *2\r\n$1\r\nb\r\n$1\r\na\r\n",
            r"application/vnd.quartet.redis-set *2\r\n$1\r\na\r\n$1\r\nb\r\n",
            r"application/vnd.quartet.redis-zset *4\r\n$1\r\nb\r\n$3\r\n1.5\r\n$1\r\na\r\n$1\r\n2\r\n",
        ]
    );
    for record in server.store.records.values_mut() {
        record.value.truncate(9);
    }
    assert_eq!(
        server
            .send("hlen h; llen l; scard s; zcard z")
            .matches("is not what its content type")
            .count(),
        4
    );
}

#[test]
fn exceeded_limit_changes_nothing() {
    let mut server = Server::new();
    // A collection then has the limit of one value.
    server.store.has_old_members = true;
    let half = "x".repeat(MAX_VALUE_BYTES / 2 + 1);
    server.call(&["set", "big", &half]);
    let before = server.store.records.clone();
    for request in [
        &["append", "big", &half][..],
        &["mset", "a", &half, "b", &half, "c", &half],
        &["mset", "a", "1", &"k".repeat(MAX_KEY_BYTES + 1), "1"],
        &["mset", "a", "1", "", "1"],
        &["hset", "h", "f", &half],
        &["setrange", "a", "9223372036854775807", "x"],
        &[&["mget"][..], &["big"; 17]].concat(),
        &[
            "eval",
            "redis.call('set', 'a', 1) redis.pcall('rpush', 'l', redis.call('get', 'big'))",
            "0",
        ],
    ] {
        assert_contains(&server.call(request)[..4], "-ERR");
    }
    assert_contains(
        &server.send("multi; set a 1; setrange big 5000000 x; exec"),
        "nothing was changed",
    );
    assert!(server.store.records == before);
}

#[test]
fn expiry_follows_store_time_and_shows_as_wall_time() {
    let mut server = Server::new();
    assert_eq!(server.send("set a 1 pxat 1000500; pttl a; pexpiretime a"), "+OK :500 :1000500");
    server.store.now_ms = 500;
    assert_eq!(server.send("incr a; ttl a"), ":1 :-1");
}

#[test]
fn time_increases_between_commands_and_scripts_although_clock_stands_still() {
    let mut server = Server::new();
    let replies = server.send(r#"time; eval "return redis.call('time')" 0; time"#);
    assert_eq!(replies, "*2 $4 1000 $1 0 *2 $4 1000 $1 1 *2 $4 1000 $1 2");
    assert_eq!(server.send("time"), "*2 $4 1000 $1 3");
}

#[test]
fn time_stands_still_within_script_and_transaction() {
    let mut server = Server::new();
    let script = "return redis.call('time')[2] - redis.call('time')[2]";
    assert_eq!(server.call(&["eval", script, "0"]), ":0");
    assert_contains(&server.send("multi; time; time; exec"), "*2 *2 $4 1000 $1 1 *2 $4 1000 $1 1");
}

#[test]
fn time_hides_small_step_back_and_follows_large_one() {
    let mut server = Server::new();
    for (now_ms, expected) in
        [(5_000, "*2 $4 1005 $1 0"), (4_990, "*2 $4 1005 $1 1"), (2_000, "*2 $4 1002 $1 0")]
    {
        server.store.now_ms = now_ms;
        assert_eq!(server.send("time"), expected);
    }
}

#[test]
fn key_expires_between_commands_of_one_batch() {
    let mut server = Server::new();
    server.store.step_ms = 4;
    let replies =
        server.send("set a 1 px 10; pttl a; pttl a; get a; multi; dbsize; exec; setnx a 2");
    assert_eq!(replies, "+OK :6 :2 $-1 +OK +QUEUED *1 :0 :1");
}

#[test]
fn random_numbers_repeat_only_after_seed_in_same_script() {
    let mut server = Server::new();
    let seeded = ["eval", "math.randomseed(7.5) return math.random(1e9)", "0"];
    let mut numbers = std::collections::BTreeSet::new();
    let first = server.call(&seeded);
    for _ in 0..20 {
        server.send("script flush");
        numbers.insert(server.call(&["eval", "return math.random(1e9)", "0"]));
        assert_eq!(server.call(&seeded), first);
        numbers.insert(server.call(&["eval", "return math.random(1e9)", "0"]));
    }
    assert_eq!(numbers.len(), 40, "{numbers:?}");
    assert!(first.starts_with(':'), "{first}");
}

#[test]
fn random_members_differ_between_commands_of_one_batch() {
    let mut server = Server::new();
    let members: Vec<_> = (100..1000).map(|number| number.to_string()).collect();
    server.send(&format!("sadd set {}", members.join(" ")));
    let replies = server.send(&["srandmember set"; 20].join(";"));
    let distinct: std::collections::BTreeSet<_> = replies.split("$3").map(str::trim).collect();
    assert!(distinct.len() > 15, "{replies}");
}

#[test]
fn watch_sees_key_that_came_and_went_or_expired() {
    for (change, elapsed_ms, expected) in [
        ("set absent 1; del absent", 0, "*-1"),
        ("set expiring 1 px 10", 0, "*-1"),
        ("ping", 10, "*-1"),
        ("select 1; set absent 1", 0, "*1 :1"),
    ] {
        let mut server = Server::new();
        server.send("set expiring 1 px 10; watch absent expiring; multi; incr n");
        let watching = std::mem::replace(&mut server.session, open_session());
        for command in change.split(';') {
            server.send(command);
        }
        server.session = watching;
        server.store.now_ms = elapsed_ms;
        assert_eq!(server.send("exec"), expected, "{change}");
    }
    assert_contains(&Server::new().send("watch a; set a 1; multi; get a; exec"), "*-1");
}

#[test]
fn watch_sees_writes_without_net_effect_as_in_redis() {
    for (pipeline, is_change) in [
        ("set absent 1; del absent", true),
        ("rpush absent a; lpop absent", true),
        ("ltrim list 0 -1", true),
        ("lset list 0 a", true),
        ("rpoplpush list list", true),
        ("hset hash field 1", true),
        ("hincrby hash field 0", true),
        ("hincrbyfloat hash field 0", true),
        (
            "ltrim absent 0 -1; lrem list 0 b; hsetnx hash field 2; hdel hash other; del absent",
            false,
        ),
    ] {
        let mut server = Server::new();
        server.send("rpush list a; hset hash field 1; watch absent list hash; multi; incr n");
        let watching = std::mem::replace(&mut server.session, open_session());
        server.send(pipeline);
        server.session = watching;
        assert_eq!(server.send("exec"), if is_change { "*-1" } else { "*1 :1" }, "{pipeline}");
    }
}

#[test]
fn replica_serves_only_reads() {
    let mut server = Server::new();
    server.send("set a 1");
    server.store.is_replica = true;
    let replies = server
        .send(r#"get a; incr a; flushdb; watch a; unwatch; multi; del a; exec; eval "redis.call('del', 'a')" 0"#);
    assert!(replies.starts_with("$1 1"), "{replies}");
    assert_eq!(replies.matches("-READONLY").count(), 4);
}

#[test]
fn scan_returns_every_remaining_key_also_with_unknown_cursor() {
    let mut server = Server::new();
    server.send("mset a 1 b 1 c 1");
    assert_eq!(server.send("scan 0 count 1; del a"), "*2 $1 1 *1 $1 a :1");
    assert_eq!(server.send("scan 1; scan 77"), ["*2 $1 0 *2 $1 b $1 c"; 2].join(" "));
}

#[test]
fn scripts_can_be_turned_off() {
    let mut server = Server::new();
    server.shared.scripts = None;
    assert_eq!(
        server.send("eval 'return 1' 0; script load 'return 1'").matches("redis.scripts").count(),
        2
    );
}

#[test]
fn client_decodes_reply_only_when_complete() {
    let encoded = b"*4\r\n$2\r\na\n\r\n$-1\r\n*1\r\n:-5\r\n+OK\r\n";
    for len in 0..encoded.len() {
        assert_eq!(Reply::decode(&mut encoded[..len].into()), Ok(None));
    }
    let expected =
        vec![Reply::text("a\n"), Reply::Null, Reply::Array(vec![Reply::Integer(-5)]), Reply::OK];
    assert_eq!(Reply::decode(&mut encoded[..].into()), Ok(Some(Reply::Array(expected))));
    assert!(Reply::decode(&mut b"HTTP/1.1 400"[..].into()).is_err());
}
