//! Payloads of old releases of Redis, and bad ones. `scripts/test-redis` exchanges current ones with Redis.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::reply::{Protocol, Reply};
use crate::test_server::{Server, assert_contains};

/// Restores a payload with this body at the key `copy`.
fn restore(server: &mut Server, body: &[u8]) -> String {
    let arguments =
        [Bytes::from("restore"), "copy".into(), "0".into(), seal(body.to_vec()), "replace".into()];
    let mut request = Vec::new();
    Reply::Array(Reply::bulks(arguments)).encode(Protocol::Resp2, &mut request);
    server.feed(&request)
}

/// Returns the body of the payload of a key.
fn dump(server: &mut Server, key: &str) -> Vec<u8> {
    server.input.extend(format!("dump {key}\r\n").as_bytes());
    let batch =
        server.session.next_batch(&mut server.input, &mut crate::test_server::Tokens).unwrap();
    let reply = batch.run(0, &mut server.store, &server.shared).replies;
    let start = reply.iter().position(|byte| *byte == b'\n').unwrap() + 1;
    verified_body(&Bytes::copy_from_slice(&reply[start..reply.len() - 2])).unwrap().to_vec()
}

fn server_with_each_type() -> Server {
    let mut server = Server::new();
    server.send(
        "set string text; rpush list a 1 a; sadd set a 1; hset hash a 1; zadd zset inf a 1.5 b",
    );
    server
        .send("xadd stream 1-5 a 1; xadd stream 2-0 b 2 c 3; xadd stream 3-0 a 4; xdel stream 3-0");
    server.send("xgroup create stream g 0; xreadgroup group g c count 1 streams stream >");
    server
}

const KEYS: [&str; 6] = ["string", "list", "set", "hash", "zset", "stream"];

#[test]
fn restored_value_has_same_payload() {
    let mut server = server_with_each_type();
    for key in KEYS {
        let body = dump(&mut server, key);
        assert_eq!(restore(&mut server, &body), "+OK", "{key}");
        assert_eq!(dump(&mut server, "copy"), body, "{key}");
    }
    assert_eq!(server.send("xinfo stream copy full"), server.send("xinfo stream stream full"));
}

#[test]
fn ziplist_and_textual_scores_of_old_releases_are_restored() {
    let mut server = Server::new();
    let items = b"\x00\x01a\x03\xf3\x02\xfe\xff\x03\xf0\x00\x00\x80\xff";
    let ziplist = [&[10 + items.len() as u8][..], &[0; 10], items].concat();
    assert_eq!(restore(&mut server, &[&[LIST_OF_ZIPLISTS, 1][..], &ziplist].concat()), "+OK");
    assert_eq!(server.send("lrange copy 0 -1"), "*4 $1 a $1 2 $2 -1 $8 -8388608");
    assert_eq!(restore(&mut server, &[&[HASH_ZIPLIST][..], &ziplist].concat()), "+OK");
    assert_eq!(server.send("hget copy -1"), "$8 -8388608");
    assert_eq!(restore(&mut server, b"\x03\x02\x01a\x031.5\x01b\xff"), "+OK");
    assert_eq!(server.send("zrange copy 0 -1 withscores"), "*4 $1 b $4 -inf $1 a $3 1.5");
}

#[test]
fn stream_of_redis_7_with_shared_names_and_deleted_entry_is_restored() {
    let hex = "150110000000000000000100000000000000054054540000001f000301010102018161028162020001020100\
        0100010101817802050102010101dffb02f178ec03817902050103010101dffc020301817a0205010001c12b\
        02dffb020101816302f2701101040601ff03412c000105020104010167010581ffffffffffffffff01000000\
        00000000010000000000000005108b62c9a201000001010163108b62c9a2010000108b62c9a2010000010000\
        00000000000100000000000000050b006348ac580839cfaa";
    let byte_at = |index| u8::from_str_radix(&hex[index..index + 2], 16).unwrap();
    let payload: Bytes = (0..hex.len()).step_by(2).map(byte_at).collect();
    let mut server = Server::new();
    assert_eq!(restore(&mut server, &verified_body(&payload).unwrap()), "+OK");
    assert_eq!(
        server.send("xrange copy - +"),
        "*3 *2 $3 1-5 *4 $1 a $1 1 $1 b $1 x *2 $3 2-0 *4 $1 a $5 -5000 $1 b $1 y \
         *2 $5 300-0 *2 $1 c $5 70000"
    );
    assert_eq!(server.send("xpending copy g"), "*4 :1 $3 1-5 $3 1-5 *1 *2 $1 c $1 1");
    assert_contains(&server.send("xinfo stream copy"), "max-deleted-entry-id $3 2-1");
}

#[test]
fn invalid_value_is_rejected_and_keeps_old_one() {
    let mut server = Server::new();
    server.send("set copy kept");
    for (body, error) in [
        (&b"\x01\x00"[..], "Bad data format"),
        (b"\x02\x02\x01a\x01a", "Bad data format"),
        (b"\x03\x01\x01a\xfd", "Bad data format"),
        (b"\x00\x01ab", "Bad data format"),
        (b"\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01a", "Bad data format"),
        (b"\x00\xc3\x02\x80\xff\xff\xff\xff\x00a", "would exceed"),
        (b"\x07", "RDB type 7"),
    ] {
        assert_contains(&restore(&mut server, body), error);
    }
    assert_contains(&server.send("restore copy 0 0123456789ab replace"), "checksum are wrong");
    assert_eq!(server.send("get copy"), "$4 kept");
}

proptest! {
    #[test]
    fn changed_payload_is_rejected_or_yields_readable_value(
        key in prop::sample::select(&KEYS[..]),
        changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..4),
    ) {
        let mut server = server_with_each_type();
        let mut body = dump(&mut server, key);
        for (index, byte) in changes {
            *index.get_mut(&mut body) = byte;
        }
        if restore(&mut server, &body) == "+OK" {
            server.send("xinfo stream copy full; xinfo consumers copy g; xpending copy g - + 9");
            server.send("xreadgroup group g c streams copy >; xautoclaim copy g d 0 0");
            let again = dump(&mut server, "copy");
            prop_assert_eq!(restore(&mut server, &again), "+OK");
        } else {
            prop_assert_eq!(server.send("exists copy"), ":0");
        }
    }
}
