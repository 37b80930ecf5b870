"""nats.go, with its services API."""

from . import fixture
from .servers import TOOLS

COMMAND = [TOOLS / "go/client"]


class Defaults(fixture.BasicsCheck, fixture.ClusterTest):
    command = COMMAND


class TokensAndTls(fixture.BasicsCheck, fixture.RoundChecks, fixture.ClusterTest):
    command = COMMAND
    secure = True


class Partition(fixture.PartitionChecks, fixture.PartitionTest):
    command = COMMAND
