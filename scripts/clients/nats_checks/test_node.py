"""nats.js."""

from . import fixture
from .servers import SOURCES, TOOLS

COMMAND = ["env", f"NODE_PATH={TOOLS}/node_modules", "node", SOURCES / "nats_js.cjs"]


class Defaults(fixture.BasicsCheck, fixture.ClusterTest):
    command = COMMAND


class TokensAndTls(fixture.BasicsCheck, fixture.RoundChecks, fixture.ClusterTest):
    command = COMMAND
    secure = True


class Partition(fixture.PartitionChecks, fixture.PartitionTest):
    command = COMMAND
