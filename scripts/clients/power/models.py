"""Random writes, each with the state that it must leave. Every write changes the state."""

from abc import ABC, abstractmethod
from dataclasses import dataclass
from random import Random
from typing import Any

from redis import Redis

ELEMENTS = 2000
"""Enough for a tree of several levels."""
STRINGS = 200
LONG_VALUES = 36
LONG_VALUE_BYTES = 512 * 1024
"""Together, the values exceed one batch of the WAL and make a checkpoint due."""
LONG_SCRIPT = """
local padding = string.rep(string.rep('.', 1024), ARGV[2] / 1024)
for number, key in ipairs(KEYS) do redis.call('SET', key, padding .. '<long ' .. number .. ' ' .. ARGV[1]) end
"""


@dataclass
class Write:
    commands: list[list[Any]]
    state: Any


@dataclass
class Model(ABC):
    key: str

    @abstractmethod
    def read(self, client: Redis) -> Any:
        """Returns the state on the node."""

    @abstractmethod
    def change(self, state: Any, random: Random) -> Write:
        """Returns the next write, and leaves `state` as it is."""


def unique(random: Random) -> str:
    return random.randbytes(12).hex()


class Strings(Model):
    def read(self, client: Redis) -> Any:
        return client.mget([f"{self.key}:{number}" for number in range(STRINGS)])

    def change(self, state: list[str | None], random: Random) -> Write:
        values = state.copy()
        number = random.randrange(STRINGS)
        key = f"{self.key}:{number}"
        if values[number] is not None and random.random() < 0.3:
            values[number] = None
            return Write([["DEL", key]], values)
        values[number] = unique(random) * random.randint(1, 200)
        return Write([["SET", key, values[number]]], values)


class SortedSet(Model):
    def read(self, client: Redis) -> Any:
        members: Any = client.zrange(self.key, 0, -1, withscores=True)
        return [(score, member) for member, score in members]

    def change(self, state: list[tuple[float, str]], random: Random) -> Write:
        members = state.copy()
        if members and random.random() < 0.3:
            _, member = members.pop(random.randrange(len(members)))
            return Write([["ZREM", self.key, member]], members)
        if members and random.random() < 0.5:
            score, member = members.pop(random.randrange(len(members)))
            return Write([["ZINCRBY", self.key, 1000, member]], sorted([*members, (score + 1000, member)]))
        added = [(float(random.randrange(10_000)), unique(random)) for _ in range(2 if members else ELEMENTS)]
        return Write([["ZADD", self.key, *(word for pair in added for word in pair)]], sorted(members + added))


class List(Model):
    def read(self, client: Redis) -> Any:
        return client.lrange(self.key, 0, -1)

    def change(self, state: list[str], random: Random) -> Write:
        added = [unique(random) for _ in range(1 if state else ELEMENTS)]
        writes = [Write([["RPUSH", self.key, *added]], state + added)]
        if state:
            at = random.randrange(len(state))
            writes.append(Write([["LPOP", self.key]], state[1:]))
            writes.append(Write([["LSET", self.key, at, *added]], state[:at] + added + state[at + 1 :]))
            writes.append(Write([["LINSERT", self.key, "BEFORE", state[at], *added]], state[:at] + added + state[at:]))
        return random.choice(writes)


class Stream(Model):
    def read(self, client: Redis) -> Any:
        entries: Any = client.xrange(self.key)
        return [(int(name.removesuffix("-0")), fields["value"]) for name, fields in entries]

    def change(self, state: list[tuple[int, str]], random: Random) -> Write:
        # The last entry stays, because the next ID must exceed it.
        if len(state) > 1 and random.random() < 0.2:
            at = random.randrange(len(state) - 1)
            return Write([["XDEL", self.key, f"{state[at][0]}-0"]], state[:at] + state[at + 1 :])
        if len(state) > 1 and random.random() < 0.2:
            return Write([["XTRIM", self.key, "MAXLEN", len(state) - 1]], state[1:])
        numbers = [state[-1][0] + 1] if state else range(1, ELEMENTS)
        added = [(number, unique(random)) for number in numbers]
        return Write([["XADD", self.key, f"{number}-0", "value", value] for number, value in added], state + added)


class LargeValues(Model):
    """Values that one write replaces. Each ends with a marker, by which a trigger finds it in the log."""

    def keys(self) -> list[str]:
        return [f"{self.key}:{number}" for number in range(1, LONG_VALUES + 1)]

    def read(self, client: Redis) -> Any:
        values: list[Any] = [client.get(key) or "" for key in self.keys()]
        return [(value.count("."), value[LONG_VALUE_BYTES:]) for value in values]

    def change(self, state: Any, random: Random) -> Write:
        tag = unique(random)
        values = [(LONG_VALUE_BYTES, f"<long {number} {tag}") for number in range(1, LONG_VALUES + 1)]
        return Write([["EVAL", LONG_SCRIPT, LONG_VALUES, *self.keys(), tag, LONG_VALUE_BYTES]], values)
