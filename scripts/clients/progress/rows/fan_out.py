"""Sends one large message to many receivers, and measures how far the peak memory of each node rises."""

import os
import re
import time
from pathlib import Path

from ..case import Case, Result
from ..cluster import Node, running
from ..history import describe_error
from ..protocols import FAN_OUTS
from ..protocols.client import FanOut

MAX_GROWTH_MIB = 64
TARGET = f"all get it, with under {MAX_GROWTH_MIB} MiB more memory"
PAYLOAD_BYTES = 1_000_000
SETTLE_SECONDS = 1
RESET_PEAK_MEMORY = "5"


def peak_mib(node: Node) -> float:
    [kib] = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())
    return int(kib) / 1024


def measure_protocol(case: Case, name: str, fan_out: FanOut) -> Result:
    """Starts a new cluster, because a node would reuse the memory that an earlier message has left free."""
    count = case.options.receivers
    with running(case) as cluster, fan_out(cluster, count) as deliver:
        cluster.await_redundancy()
        # Subscriptions reach the other nodes asynchronously.
        time.sleep(SETTLE_SECONDS)
        for node in cluster.nodes:
            Path(f"/proc/{node.process.pid}/clear_refs").write_text(RESET_PEAK_MEMORY)
        before = {node: peak_mib(node) for node in cluster.nodes}
        started = time.monotonic()
        received = 0
        try:
            for is_whole in deliver(os.urandom(PAYLOAD_BYTES // 2).hex().encode()):
                received += is_whole
        except Exception as error:
            print(f"! {name}: {describe_error(error)}")
        growth = [peak_mib(node) - before[node] for node in cluster.nodes]
        listed = ", ".join(f"{mib:.0f}" for mib in growth)
        print(f"  {name}: {received} of {count} in {time.monotonic() - started:.1f} s; the nodes grow by {listed} MiB")
    meets_target = received == count and max(growth) < MAX_GROWTH_MIB
    return Result(f"{received} of {count} {name}, {max(growth):.0f} MiB", meets_target)


def measure(case: Case) -> Result:
    results = []
    for name, fan_out in FAN_OUTS[case.service].items():
        try:
            results.append(measure_protocol(case, name, fan_out))
        except Exception as error:
            results.append(Result(f"no result for {name}: {describe_error(error)}", meets_target=False))
    return Result("; ".join(result.figures for result in results), all(result.meets_target for result in results))
