"""Stops each node with SIGTERM when it is safe to stop, without a transfer of leadership, and starts it again."""

import time

from ..case import Case, Result
from ..cluster import running
from ..load import loading

MAX_PAUSE_SECONDS = 0.5
TARGET = f"no error at the other nodes; longest pause {MAX_PAUSE_SECONDS} s"


def measure(case: Case) -> Result:
    errors = 0
    pauses: dict[str, float] = {}
    with running(case) as cluster, loading(cluster, case.options.think_seconds) as load:
        for node in cluster.nodes:
            load.spread_over_nodes()
            role = "leader" if node is cluster.leader() else "follower"
            since = time.monotonic()
            node.process.terminate()
            if node.process.wait() != 0:
                raise RuntimeError(f"{node.name} exited with status {node.process.returncode} after SIGTERM")
            print(f"{node.name} ({role}) stops in {time.monotonic() - since:.2f} s")
            cluster.start_again(node)
            cluster.await_redundancy()
            load.await_successes()
            for client, history in load.histories(since).items():
                failures = history.failures_beside(node.name)
                errors += len(failures)
                pause = history.longest_pause()
                pauses[client.protocol] = max(pause, pauses.get(client.protocol, 0))
                shown = history.describe_failures(failures or history.failures())
                mark = "!" if failures or pause > MAX_PAUSE_SECONDS else " "
                print(f"{mark} {client!s:18} {len(history.attempts):4} attempts, pause {pause:.2f} s, {shown}")
    listed = ", ".join(f"{protocol} {pause:.2f} s" for protocol, pause in pauses.items())
    meets_target = errors == 0 and max(pauses.values()) <= MAX_PAUSE_SECONDS
    return Result(f"{errors} errors at the other nodes; longest pause: {listed}", meets_target)
