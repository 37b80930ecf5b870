"""The Redis protocol. An error reply raises `RedisError`."""

from collections.abc import Callable
from functools import partial
from typing import Any

from qa.compatibility.protocols.redis import encode, read_reply
from qa.launcher import Process

from .. import payloads
from ..driver import Client, expect, next_turn
from ..plan import Load
from .rest import SHARED_KEYS, primary

Command = tuple[str | int, ...]
CommandMix = Callable[[Client], list[Command]]

SUBSCRIBERS = 4
RATE_LIMIT_SCRIPT = """
local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
return {count, redis.call('PTTL', KEYS[1])}
"""


class Redis:
    def __init__(self, client: Client, node: Process | None = None) -> None:
        self.socket = client.connect((node or primary(client)).port("redis.listen"))
        self.input = client.resources.enter_context(self.socket.makefile("rb"))
        if client.cluster.token:
            self.socket.sendall(encode("AUTH", client.cluster.token))
            self.read()

    def read(self) -> Any:
        return read_reply(self.input)

    async def pipeline(self, commands: list[Command]) -> list[Any]:
        self.socket.sendall(b"".join([encode(*command) for command in commands]))
        await next_turn()
        return [self.read() for _ in commands]

    async def call(self, *command: str | int) -> Any:
        (reply,) = await self.pipeline([command])
        return reply


def strings(client: Client) -> list[Command]:
    random = client.random
    key = f"string:{payloads.key(random, 20_000)}"
    other = f"string:{payloads.key(random, 20_000)}"
    occasional: list[Command] = [
        ("SET", other, payloads.text(random), "EX", 600),
        ("SET", f"lock:{other}", client.name, "NX", "PX", 500),
        ("INCR", f"counter:{random.randrange(100)}"),
        ("MGET", key, other, f"shared/{random.randrange(SHARED_KEYS)}"),
        ("MSET", key, payloads.text(random), other, payloads.text(random)),
        ("EXPIRE", key, 600),
        ("EXISTS", other),
        ("TTL", key),
        ("DEL", key),
        ("PING",),
    ]
    return [("SET", key, payloads.text(random)), ("GET", key), random.choice(occasional)]


def collections(client: Client) -> list[Command]:
    random = client.random
    # The collections of a few clients grow beyond the size up to which one record holds all elements.
    name = client.name if client.index % 4 == 0 else payloads.key(random, 500)
    member = payloads.key(random, 1000)
    value = payloads.text(random)[:200]
    return [
        ("HSET", f"hash:{name}", member, value, "updated", random.getrandbits(40)),
        ("HGET", f"hash:{name}", member),
        ("HINCRBY", f"profile:{name}", "visits", 1),
        ("HGETALL", f"profile:{name}"),
        ("LPUSH", f"list:{name}", value, member),
        ("LRANGE", f"list:{name}", 0, 4),
        ("RPOP", f"list:{name}"),
        ("SADD", f"set:{name}", member),
        ("SISMEMBER", f"set:{name}", member),
        ("SREM", f"set:{name}", payloads.key(random, 1000)),
        ("ZADD", f"scores:{name}", random.randrange(10_000), member),
        ("ZSCORE", f"scores:{name}", member),
        ("ZRANGE", f"scores:{name}", 0, 4, "WITHSCORES"),
    ]


async def one_at_a_time(mix: CommandMix, client: Client) -> None:
    redis = Redis(client)
    for _ in client.rounds:
        for command in mix(client):
            await redis.call(*command)


async def pipelined(mix: CommandMix, client: Client) -> None:
    redis = Redis(client)
    for _ in client.rounds:
        await redis.pipeline([command for _ in range(client.random.randint(1, 7)) for command in mix(client)])


async def reads(client: Client) -> None:
    redis = Redis(client, client.node())
    for _ in client.rounds:
        value = await redis.call("GET", f"shared/{client.random.randrange(SHARED_KEYS)}")
        expect("the type of a shared key's value", type(value), str)


async def writes(client: Client) -> None:
    redis = Redis(client)
    for _ in client.rounds:
        await redis.call("SET", f"string:{payloads.key(client.random, 20_000)}", payloads.text(client.random))


async def streams(client: Client) -> None:
    redis = Redis(client)
    stream = client.name
    await redis.call("XGROUP", "CREATE", stream, "workers", "$", "MKSTREAM")
    for _ in client.rounds:
        entry_id = await redis.call("XADD", stream, "MAXLEN", "~", 200, "*", "job", payloads.text(client.random))
        await redis.call("XREADGROUP", "GROUP", "workers", "worker", "COUNT", 10, "BLOCK", 1000, "STREAMS", stream, ">")
        expect("the reply to XACK", await redis.call("XACK", stream, "workers", entry_id), 1)


async def job_queues(client: Client) -> None:
    producer = Redis(client)
    worker = Redis(client)
    for _ in client.rounds:
        job = payloads.text(client.random)
        worker.socket.sendall(encode("BRPOP", client.name, 0))
        await producer.call("LPUSH", client.name, job)
        expect("the reply to BRPOP", worker.read(), [client.name, job])


async def pubsub(client: Client) -> None:
    publisher = Redis(client)
    subscribers = [Redis(client) for _ in range(SUBSCRIBERS)]
    channel = f"{client.name}:events"
    await subscribers[0].call("PSUBSCRIBE", f"{client.name}:*")
    for subscriber in subscribers[1:]:
        await subscriber.call("SUBSCRIBE", channel)
    for _ in client.rounds:
        message = payloads.text(client.random)
        await publisher.call("PUBLISH", channel, message)
        for subscriber in subscribers:
            expect("the published message", subscriber.read()[-1], message)


async def transactions_and_scripts(client: Client) -> None:
    redis = Redis(client)
    digest = await redis.call("SCRIPT", "LOAD", RATE_LIMIT_SCRIPT)
    for _ in client.rounds:
        await redis.call("WATCH", client.name)
        commands = [("INCR", client.name), *strings(client)]
        replies = await redis.pipeline([("MULTI",), *commands, ("EXEC",)])
        expect("the type of the reply to EXEC", type(replies[-1]), list)
        await redis.call("EVALSHA", digest, 1, f"rate:{payloads.key(client.random, 300)}", 60_000)


LOADS = [
    Load("redis-writes", writes, 20_000, clients=48),
    Load("redis-reads", reads, 24_000, clients=48),
    Load("redis-strings", partial(one_at_a_time, strings), 6_000),
    Load("redis-strings-piped", partial(pipelined, strings), 3_000, clients=16),
    Load("redis-collections", partial(one_at_a_time, collections), 1_200),
    Load("redis-collections-piped", partial(pipelined, collections), 300, clients=8),
    Load("redis-streams", streams, 2_000, clients=16),
    Load("redis-job-queues", job_queues, 2_000, clients=16),
    Load("redis-pubsub", pubsub, 4_000, clients=8),
    Load("redis-transactions", transactions_and_scripts, 2_400, clients=16),
]
