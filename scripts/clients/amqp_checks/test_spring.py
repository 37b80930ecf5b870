"""Spring AMQP."""

from . import fixture
from .servers import JAVA

COMMAND = [*JAVA, "SpringClient"]


class Defaults(fixture.BasicsCheck, fixture.RecoveryChecks, fixture.ClusterTest):
    command = COMMAND


class TokensAndTls(fixture.BasicsCheck, fixture.ClusterTest):
    command = COMMAND
    secure = True
