"""RabbitMQ's Java client."""

from . import fixture
from .servers import JAVA

COMMAND = [*JAVA, "JavaClient"]


class Defaults(fixture.BasicsCheck, fixture.RecoveryChecks, fixture.ClusterTest):
    command = COMMAND


class TokensAndTls(fixture.BasicsCheck, fixture.ClusterTest):
    command = COMMAND
    secure = True
