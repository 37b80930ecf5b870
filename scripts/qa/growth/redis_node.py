"""A replica node with a connection to its Redis listener."""

import itertools
import socket
from collections.abc import Iterable

from qa.growth.run import PORTS, Fault, Run
from qa.servers import TIMEOUT_SECONDS

PIPELINED_COMMANDS = 1000


def encode(command: str) -> bytes:
    arguments = [f"${len(argument)}\r\n{argument}\r\n" for argument in command.split()]
    return f"*{len(arguments)}\r\n{''.join(arguments)}".encode()


class RedisNode:
    def __init__(self, run: Run, name: str) -> None:
        port = next(PORTS)
        redis_port = port + 2
        self.server = run.launch("replica", name, port, [f'redis.listen = ["127.0.0.1:{redis_port}"]'])
        self.server.wait_until_ready()
        connection = socket.create_connection(("127.0.0.1", redis_port), TIMEOUT_SECONDS)
        self.connection = run.cleanup.enter_context(connection)
        self.replies = run.cleanup.enter_context(connection.makefile("rb"))
        self.execute([f"AUTH {run.token}"])

    def execute(self, commands: Iterable[str]) -> None:
        """Sends commands in pipelines. All must succeed."""
        remaining = iter(commands)
        while pipeline := list(itertools.islice(remaining, PIPELINED_COMMANDS)):
            self.connection.sendall(b"".join(map(encode, pipeline)))
            self.skip_replies(len(pipeline))

    def skip_replies(self, count: int) -> None:
        while count > 0:
            count -= 1
            line = self.replies.readline()
            if not line:
                raise Fault("the replica closed the Redis connection")
            if line.startswith(b"-"):
                raise Fault(f"a Redis command failed: {line[1:].decode().strip()}")
            if line.startswith(b"*"):
                count += max(0, int(line[1:]))
            elif line.startswith(b"$") and (length := int(line[1:])) >= 0:
                self.replies.read(length + len(b"\r\n"))
