"""Strings, hashes, lists, sets and sorted sets that Redis clients have stored in a replica group."""

from pathlib import Path

from qa.compatibility.fixtures import Fixture
from qa.compatibility.protocols import redis
from qa.compatibility.reads import Read, until_served
from qa.compatibility.workloads import replica
from qa.compatibility.workloads.common import BINARY, PORT, Recorded, backup, names, save_backup
from qa.servers import running

REDIS = PORT + 50
LISTENER = f'[redis]\nlisten = ["127.0.0.1:{REDIS}"]\n'
DATABASES = (0, 3)
BINARY_TEXT = BINARY.decode(redis.ENCODING)
LARGE_COLLECTION = 600

Command = list[str | int]


def writes() -> list[Command]:
    large_hash: Command = ["HSET", "large-hash"]
    large_sorted_set: Command = ["ZADD", "large-sorted-set"]
    for number in range(LARGE_COLLECTION):
        large_hash += [f"field-{number}", number]
        large_sorted_set += [number % 7, f"member-{number}"]
    return [
        ["SET", "string", BINARY_TEXT],
        ["INCRBY", "counter", 41],
        ["HSET", "hash", "name", "Ada", "", "", BINARY_TEXT, BINARY_TEXT, "removed", 1],
        ["HDEL", "hash", "removed"],
        ["RPUSH", "list", "a", "", "a", BINARY_TEXT],
        ["LPUSH", "list", "first"],
        ["SADD", "set", 1, "two", BINARY_TEXT],
        ["ZADD", "sorted-set", "-inf", "lowest", "0.1", "b", "0.1", "a", "1e100", BINARY_TEXT],
        ["EVAL", "return redis.call('RPUSH', KEYS[1], 'from a script')", 1, "list"],
        large_hash,
        large_sorted_set,
    ]


def queries() -> list[Command]:
    """No query depends on the order of a hash or a set, which Redis does not define."""
    types: list[Command] = [["TYPE", key] for key in ("string", "hash", "list", "set", "sorted-set")]
    return [
        *types,
        ["DBSIZE"],
        ["MGET", "string", "counter"],
        ["HLEN", "hash"],
        ["HMGET", "hash", "name", "", BINARY_TEXT, "removed"],
        ["LRANGE", "list", 0, -1],
        ["SCARD", "set"],
        ["SMISMEMBER", "set", 1, "two", BINARY_TEXT, "absent"],
        ["ZRANGE", "sorted-set", 0, -1, "WITHSCORES"],
        ["HLEN", "large-hash"],
        ["HMGET", "large-hash", "field-0", f"field-{LARGE_COLLECTION - 1}"],
        ["ZRANGE", "large-sorted-set", 0, -1, "WITHSCORES"],
    ]


def group(directory: Path) -> Recorded:
    nodes = replica.primary_and_replica()
    nodes[0].settings += LISTENER
    with running(nodes, directory):
        until_served(lambda: redis.call(REDIS, 0, "DEL", "string"))
        for database in DATABASES:
            for command in writes():
                redis.call(REDIS, database, *command)
        save_backup(directory)
    reads = [Read(REDIS, "REDIS", str(database), command) for database in DATABASES for command in queries()]
    fixture = Fixture(nodes, reads, write=Read(REDIS, "REDIS", "0", ["HSET", "large-hash", "new", "value"]))
    yield "redis", (fixture, names(nodes))
    yield "redis-backup", backup(fixture, LISTENER)
