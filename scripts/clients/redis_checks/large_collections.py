"""The commands of the differential test for collections that have one record per element.

The order of a large hash differs between the servers, so only `contents` reads a whole one.
"""

from random import Random
from typing import Any

from . import commands
from .wire import Connection

Command = list[Any]

ELEMENTS = 300
# Some members are longer than a page of the tree, and many share a long prefix.
MEMBERS = [f"{'x' * 1200 if number % 50 == 0 else 'y' * 90 * (number % 2)}m{number}" for number in range(2 * ELEMENTS)]
SCORES = [*range(-20, 20), 0.5, 1e17, "inf", "-inf"]
VALUES = {
    "KEY": ["h1", "l1", "t1", "z1"],
    "HASH": ["h1", "h2"],
    "LIST": ["l1", "l2"],
    "SET": ["t1", "t2"],
    "ZSET": ["z1", "z2"],
    "OPERAND": ["z1", "z2", "t1", "x1"],
    "MEMBER": MEMBERS,
    "ITEM": MEMBERS[:12],
    "SCORE": SCORES,
    "BOUND": [f"{mark}{score}" for mark in ("", "(") for score in SCORES],
    "LEX": ["-", "+", *(f"{mark}{member[:-1]}" for mark in "[(" for member in MEMBERS[10:40])],
    "INDEX": range(-ELEMENTS - 20, ELEMENTS + 20),
    "FEW": range(1, 40),
    "SIGNED": range(-20, 20),
    "LAST": range(-40, 0),
}

TEMPLATES = """
hset HASH MEMBER MEMBER MEMBER FEW; hsetnx HASH MEMBER 1; hdel HASH MEMBER MEMBER; hget HASH MEMBER; hlen HASH
hmget HASH MEMBER MEMBER; hincrby HASH MEMBER FEW; hincrbyfloat HASH MEMBER 0.5; hstrlen HASH MEMBER
hexists HASH MEMBER
sadd SET MEMBER MEMBER; srem SET MEMBER MEMBER; smismember SET MEMBER MEMBER; scard SET; smove SET SET MEMBER
sinter SET SET; sdiff SET SET; sunionstore t3 SET SET; sinterstore t3 SET t3; sintercard 2 SET SET limit 0|FEW
lpush LIST ITEM ITEM; rpush LIST ITEM; lpop LIST FEW|; rpop LIST FEW|; lindex LIST INDEX; lset LIST INDEX ITEM
lrange LIST INDEX INDEX; ltrim LIST FEW LAST; lrem LIST SIGNED ITEM; linsert LIST before|after ITEM ITEM; llen LIST
lmove LIST LIST left|right left|right; lpos LIST ITEM rank SIGNED count FEW maxlen 0|FEW; lmpop 1 LIST right count FEW
zadd ZSET gt|lt|xx|nx| ch SCORE MEMBER SCORE MEMBER; zincrby ZSET SIGNED MEMBER; zrem ZSET MEMBER MEMBER; zcard ZSET
zscore ZSET MEMBER; zrank ZSET MEMBER withscore; zrevrank ZSET MEMBER; zcount ZSET BOUND BOUND; zpopmin ZSET FEW
zrange ZSET INDEX INDEX rev| withscores; zrange ZSET BOUND BOUND byscore rev| limit FEW SIGNED; zpopmax ZSET FEW|
zremrangebyrank ZSET INDEX LAST; zremrangebyscore ZSET BOUND BOUND; zrangestore z3 ZSET INDEX INDEX
zlexcount x1 LEX LEX; zrange x1 LEX LEX bylex rev| limit SIGNED FEW; zremrangebylex x1 LEX LEX
zunionstore z3 2 OPERAND OPERAND weights SIGNED 2; zinter 3 OPERAND OPERAND OPERAND aggregate min|max withscores
zdiff 2 OPERAND OPERAND; zintercard 2 OPERAND OPERAND; zdiffstore z3 2 z3 OPERAND
copy h1 h2 replace; copy l1 l2 replace; rename t1 t2; rename z1 z2; del KEY; expire KEY SECONDS; ttl KEY; type KEY
sort LIST alpha limit FEW FEW store l3|l2
"""
KEYS = ["h1", "h2", "l1", "l2", "l3", "t1", "t2", "t3", "x1", "z1", "z2", "z3"]


def expand(template: list[str], random: Random) -> Command:
    return list(commands.expand(template, random, VALUES))


def fill(random: Random) -> list[Command]:
    """Returns commands that make one collection of each type large."""
    members = random.sample(MEMBERS, ELEMENTS)
    return [
        ["hset", "h1", *(item for member in members for item in (member, random.randrange(9)))],
        ["rpush", "l1", *random.choices(MEMBERS[:12], k=ELEMENTS)],
        ["sadd", "t1", *members],
        ["zadd", "z1", *(item for member in members for item in (random.choice(SCORES), member))],
        ["zadd", "x1", *(item for member in members for item in (0, member))],
    ]


def scan(connection: Connection, command: str, key: str) -> list[tuple[bytes, ...]]:
    """Returns the distinct elements of a whole scan, in order."""
    width = 1 if command == "sscan" else 2
    elements: set[tuple[bytes, ...]] = set()
    cursor = b"0"
    while True:
        _, [(_, cursor), (_, replies)] = connection.call(command, key, cursor, "count", 25)
        items = [item for _, item in replies]
        elements.update(tuple(items[start : start + width]) for start in range(0, len(items), width))
        if cursor == b"0":
            return sorted(elements)


def contents(connection: Connection) -> dict[str, Any]:
    """Reads every collection."""
    found: dict[str, Any] = {}
    for key in KEYS:
        if key.startswith("l"):
            found[key] = connection.call("lrange", key, 0, -1)
        elif key.startswith("h"):
            found[key] = scan(connection, "hscan", key), sorted(connection.call("hvals", key)[1])
        elif key.startswith("t"):
            found[key] = scan(connection, "sscan", key)
        else:
            scores = [(member, float(score)) for member, score in scan(connection, "zscan", key)]
            found[key] = scores, connection.call("zrange", key, 0, -1, "withscores")
    return found
