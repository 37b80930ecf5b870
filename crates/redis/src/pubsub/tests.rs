//! The commands of Pub/Sub on one connection. `scripts/test-redis` compares them with Redis.

use std::sync::{Arc, Mutex};

use bytes::BytesMut;

use super::{EventFlags, Interest, Message, MessageKind, PubSub};
use crate::test_server::{Server, Tokens, assert_contains, open_session};

/// Returns a server that publishes the events that `flags` select.
fn server_with_events(flags: &str) -> Server {
    let server = Server::new();
    server.shared.resources.pubsub.set_event_flags(flags.parse().unwrap());
    server
}

/// Removes the messages so far, and returns each as `channel payload` without the start of the channel.
fn take_messages(server: &mut Server) -> Vec<String> {
    let describe = |message: Message| {
        let channel = String::from_utf8_lossy(&message.channel).replace("__keyevent@0__:", "");
        format!("{channel} {}", String::from_utf8_lossy(&message.payload))
    };
    server.messages.drain(..).map(describe).collect()
}

/// Runs inline `commands` on a new connection, and returns the buffer that receives its messages.
fn subscribe(pubsub: &PubSub, id: u64, commands: &str) -> Arc<Mutex<String>> {
    let received = Arc::new(Mutex::new(String::new()));
    let mut session = open_session();
    let mut input = BytesMut::from(format!("{}\n", commands.replace(';', "\n")).as_str());
    while let Some(batch) = session.next_batch(&mut input, &mut Tokens) {
        let Some(update) = batch.pubsub_update() else { continue };
        let buffer = Arc::clone(&received);
        pubsub.unsubscribe(id, update);
        pubsub.subscribe(id, update, move |message| {
            let text = String::from_utf8_lossy(&message).replace("\r\n", " ");
            buffer.lock().unwrap().push_str(&text);
            true
        });
    }
    received
}

fn message(channel: &'static str, payload: &'static str) -> Message {
    Message::new(MessageKind::Regular, channel.into(), payload.into())
}

#[test]
fn message_reaches_each_matching_subscription_in_its_protocol() {
    let pubsub = PubSub::default();
    let both = subscribe(&pubsub, 1, "PSUBSCRIBE n*;SUBSCRIBE news");
    let resp3 = subscribe(&pubsub, 2, "HELLO 3;SUBSCRIBE news");
    let downgraded = subscribe(&pubsub, 3, "HELLO 3;SUBSCRIBE news;HELLO 2");
    let sharded = subscribe(&pubsub, 4, "SSUBSCRIBE news");
    let ended = subscribe(&pubsub, 5, "SUBSCRIBE news;PSUBSCRIBE *;RESET");
    let for_shard = Message::new(MessageKind::Sharded, "news".into(), "s".into());
    assert_eq!(pubsub.deliver(&[message("news", "a"), for_shard]).messages, 5);

    let by_channel = "*3 $7 message $4 news $1 a ";
    assert_eq!(*both.lock().unwrap(), format!("{by_channel}*4 $8 pmessage $2 n* $4 news $1 a "));
    assert_eq!(*resp3.lock().unwrap(), by_channel.replace('*', ">"));
    assert_eq!(*downgraded.lock().unwrap(), by_channel);
    assert_eq!(*sharded.lock().unwrap(), "*3 $8 smessage $4 news $1 s ");
    assert_eq!(*ended.lock().unwrap(), "");
    for id in 1..=4 {
        pubsub.remove(id);
    }
    assert_eq!(pubsub.counts(), Default::default());
}

#[test]
fn subscriber_learns_no_channel_or_key_outside_its_prefixes() {
    let pubsub = PubSub::default();
    let restricted = subscribe(&pubsub, 1, "AUTH 'r app: __key';PSUBSCRIBE *");
    let narrowed = subscribe(&pubsub, 2, "HELLO 3;PSUBSCRIBE *;AUTH 'r app:'");
    let write_only = subscribe(&pubsub, 3, "AUTH w;PSUBSCRIBE *");
    let flags: EventFlags = "KEA".parse().unwrap();
    let mut messages = vec![message("app:news", "a"), message("secret", "app:b")];
    for database in [0, 12] {
        messages.extend(flags.messages("set", database, b"app:key"));
        messages.extend(flags.messages("set", database, b"secret"));
    }
    pubsub.deliver(&messages);
    for received in [restricted, narrowed] {
        let received = received.lock().unwrap();
        assert_eq!(received.matches("pmessage").count(), 5, "{received}");
        assert!(!received.contains("secret"), "{received}");
    }
    assert_eq!(*write_only.lock().unwrap(), "");
    assert_eq!(pubsub.count_receivers(&message("secret", "")), 0);
}

#[test]
fn token_needs_role_and_prefix_for_each_command() {
    for (token, command, is_allowed) in [
        ("rw app:", "PUBLISH app:news a", true),
        ("rw app:", "PUBLISH news a", false),
        ("rw app:", "SPUBLISH news a", false),
        ("rw app:", "PUBLISH __keyevent@0__:del other", false),
        ("r", "PUBLISH news a", false),
        ("rw", "PUBLISH +switch-master a", false),
        ("rw", "PUBLISH __sentinel__:hello a", false),
        ("rw", "EVAL \"return redis.pcall('publish', 'failover-end', 'a')\" 0", false),
        ("rw", "PUBLISH +4930123 a", true),
        ("w", "SUBSCRIBE news", false),
        ("w app:", "SUBSCRIBE +switch-master failover-end", true),
        ("w app:", "PSUBSCRIBE * [-+]*", true),
        ("r app:", "SUBSCRIBE app:news other", false),
        ("r app:", "SSUBSCRIBE +switch-master", false),
        ("r app:", "SUBSCRIBE __keyspace@0__:app:a __keyevent@0__:expired", true),
        ("r app:", "SUBSCRIBE __keyspace@0__:other", false),
        ("r app:", "PSUBSCRIBE ap* app:x* __key* __keyspace@*:x __keyevent@0__:*", true),
        ("r app:", "PSUBSCRIBE other*", false),
        ("r app:", "PSUBSCRIBE __keyspace@0__:other*", false),
        ("r app:", "PUBSUB NUMSUB app:news", true),
        ("r app:", "PUBSUB NUMSUB other", false),
        ("w", "PUBSUB CHANNELS", false),
        ("w", "CONFIG SET notify-keyspace-events Ex", true),
        ("r", "CONFIG SET notify-keyspace-events Ex", false),
        ("rw app:", "CONFIG SET notify-keyspace-events Ex", false),
        ("rw app:", "CONFIG SET notify-keyspace-events ''", true),
    ] {
        let mut server = Server::new();
        server.call(&["auth", token]);
        let reply = server.send(command);
        assert_eq!(reply.starts_with("-NOPERM"), !is_allowed, "{token}: {command}: {reply}");
        assert_eq!(reply.starts_with('-'), !is_allowed, "{token}: {command}: {reply}");
        if !is_allowed {
            assert_eq!(server.send("PING"), "+PONG", "{command} has subscribed");
            assert_eq!(take_messages(&mut server), [""; 0]);
        }
    }
}

#[test]
fn pubsub_lists_only_names_within_prefixes() {
    let mut server = Server::new();
    let commands = "SUBSCRIBE app:a other __keyspace@0__:other;PSUBSCRIBE app:* o* *;SSUBSCRIBE x";
    subscribe(&server.shared.resources.pubsub, 2, commands);
    let queries = "PUBSUB CHANNELS;PUBSUB NUMPAT;PUBSUB SHARDCHANNELS";
    assert_contains(&server.send(queries), "$5 other :3 *1 $1 x");
    server.call(&["auth", "r app:"]);
    assert_eq!(server.send(queries), "*1 $5 app:a :1 *0");
}

#[test]
fn only_subscriptions_that_match_sentinel_make_sentinel_client() {
    for (commands, interest) in [
        ("SUBSCRIBE +switch-master fix-slave-config", Interest::SentinelEvents),
        ("PSUBSCRIBE *", Interest::Ambiguous),
        ("PSUBSCRIBE ?sdown +*", Interest::Ambiguous),
        ("PSUBSCRIBE f*", Interest::Messages),
        ("PSUBSCRIBE * news.*", Interest::Messages),
        ("PSUBSCRIBE * news.*\nPUNSUBSCRIBE news.*", Interest::Ambiguous),
        ("SUBSCRIBE *", Interest::Messages),
        ("SUBSCRIBE a\nUNSUBSCRIBE", Interest::Nothing),
    ] {
        let mut session = open_session();
        let mut input = BytesMut::from(format!("{commands}\n").as_str());
        let batches = std::iter::from_fn(|| session.next_batch(&mut input, &mut Tokens));
        assert_eq!(batches.last().unwrap().pubsub_update().unwrap().interest(), interest);
        let is_sentinel = matches!(interest, Interest::SentinelEvents | Interest::Ambiguous);
        assert_eq!(session.uses_sentinel(), is_sentinel, "{commands}");
    }
}

#[test]
fn failed_command_transaction_or_script_publishes_nothing() {
    let mut server = server_with_events("EA");
    server.call(&["auth", "rw a"]);
    assert_contains(&server.send("MULTI;SET a 1;PUBLISH a x;SET b 1;EXEC"), "-NOPERM");
    let script = "redis.call('publish', 'a', 'y') redis.call('get', 'b')";
    assert_contains(&server.eval(script), "-NOPERM");
    assert_contains(&server.send("MSET a 1 b 2"), "-NOPERM");
    let read_only = server.call(&["eval_ro", "return redis.call('publish', 'a', 'z')", "0"]);
    assert_contains(&read_only, "not allowed from read-only scripts");
    server.send("MULTI;PUBLISH a 1;SET a x;INCR a;PUBLISH a 2;EXEC");
    assert_eq!(take_messages(&mut server), ["a 1", "set a", "a 2"]);
}

#[test]
fn messages_of_one_command_are_limited() {
    let mut server = Server::new();
    let flood =
        "local a = string.rep('a', 2^20) for i = 1, 40 do redis.pcall('publish', 'c', a) end";
    assert_contains(&server.eval(flood), "the messages and notifications would exceed");
    assert_contains(&server.call(&["publish", &"c".repeat(2049), "a"]), "at most 2048 bytes");
    assert_contains(&server.call(&["publish", "c", &"a".repeat((4 << 20) + 1)]), "would exceed");
    assert_eq!(server.send("PUBLISH c a"), ":0");
    assert_eq!(take_messages(&mut server), ["c a"]);
}

#[test]
fn transaction_changes_subscriptions_only_with_exec() {
    let mut server = Server::new();
    assert_eq!(server.send("MULTI;SUBSCRIBE a;DISCARD;PING"), "+OK +QUEUED +OK +PONG");
    assert_contains(&server.send("MULTI;SUBSCRIBE a;SET k 1;EXEC;EXISTS k"), "publish :0");
    let replies = server.send("MULTI;ECHO x;SUBSCRIBE a;EXEC;PING");
    assert_contains(&replies, "*2 $1 x *3 $9 subscribe $1 a :1 *2 $4 pong");
}

#[test]
fn reset_restores_initial_state() {
    let mut server = Server::new();
    server
        .send("HELLO 3 SETNAME a;SELECT 2;SET k 1;AUTH 'r x';PSUBSCRIBE *;CLIENT REPLY OFF;MULTI");
    assert_eq!(server.send("RESET;PING;GET k;CLIENT GETNAME"), "+RESET +PONG $-1 $-1");
    server.session = crate::Session::new(2, None);
    assert_contains(&server.send("AUTH rw;RESET;GET k"), "+OK +RESET -NOAUTH");
}

#[test]
fn client_reply_suppresses_replies_but_not_confirmations() {
    let mut server = Server::new();
    assert_eq!(server.send("CLIENT REPLY SKIP;INCR a;INCR a"), ":2");
    assert_eq!(server.send("CLIENT REPLY OFF;INCR a;NOPE;CLIENT REPLY ON;INCR a"), "+OK :4");
    assert_eq!(server.send("CLIENT REPLY OFF;SUBSCRIBE a;PING"), "*3 $9 subscribe $1 a :1");
}

#[test]
fn event_flags_print_in_order_of_redis() {
    for (text, printed) in [("", ""), ("KA", "AK"), ("Exg", "gxE"), ("mnEA", "AnEm")] {
        assert_eq!(text.parse::<EventFlags>().unwrap().to_string(), printed);
    }
    assert!("Eq".parse::<EventFlags>().is_err());
}

#[test]
fn put_over_expired_key_reports_expiry_once() {
    let mut server = server_with_events("Exnm");
    server.send("SET a 1 PX 10;SET a 2 PX 10");
    server.store.now_ms += 10;
    server.send("GET a;SET a 3;DEL a;SET a 4");
    assert_eq!(take_messages(&mut server), ["new a", "keymiss a", "expired a", "new a", "new a"]);
}
