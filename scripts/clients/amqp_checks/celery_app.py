"""A Celery application that starts its own workers; see `BasicsCheck` and `RoundChecks` in fixture.py."""

import itertools
import os
import ssl
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from amqp.exceptions import MessageNacked
from celery import Celery, chain
from celery.exceptions import TaskRevokedError

WAIT_SECONDS = 200

if __name__ == "__main__":
    # The workers inherit these variables.
    os.environ["CHECK_URL"] = sys.argv[2]
    os.environ["CHECK_QUORUM_QUEUE"] = sys.argv[3] if sys.argv[1] == "rounds" else ""

app = Celery("celery_app", broker=os.environ["CHECK_URL"], backend="rpc://")
if "SSL_CERT_FILE" in os.environ:
    app.conf.broker_use_ssl = {"ca_certs": os.environ["SSL_CERT_FILE"], "cert_reqs": ssl.CERT_REQUIRED}
if os.environ["CHECK_QUORUM_QUEUE"]:
    # Celery's documentation gives these settings for quorum queues.
    app.conf.task_default_queue = os.environ["CHECK_QUORUM_QUEUE"]
    app.conf.task_default_queue_type = "quorum"
    app.conf.broker_transport_options = {"confirm_publish": True}
    app.conf.task_acks_late = True


@app.task(name="add")
def add(left: int, right: int) -> int:
    return left + right


@app.task(name="flaky", bind=True)
def flaky(task: Any) -> int:
    if task.request.retries < 2:
        raise task.retry(countdown=0.1)
    return int(task.request.retries)


def start_workers(*names: str) -> list[subprocess.Popen[bytes]]:
    """Starts the workers, and waits until all respond to a broadcast."""
    command = [sys.executable, "-m", "celery", "--app=celery_app", "worker", "--concurrency=2"]
    variables = os.environ | {"PYTHONPATH": str(Path(__file__).parent)}
    workers = [subprocess.Popen([*command, f"--hostname={name}"], env=variables, stdout=sys.stderr) for name in names]
    while len(app.control.ping(limit=len(names))) < len(names):
        assert all(worker.poll() is None for worker in workers), "a worker has exited"
    return workers


def check_tasks() -> None:
    results = [add.delay(number, 1) for number in range(50)]
    assert [result.get(WAIT_SECONDS) for result in results] == list(range(1, 51))
    assert chain(add.s(1, 2), add.s(3), add.s(4))().get(WAIT_SECONDS) == 10
    assert flaky.delay().get(WAIT_SECONDS) == 2
    assert isinstance(add.delay(1, "text").get(WAIT_SECONDS, propagate=False), TypeError)


def check_remote_control(names: list[str]) -> None:
    options = {"destination": names, "timeout": WAIT_SECONDS}
    registered = app.control.inspect(**options).registered()
    assert registered == {name: ["add", "flaky"] for name in names}, registered

    replies = app.control.add_consumer("urgent", reply=True, **options)
    assert len(replies) == len(names), replies
    assert add.apply_async((2, 2), queue="urgent").get(WAIT_SECONDS) == 4

    app.control.revoke("revoked-task", reply=True, **options)
    outcome = add.apply_async((1, 1), task_id="revoked-task").get(WAIT_SECONDS, propagate=False)
    assert isinstance(outcome, TaskRevokedError), outcome


def basics() -> None:
    names = ["w1@host.example", "w2@host.example"]
    workers = start_workers(*names)
    check_tasks()
    check_remote_control(names)
    app.control.shutdown()
    assert [worker.wait(WAIT_SECONDS) for worker in workers] == [0, 0]
    print("done")


def countdowns() -> None:
    """The worker holds each countdown task unacknowledged, and raises its prefetch limit of 8 for it."""
    start_workers("countdowns@host.example")
    for _ in range(30):
        add.apply_async((0, 0), countdown=1000, queue="celery")
    assert add.delay(1, 2).get(WAIT_SECONDS) == 3
    print("done")


def rounds(size: int) -> None:
    def submit(number: int) -> Any:
        while True:
            try:
                return add.delay(number, 1)
            except MessageNacked:
                time.sleep(0.05)

    start_workers(f"{app.conf.task_default_queue}@host.example")
    for first in itertools.count(step=size):
        results = {number: submit(number) for number in range(first, first + size)}
        for number, result in results.items():
            assert result.get(WAIT_SECONDS) == number + 1
        print("round", flush=True)


if __name__ == "__main__":
    match sys.argv[1]:
        case "basics":
            basics()
        case "countdowns":
            countdowns()
        case "rounds":
            rounds(int(sys.argv[4]))
