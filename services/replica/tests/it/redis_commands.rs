//! Each family of Redis commands over a socket, and the same data through HTTP.
//!
//! A reply is written in RESP2, with spaces for line ends. `scripts/test-redis` compares many more
//! cases with Redis itself.

use crate::redis_client::RedisNode;
use crate::support::{http, send};

/// Runs commands on a new node, and compares their replies.
async fn check(exchanges: &[(&str, &str)]) {
    let node = RedisNode::start().await;
    node.connect().await.expect(exchanges).await;
    node.stop().await;
}

#[tokio::test]
async fn string_commands_reply_like_redis() {
    check(&[
        ("GET color", "$-1"),
        ("SET color red", "+OK"),
        ("SET color blue NX", "$-1"),
        ("set color green xx get", "$3 red"),
        ("SET color blue NX XX", "-ERR syntax error"),
        ("APPEND color ish", ":8"),
        ("GETRANGE color 0 -4", "$5 green"),
        ("SETRANGE color 5 ery", ":8"),
        ("STRLEN color", ":8"),
        ("GETSET color red", "$8 greenery"),
        ("GETDEL color", "$3 red"),
        ("MSET a 1 b 2", "+OK"),
        ("MSET a 1 b", "-ERR wrong number of arguments for 'mset' command"),
        ("MSETNX b 3 c 4", ":0"),
        ("SETNX c 5", ":1"),
        ("MGET a b color", "*3 $1 1 $1 2 $-1"),
        ("INCR a", ":2"),
        ("DECRBY a 12", ":-10"),
        ("INCRBY a 9223372036854775807", ":9223372036854775797"),
        ("INCRBY a 11", "-ERR increment or decrement would overflow"),
        ("INCRBYFLOAT sum 0.1", "$3 0.1"),
        ("INCRBYFLOAT sum 0.2", "$3 0.3"),
        ("DECR sum", "-ERR value is not an integer or out of range"),
    ])
    .await;
}

#[tokio::test]
async fn key_and_expiry_commands_reply_like_redis() {
    check(&[
        ("MSET a 1 b 2", "+OK"),
        ("EXISTS a a missing", ":2"),
        ("TYPE a", "+string"),
        ("RENAMENX a b", ":0"),
        ("RENAME a c", "+OK"),
        ("RENAME a c", "-ERR no such key"),
        ("TTL a", ":-2"),
        ("TTL b", ":-1"),
        ("EXPIRE b 1000 XX", ":0"),
        ("EXPIREAT b 9000000000", ":1"),
        ("EXPIRE b 1000 GT", ":0"),
        ("EXPIRE b 1000 GT LT", "-ERR GT and LT options at the same time are not compatible"),
        ("SET b 3 KEEPTTL", "+OK"),
        ("EXPIRETIME b", ":9000000000"),
        ("PERSIST b", ":1"),
        ("SETEX b 0 4", "-ERR invalid expire time in 'setex' command"),
        ("GETEX b PXAT 1", "$1 3"),
        ("KEYS *", "*1 $1 c"),
        ("SCAN 0 MATCH [a-c] TYPE string", "*2 $1 0 *1 $1 c"),
        ("SELECT 1", "+OK"),
        ("DBSIZE", ":0"),
        ("SET other 1", "+OK"),
        ("FLUSHDB", "+OK"),
        ("DEL other", ":0"),
        ("SELECT 0", "+OK"),
        ("DBSIZE", ":1"),
        ("FLUSHALL ASYNC", "+OK"),
        ("DBSIZE", ":0"),
    ])
    .await;
}

#[tokio::test]
async fn hash_commands_reply_like_redis() {
    check(&[
        ("HSET user name ann visits 1", ":2"),
        ("HSET user name bob", ":0"),
        ("HSETNX user name eve", ":0"),
        ("HGET user name", "$3 bob"),
        ("HINCRBY user visits 2", ":3"),
        ("HINCRBY user name 2", "-ERR hash value is not an integer"),
        ("HINCRBYFLOAT user visits 0.5", "$3 3.5"),
        ("HMGET user visits age", "*2 $3 3.5 $-1"),
        ("HGETALL user", "*4 $4 name $3 bob $6 visits $3 3.5"),
        ("HSCAN user 0 MATCH n* NOVALUES", "*2 $1 0 *1 $4 name"),
        ("GET user", "-WRONGTYPE"),
        ("HDEL user name visits age", ":2"),
        ("EXISTS user", ":0"),
    ])
    .await;
}

#[tokio::test]
async fn list_commands_reply_like_redis() {
    check(&[
        ("LPUSHX jobs a", ":0"),
        ("RPUSH jobs b c b", ":3"),
        ("LPUSH jobs a", ":4"),
        ("LINSERT jobs AFTER c d", ":5"),
        ("LREM jobs -1 b", ":1"),
        ("LRANGE jobs 0 -1", "*4 $1 a $1 b $1 c $1 d"),
        ("LSET jobs -1 e", "+OK"),
        ("LSET jobs 9 e", "-ERR index out of range"),
        ("LMOVE jobs running RIGHT LEFT", "$1 e"),
        ("LINDEX running 0", "$1 e"),
        ("LTRIM jobs 1 -1", "+OK"),
        ("RPOP jobs 5", "*2 $1 c $1 b"),
        ("LPOP jobs", "$-1"),
        ("LLEN running", ":1"),
    ])
    .await;
}

#[tokio::test]
async fn set_commands_reply_like_redis() {
    check(&[
        ("SADD left a b c a", ":3"),
        ("SADD right c d", ":2"),
        ("SMISMEMBER left a d", "*2 :1 :0"),
        ("SINTER left right", "*1 $1 c"),
        ("SDIFF left right", "*2 $1 a $1 b"),
        ("SUNIONSTORE both left right", ":4"),
        ("SMOVE left right a", ":1"),
        ("SREM left b x", ":1"),
        ("SRANDMEMBER left -2", "*2 $1 c $1 c"),
        ("SPOP left", "$1 c"),
        ("SCARD left", ":0"),
        ("SSCAN right 0", "*2 $1 0 *3 $1 a $1 c $1 d"),
    ])
    .await;
}

#[tokio::test]
async fn sorted_set_commands_reply_like_redis() {
    check(&[
        ("ZADD board 1 a 2 b 3 c", ":3"),
        ("ZADD board GT CH 0 a 4 c", ":1"),
        ("ZADD board NX XX 1 a", "-ERR XX and NX options at the same time are not compatible"),
        ("ZINCRBY board 0.5 b", "$3 2.5"),
        ("ZMSCORE board a x", "*2 $1 1 $-1"),
        ("ZREVRANK board a WITHSCORE", "*2 :2 $1 1"),
        ("ZCOUNT board (1 +inf", ":2"),
        ("ZRANGE board 0 0 WITHSCORES", "*2 $1 a $1 1"),
        ("ZRANGE board (4 -inf BYSCORE REV LIMIT 1 5", "*1 $1 a"),
        ("ZRANGEBYLEX board (a +", "*2 $1 b $1 c"),
        ("ZRANGEBYSCORE board low high", "-ERR min or max is not a float"),
        ("ZPOPMAX board", "*2 $1 c $1 4"),
        ("ZREMRANGEBYSCORE board 2 3", ":1"),
        ("ZREM board a", ":1"),
        ("ZCARD board", ":0"),
    ])
    .await;
}

#[tokio::test]
async fn connection_and_server_commands_reply_like_redis() {
    check(&[
        ("PING", "+PONG"),
        (r#"ECHO "two words""#, "$9 two words"),
        ("CLIENT SETNAME worker", "+OK"),
        ("CLIENT GETNAME", "$6 worker"),
        ("SELECT 16", "-ERR DB index is out of range"),
        ("CONFIG GET maxmemory-*", "*2 $16 maxmemory-policy $10 noeviction"),
        ("COMMAND INFO set absent", "*2 *6 $3 set :-3 *1 +write :0 :0 :0 $-1"),
        ("INFO cluster", "$30 # Cluster cluster_enabled:0"),
        ("WAIT 1 0", ":0"),
        ("QUIT", "+OK"),
    ])
    .await;
}

#[tokio::test]
async fn http_and_redis_share_keys() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    let url = |key: &str| format!("{}/v1/kv/{key}", node.running.url);

    assert_eq!(send(http().put(url("visits")).body("41")).await.status, 200);
    client.expect(&[("INCR visits", ":42"), ("RPUSH jobs a", ":1")]).await;
    assert_eq!(send(http().get(url("visits"))).await.text(), "42");
    let list = send(http().get(url("jobs"))).await;
    assert_eq!(list.header("content-type"), "application/vnd.quartet.redis-list");
    assert_eq!(list.text(), "*1\r\n$1\r\na\r\n");

    assert!(send(http().delete(url("jobs"))).await.status.is_success());
    client.expect(&[("LLEN jobs", ":0"), ("SELECT 1", "+OK"), ("SET visits 7", "+OK")]).await;
    assert_eq!(send(http().get(url("%FFdb1/visits"))).await.text(), "7");
    assert_eq!(send(http().get(url("visits"))).await.text(), "42");
    node.stop().await;
}
