"""Celery with rpc:// results and remote control."""

from . import fixture
from .servers import SOURCES, TOOLS

COMMAND = [TOOLS / "celery/bin/python3", SOURCES / "celery_app.py"]


class Defaults(fixture.BasicsCheck, fixture.RoundChecks, fixture.ClusterTest):
    command = COMMAND
    round_size = 20
    large_round_size = 200

    # RabbitMQ 4.2 does not apply a raised prefetch limit to a running consumer.
    @fixture.quartet_only
    def test_countdown_tasks_do_not_stall_worker(self):
        with fixture.Program([*COMMAND, "countdowns", self.servers.url()], self.servers) as program:
            program.await_lines("done")


class TokensAndTls(fixture.BasicsCheck, fixture.ClusterTest):
    command = COMMAND
    secure = True
