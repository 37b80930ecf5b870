"""Element records: large collections of each type, and streams with consumer groups."""

from dataclasses import replace
from pathlib import Path

from qa.compatibility.fixtures import Fixture
from qa.compatibility.protocols import redis
from qa.compatibility.reads import Read, until_served
from qa.compatibility.workloads import replica
from qa.compatibility.workloads.archives import archive, archiving
from qa.compatibility.workloads.common import Recorded, backup, names, save_backup
from qa.compatibility.workloads.redis import BINARY_TEXT, LISTENER, REDIS, Command
from qa.servers import running

DATABASE = 3
# Enough for trees with several pages.
ELEMENTS = 600
# A field of this length is stored under its hash.
LONG = "long " * 30


def collection_writes() -> list[Command]:
    writes: list[Command] = []
    for first in range(0, ELEMENTS, 100):
        numbers = range(first, first + 100)
        writes.append(["HSET", "hash", *(part for number in numbers for part in (f"field-{number}", number))])
        writes.append(["SADD", "set", *numbers])
        writes.append(["RPUSH", "list", *numbers])
        writes.append(["ZADD", "zset", *(part for number in numbers for part in (number % 7, f"member-{number}"))])
    # Each insertion splits a run of the list. A script is one log entry, which keeps the fixture small.
    insert = "for n = ARGV[1], ARGV[1] + 18, 2 do redis.call('LINSERT', 'list', 'BEFORE', n, 'inserted') end"
    writes += [["EVAL", insert, 0, first] for first in range(300, ELEMENTS, 20)]
    return [
        *writes,
        ["HSET", "hash", LONG, BINARY_TEXT, "", ""],
        ["SADD", "set", LONG, BINARY_TEXT],
        ["LPUSH", "list", "first"],
        ["ZADD", "zset", "-inf", LONG, "0.1", BINARY_TEXT],
        ["COPY", "set", "deleted"],
        ["RENAME", "hash", "renamed"],
    ]


def stream_writes() -> list[Command]:
    append = "for n = ARGV[1], ARGV[1] + 49 do redis.call('XADD', 'stream', n .. '-1', 'number', n) end"
    entries: list[Command] = [["EVAL", append, 0, first] for first in range(0, ELEMENTS, 50)]
    return [
        *entries,
        ["XADD", "short", "1-1", "field", BINARY_TEXT],
        ["XGROUP", "CREATE", "stream", "workers", "300-0"],
        ["XREADGROUP", "GROUP", "workers", "alice", "COUNT", 250, "STREAMS", "stream", ">"],
        ["XACK", "stream", "workers", "301-1"],
        ["XCLAIM", "stream", "workers", "bob", 0, "302-1"],
        ["XDEL", "stream", "400-1"],
    ]


def removals() -> list[Command]:
    """They come last, so that the nodes are killed while records still wait for the sweep."""
    return [["LTRIM", "list", 200, -1], ["XTRIM", "stream", "MINID", 250], ["DEL", "deleted"]]


def queries() -> list[Command]:
    return [
        ["DBSIZE"],
        ["HLEN", "renamed"],
        ["HMGET", "renamed", "field-0", f"field-{ELEMENTS - 1}", LONG, "", "absent"],
        ["SCARD", "set"],
        ["SMISMEMBER", "set", 0, ELEMENTS - 1, LONG, BINARY_TEXT, "absent"],
        ["LRANGE", "list", 0, -1],
        ["ZRANGE", "zset", 0, -1, "WITHSCORES"],
        ["ZRANK", "zset", "member-300"],
        ["XRANGE", "short", "-", "+"],
        ["XLEN", "stream"],
        ["XRANGE", "stream", "-", "+"],
        ["XPENDING", "stream", "workers"],
        ["XINFO", "GROUPS", "stream"],
    ]


def group(directory: Path) -> Recorded:
    nodes = replica.primary_and_replica()
    nodes[0].settings += LISTENER
    recording = [replace(nodes[0], settings=nodes[0].settings + "script_timeout_ms = 1000\n"), nodes[1]]
    with running(recording, directory):
        until_served(lambda: redis.call(REDIS, DATABASE, "DEL", "deleted"))
        for command in collection_writes():
            redis.call(REDIS, DATABASE, *command)
        with archiving(nodes, directory):
            for command in stream_writes():
                redis.call(REDIS, DATABASE, *command)
        for command in removals():
            redis.call(REDIS, DATABASE, *command)
        save_backup(directory)
    reads = [Read(REDIS, "REDIS", str(DATABASE), command) for command in queries()]
    fixture = Fixture(nodes, reads, write=Read(REDIS, "REDIS", str(DATABASE), ["ZADD", "zset", 3, "new"]))
    yield "redis-elements", (fixture, names(nodes))
    yield "redis-elements-backup", backup(fixture, LISTENER)
    # The archive ends before the removals.
    yield "redis-elements-archive", archive(fixture, LISTENER)
