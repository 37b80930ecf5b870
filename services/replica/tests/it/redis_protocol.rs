//! The bytes of the Redis protocol: both versions, authentication and invalid input.

use chassis::testing::token_entry;

use crate::redis_client::RedisNode;

/// Commands whose replies differ between RESP2 and RESP3.
const TYPED_READS: &str =
    "GET missing\r\nHGETALL hash\r\nSMEMBERS set\r\nZRANGE board 0 -1 WITHSCORES\r\nQUIT\r\n";

/// Sends `request` on a new connection, and returns everything until the node closes it.
async fn exchange(node: &RedisNode, request: &[u8]) -> String {
    let mut client = node.connect().await;
    client.send_bytes(request).await;
    String::from_utf8_lossy(&client.receive_to_end().await).into_owned()
}

#[tokio::test]
async fn hello_selects_encoding_of_replies() {
    let node = RedisNode::start().await;
    let setup = [("HSET hash f v", ":1"), ("SADD set m", ":1"), ("ZADD board 1.5 m", ":1")];
    node.connect().await.expect(&setup).await;

    let resp2 = exchange(&node, TYPED_READS.as_bytes()).await.replace("\r\n", " ");
    assert_eq!(resp2, "$-1 *2 $1 f $1 v *1 $1 m *2 $1 m $3 1.5 +OK ");

    let request = format!("HELLO 3\r\n{TYPED_READS}");
    let resp3 = exchange(&node, request.as_bytes()).await.replace("\r\n", " ");
    let (hello, replies) = resp3.split_once("modules *0 ").unwrap();
    assert!(hello.starts_with("%7 ") && hello.contains("proto :3 "), "{hello}");
    assert_eq!(replies, "_ %1 $1 f $1 v ~1 $1 m *1 *2 $1 m ,1.5 +OK ");

    node.connect().await.expect(&[("HELLO 4", "-NOPROTO")]).await;
    node.stop().await;
}

#[tokio::test]
async fn binary_request_may_arrive_byte_by_byte() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    let request =
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4\r\n\x00\xff\r\n\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\nQUIT\n";
    for byte in request {
        client.send_bytes(&[*byte]).await;
        tokio::task::yield_now().await;
    }
    assert_eq!(client.receive_to_end().await, b"+OK\r\n$4\r\n\x00\xff\r\n\r\n+OK\r\n");
    node.stop().await;
}

#[tokio::test]
async fn invalid_command_gets_error_and_connection_stays_usable() {
    let node = RedisNode::start().await;
    let long_key = format!("SET {} 1", "k".repeat(redis::MAX_KEY_BYTES + 1));
    let mut client = node.connect().await;
    client
        .expect(&[
            (r#""NO\r\nSUCH""#, r"-ERR unknown command 'NO\r\nSUCH'"),
            ("GET", "-ERR wrong number of arguments for 'get' command"),
            ("SET a 1 EX soon", "-ERR value is not an integer or out of range"),
            ("SET a 1 EX", "-ERR syntax error"),
            (&long_key, "-ERR a key must have 1 to 1024 bytes"),
            ("SETRANGE a 9999999999 x", "-ERR the value would exceed"),
            ("CLUSTER INFO", "-ERR This instance has cluster support disabled"),
            ("DBSIZE", ":0"),
        ])
        .await;
    node.stop().await;
}

#[tokio::test]
async fn protocol_error_closes_connection_after_earlier_replies() {
    let node = RedisNode::start().await;
    for (invalid, error) in [
        ("*1\r\n:1\r\n", "Protocol error: expected '$', got ':'"),
        ("*x\r\n", "Protocol error: invalid multibulk length"),
        ("*1\r\n$1\r\ntoo long\r\n", "Protocol error: invalid bulk length"),
        ("*1\r\n$999999999\r\n", "Protocol error: the request exceeds 16777216 bytes"),
        ("GET \"open\r\n", "Protocol error: unbalanced quotes in request"),
        ("POST / HTTP/1.1\r\n\r\n", "this port serves the Redis protocol, not HTTP"),
    ] {
        let request = format!("SET before 1\r\n{invalid}SET after 1\r\n");
        let replies = exchange(&node, request.as_bytes()).await;
        assert_eq!(replies, format!("+OK\r\n-ERR {error}\r\n"));
    }
    node.connect().await.expect(&[("EXISTS after", ":0")]).await;
    node.stop().await;
}

#[tokio::test]
async fn token_decides_roles_and_key_prefixes() {
    let tokens_file = tempfile::NamedTempFile::new().unwrap();
    let tokens = [
        token_entry("shop", "roles = ['read', 'write']\nprefixes = ['shop/']"),
        token_entry("reader", "roles = ['read']"),
    ];
    std::fs::write(&tokens_file, tokens.concat()).unwrap();
    let path = tokens_file.path().to_str().unwrap().to_owned();
    let node = RedisNode::start_with(|config| config.auth.tokens_file = path).await;

    let mut client = node.connect().await;
    client
        .expect(&[
            ("GET shop/cart", "-NOAUTH"),
            ("SENTINEL masters", "-NOAUTH"),
            ("AUTH unknown", "-WRONGPASS"),
            ("AUTH any-user shop", "+OK"),
            ("SET shop/cart 1", "+OK"),
            ("MSET shop/cart 2 other 2", "-NOPERM the token has no prefix for the key 'other'"),
            (r#"EVAL "return redis.call('GET', 'other')" 0"#, "-NOPERM"),
        ])
        .await;

    let mut reader = node.connect().await;
    assert!(reader.call("HELLO 2 AUTH default reader").await.unwrap().contains("proto :2"));
    reader
        .expect(&[
            ("GET shop/cart", "$1 1"),
            ("DEL shop/cart", "-NOPERM the token lacks the role `write` for 'del'"),
        ])
        .await;
    node.stop().await;
}
