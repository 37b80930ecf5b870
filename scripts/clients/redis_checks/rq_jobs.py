"""The jobs of the RQ test. As a program, it is a worker: `rq_jobs.py TOKEN PORT...`."""

import sys
import time
from contextlib import suppress

import redis
from rq import SimpleWorker, get_current_job

from .cluster import LOOPBACK, find_primary

# RQ derives its socket timeout from this, which is how a worker notices a frozen primary.
WORKER_TTL_SECONDS = 20


def square(number: int) -> int:
    return number * number


def fail_twice() -> str:
    job = get_current_job()
    assert job is not None
    if job.connection.incr(f"attempts:{job.id}") <= 2:
        raise RuntimeError("the job fails")
    return "third attempt"


def work(token: str, *ports: str) -> None:
    """Starts a new worker whenever one ends, as a process supervisor does."""
    while True:
        with suppress(redis.RedisError):
            connection = find_primary([(LOOPBACK, int(port)) for port in ports], token)
            SimpleWorker(["default"], connection=connection, worker_ttl=WORKER_TTL_SECONDS).work(logging_level="ERROR")
        time.sleep(0.5)


if __name__ == "__main__":
    work(*sys.argv[1:])
