"""The values that the differential test moves between the servers with DUMP and RESTORE."""

from typing import Any

# The commands that read each key, without the key.
READS: dict[str, list[list[Any]]] = {
    "string": [["get"]],
    "counter": [["get"]],
    "list": [["lrange", 0, -1]],
    "integers": [["smembers"]],
    "set": [["smembers"]],
    "hash": [["hlen"], ["hmget", 0, 1, 2, 500]],
    "zset": [["zrange", 0, -1, "withscores"]],
    "stream": [["xrange", "-", "+"], ["xpending", "workers"]],
}


def commands(texts: list[str]) -> list[list[Any]]:
    """Returns commands that create each key from `texts`, all but the last three of which are integers.

    A few short elements get the compact encodings of Redis, and many elements the plain ones.
    """
    integers = texts[:-3]
    members = texts[:-2] if len(integers) < 100 else texts
    return [
        ["flushall"],
        ["mset", "string", texts[-1], "counter", integers[-1]],
        ["rpush", "list", *texts],
        ["sadd", "integers", *integers[:100]],
        ["sadd", "set", *members],
        ["hset", "hash", *(item for pair in enumerate(members) for item in pair)],
        ["zadd", "zset", "-inf", "lowest", *(item for rank, text in enumerate(members) for item in (rank / 3, text))],
        *(["xadd", "stream", f"{1 + rank // 2}-{rank}", rank % 3 == 0, text] for rank, text in enumerate(texts)),
        ["xgroup", "create", "stream", "workers", 0],
        ["xreadgroup", "group", "workers", "first", "count", 2, "streams", "stream", ">"],
        ["xreadgroup", "group", "workers", "second", "count", 1, "streams", "stream", ">"],
        ["xdel", "stream", "1-1"],
    ]
