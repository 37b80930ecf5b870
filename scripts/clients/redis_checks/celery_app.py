"""A Celery application that finds the primary through Sentinel. Its token has only the prefix `app:`."""

import os
import time
from pathlib import Path

from celery import Celery


def square(number: int) -> int:
    return number * number


def total(numbers: list[int]) -> int:
    return sum(numbers)


def await_file(path: str) -> str:
    """Reports that it runs, and returns when the file exists."""
    Path(f"{path}.started").touch()
    while not Path(path).exists():
        time.sleep(0.05)
    return Path(path).name


def create(sentinel_ports: list[str], token: str) -> Celery:
    url = ";".join(f"sentinel://:{token}@127.0.0.1:{port}/1" for port in sentinel_ports)
    options = {
        "master_name": "main",
        "sentinel_kwargs": {"password": token, "socket_timeout": 1},
        "global_keyprefix": "app:",
    }
    app = Celery(broker=url, backend=url, set_as_current=False)
    app.conf.update(
        broker_transport_options=options | {"socket_timeout": 10},
        # Storing a result is idempotent, so it may be retried after MASTERDOWN and INDETERMINATE.
        result_backend_transport_options=options | {"additional_connection_errors": ["redis.ResponseError"]},
        result_backend_always_retry=True,
        redis_socket_timeout=10,
    )
    for task in (square, total, await_file):
        app.task(name=task.__name__)(task)
    return app


if __name__ == "__main__":
    create(os.environ["SENTINEL_PORTS"].split(), os.environ["TOKEN"]).worker_main(
        ["worker", "--concurrency=4", f"--hostname={os.environ['WORKER_NAME']}", "--loglevel=warning"]
    )
