"""One replica node on a disk that loses power. It has no peer that could repair it."""

import os
import re
import sys
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import redis
from qa import launcher
from qa.servers import request, succeed, wait_until
from redis.backoff import NoBackoff
from redis.retry import Retry

from .disk import Disk, Trigger
from .models import LargeValues, List, SortedSet, Stream, Strings
from .writer import Writer

SEED = int(os.environ.get("POWER_SEED", "1"))
TIMEOUT_SECONDS = 120
WRITES_BEFORE_CUT = 10
"""Per writer."""


class PowerTest(unittest.TestCase):
    def setUp(self) -> None:
        self.random = Random(SEED)
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.disk = Disk(self.directory / "node")
        self.addCleanup(self.disk.image.close)
        settings = {"store": {"log_retention_seconds": 1}}
        node = {"service": "replica", "name": "node", "listeners": ["redis.listen"], "settings": settings}
        self.disk.attach()
        [self.node] = launcher.up([node | {"environment": self.disk.environment}], self.directory)
        self.addCleanup(self.kill)
        address = f"redis://{self.node.addresses['redis.listen']}"
        options: dict[str, Any] = {"socket_timeout": TIMEOUT_SECONDS, "retry": Retry(NoBackoff(), 0)}
        self.client = redis.Redis.from_url(address, protocol=2, decode_responses=True, **options)
        self.addCleanup(self.client.close)
        models = [Strings("string"), SortedSet("sorted-set"), List("list"), Stream("stream")]
        self.writers = [Writer(self.client, [model], self.random) for model in models]
        models = [SortedSet("long-sorted-set"), LargeValues("long-value"), List("long-list")]
        self.long_writer = Writer(self.client, models, self.random)
        self.digest = self.get("/v1/digest")
        self.compared_digests = 0

    def get(self, path: str) -> Any:
        return succeed(self.node.port(), "GET", path).json()

    def kill(self) -> None:
        self.node.kill()
        self.disk.detach()

    def cut_power(self, *, is_torn: bool = False) -> None:
        """Loses all unsynced changes, or a random part of them."""
        self.kill()
        if is_torn:
            self.disk.image.write_back_some(self.random)
        self.disk.image.restore()

    def restart_and_verify(self) -> None:
        self.client.connection_pool.disconnect()
        self.disk.attach()
        self.node = launcher.restart(self.node, self.directory)
        for writer in [*self.writers, self.long_writer]:
            writer.verify()
        [result] = self.get("/v1/replication/verify?count=true")["nodes"]
        self.assertTrue(result["adds_up"], result)
        replayed = request(self.node.port(), "GET", f"/v1/digest?at={self.digest['at']}")
        # The node has no digests from before its checkpoint.
        if replayed.status != 410:
            self.assertEqual(replayed.json(), self.digest)
            self.compared_digests += 1
        # A rebuild from the log would hide a corrupt state.
        self.assertNotIn("ERROR", self.node.log.read_text())

    def write_briefly(self) -> None:
        for writer in self.writers * WRITES_BEFORE_CUT:
            writer.write()
        self.digest = self.get("/v1/digest")

    def write_until(self, trigger: Trigger) -> None:
        """Runs all writers until the disk stops, and then kills the node."""

        def keep_writing(writer: Writer) -> None:
            with suppress(redis.ConnectionError):
                while True:
                    writer.write()

        self.write_briefly()
        self.disk.trigger = trigger
        writers = [*self.writers, self.long_writer]
        with ThreadPoolExecutor(len(writers)) as threads:
            runs = [threads.submit(keep_writing, writer) for writer in writers]

            def has_ended() -> bool:
                return self.disk.stopped_at is not None or any(run.done() for run in runs)

            try:
                wait_until("the trigger fires", has_ended, TIMEOUT_SECONDS)
            finally:
                self.kill()
        for run in runs:
            run.result()
        self.assertIsNotNone(self.disk.stopped_at, self.node.log.read_text())
        writes = sum(writer.writes for writer in writers)
        print(f"\n  {writes} writes, stopped {self.disk.stopped_at}", end=" ", file=sys.stderr, flush=True)

    def await_compaction(self) -> None:
        """Waits until the log has lost the writes of the last `write_briefly`."""
        index = int(re.findall(r"\d+", self.digest["at"])[-1])
        wait_until("the log is compacted", lambda: self.get("/v1/replication")["first_index"] > index, TIMEOUT_SECONDS)
