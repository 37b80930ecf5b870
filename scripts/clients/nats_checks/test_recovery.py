"""nats-py through a stalled leader, restarts and a partition."""

import sys

from . import fixture
from .servers import SOURCES

COMMAND = [sys.executable, SOURCES / "nats_py_client.py"]


class TokensAndTls(fixture.RoundChecks, fixture.ClusterTest):
    command = COMMAND
    secure = True


class Partition(fixture.PartitionChecks, fixture.PartitionTest):
    command = COMMAND
