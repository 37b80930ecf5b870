"""amqplib."""

from . import fixture
from .servers import SOURCES, TOOLS

COMMAND = ["env", f"NODE_PATH={TOOLS}/node_modules", "node", SOURCES / "amqplib.cjs"]


class Defaults(fixture.BasicsCheck, fixture.RoundChecks, fixture.ClusterTest):
    command = COMMAND


class TokensAndTls(fixture.BasicsCheck, fixture.ClusterTest):
    command = COMMAND
    secure = True
