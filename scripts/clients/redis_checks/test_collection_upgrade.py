"""Large collections change throughout a rolling upgrade from `OTHER_VERSION_BIN`, which has 0.3.0 or later."""

import os
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from random import Random
from typing import Any
from unittest import mock

import redis
from qa.servers import Node, request, wait_until, wait_until_ready

from .cluster import Cluster

ELEMENTS = 10_000
PAGE = 500
STEPS_PER_STAGE = 20

Command = list[Any]


def element(number: int) -> str:
    return f"element:{number:032}"


class Model:
    """The expected contents. Each change returns the commands that make it on the server."""

    def __init__(self) -> None:
        self.random = Random(0)
        self.added = 0
        self.scores: dict[str, int] = {}
        self.items: list[str] = []
        self.entries: list[str] = []
        self.pending: list[str] = []

    def append(self, count: int) -> list[Command]:
        numbers = range(self.added, self.added + count)
        self.added += count
        scores = {element(number): self.random.randrange(ELEMENTS) for number in numbers}
        ids = [f"{number}-1" for number in numbers]
        self.scores |= scores
        self.items += scores
        self.entries += ids
        self.pending += ids
        return [
            ["ZADD", "zset", *(word for member, score in scores.items() for word in (score, member))],
            ["RPUSH", "list", *scores],
            *(["XADD", "stream", entry, "id", entry] for entry in ids),
            ["XREADGROUP", "GROUP", "group", "consumer", "STREAMS", "stream", ">"],
        ]

    def change_sorted_set(self) -> list[Command]:
        moved, removed = self.random.sample(list(self.scores), 2)
        self.scores[moved] += 1000
        del self.scores[removed]
        for _, member in sorted((score, member) for member, score in self.scores.items())[:4]:
            del self.scores[member]
        return [["ZINCRBY", "zset", 1000, moved], ["ZREM", "zset", removed], ["ZPOPMIN", "zset", 4]]

    def change_list(self) -> list[Command]:
        index = self.random.randrange(len(self.items))
        self.items[index] = "changed"
        del self.items[:5]
        return [["LSET", "list", index, "changed"], ["LPOP", "list", 5]]

    def change_stream(self) -> list[Command]:
        deleted = self.entries.pop(self.random.randrange(len(self.entries)))
        acknowledged = self.pending.pop(self.random.randrange(len(self.pending)))
        del self.entries[:-ELEMENTS]
        return [
            ["XDEL", "stream", deleted],
            ["XACK", "stream", "group", acknowledged],
            ["XTRIM", "stream", "MAXLEN", ELEMENTS],
        ]

    def change_all(self) -> list[Command]:
        return self.append(5) + self.change_sorted_set() + self.change_list() + self.change_stream()

    def contents(self) -> dict[str, list[Any]]:
        return {
            "zset": sorted(self.scores.items(), key=lambda pair: pair[::-1]),
            "list": self.items,
            "stream": [(entry, {"id": entry}) for entry in self.entries],
            "pending": self.pending,
        }


def read_contents(client: Any) -> dict[str, list[Any]]:
    """Reads in pages, which stay within the time limits of 0.3.0."""
    found: dict[str, list[Any]] = {"zset": [], "list": [], "stream": [], "pending": []}
    for first in range(0, ELEMENTS + PAGE, PAGE):
        found["zset"] += map(tuple, client.zrange("zset", first, first + PAGE - 1, withscores=True))
        found["list"] += client.lrange("list", first, first + PAGE - 1)
    start = "-"
    while page := client.xrange("stream", start, "+", PAGE):
        found["stream"] += page
        start = f"({page[-1][0]}"
    start = "-"
    while page := client.xpending_range("stream", "group", start, "+", PAGE):
        found["pending"] += [entry["message_id"] for entry in page]
        start = f"({found['pending'][-1]}"
    return found


class Writer:
    """Applies each step exactly once, in a transaction that also counts it in the key `steps`."""

    def __init__(self, client: Any) -> None:
        self.client = client
        self.model = Model()
        self.steps = 0
        self.writing = threading.Lock()
        self.stopping = threading.Event()

    def try_step(self, commands: list[Command]) -> bool:
        with suppress(redis.RedisError), self.client.pipeline() as transaction:
            transaction.watch("steps")
            stored = int(transaction.get("steps") or 0)
            if stored != self.steps:
                return stored == self.steps + 1
            transaction.multi()
            for command in commands:
                transaction.execute_command(*command)
            transaction.incr("steps").execute()
            return True
        return False

    def step(self, commands: list[Command]) -> None:
        wait_until(f"a step follows the {self.steps} acknowledged ones", lambda: self.try_step(commands))
        self.steps += 1

    def fill(self) -> None:
        self.step([["XGROUP CREATE", "stream", "group", 0, "MKSTREAM"]])
        while self.model.added < ELEMENTS:
            self.step(self.model.append(100))

    def run(self) -> None:
        while not self.stopping.wait(0.01):
            with self.writing:
                self.step(self.model.change_all())


class CollectionUpgrade(unittest.TestCase):
    def setUp(self) -> None:
        self.cluster = Cluster()
        self.addCleanup(self.cluster.close)
        self.cluster.require_token()
        with mock.patch.dict(os.environ, PATH=os.environ["OTHER_VERSION_BIN"]):
            self.cluster.start()
        self.writer = Writer(self.cluster.client())
        self.writer.fill()
        self.load = self.enterContext(ThreadPoolExecutor()).submit(self.writer.run)
        self.addCleanup(self.writer.stopping.set)
        self.await_progress()

    def await_progress(self) -> None:
        goal = self.writer.steps + STEPS_PER_STAGE
        wait_until("further writes are acknowledged", lambda: self.writer.steps >= goal or self.load.done(), 180)
        if self.load.done():
            self.load.result()

    def restart(self, node: Node, path: str) -> None:
        """Kills a node, and starts the program in `path` after the node has missed some writes."""
        self.cluster.kill(node.name)
        self.await_progress()
        with mock.patch.dict(os.environ, PATH=path):
            self.cluster.start(node)
        wait_until_ready(node, self.cluster.processes[node.name], self.cluster.directory)
        self.await_progress()

    def promote(self, node: Node) -> None:
        headers = {"authorization": f"Bearer {self.cluster.token}"}
        wait_until(
            "the node leads", lambda: request(node.port, "POST", "/v1/replication/promote", {}, headers).status == 200
        )
        self.await_progress()

    def check(self, node: Node) -> None:
        """Compares a node's contents with the model, and its digest with those of the other nodes."""
        with self.writer.writing, redis.Redis.from_url(self.cluster.url(node), decode_responses=True) as client:
            wait_until("the node has every step", lambda: client.get("steps") == str(self.writer.steps))
            found = read_contents(client)
            for name, expected in self.writer.model.contents().items():
                self.assertEqual(len(found[name]), len(expected), name)
                for pair in zip(found[name], expected, strict=True):
                    self.assertEqual(*pair, name)
            self.cluster.verify()

    def test_collections_match_model_through_rollback_upgrade_and_failover(self) -> None:
        old = os.environ["OTHER_VERSION_BIN"]
        new = os.environ["PATH"]
        first, second, third = self.cluster.nodes
        self.promote(third)
        self.restart(first, new)
        self.restart(second, new)
        self.promote(first)
        self.check(third)

        # The old program opens what a new primary has logged, and then leads.
        self.restart(first, old)
        self.promote(first)
        self.check(first)

        self.promote(second)
        self.restart(first, new)
        self.restart(third, new)
        for node in (first, second):
            self.restart(node, new)
        for node in self.cluster.nodes:
            self.check(node)
