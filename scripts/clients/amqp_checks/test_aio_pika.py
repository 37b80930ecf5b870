"""aio-pika."""

from . import fixture
from .servers import SOURCES, TOOLS

COMMAND = [TOOLS / "aio_pika/bin/python3", SOURCES / "aio_pika_client.py"]


class Defaults(fixture.BasicsCheck, fixture.RecoveryChecks, fixture.ClusterTest):
    command = COMMAND


class TokensAndTls(fixture.BasicsCheck, fixture.ClusterTest):
    command = COMMAND
    secure = True
