"""Three nodes under saturating writes: the cost of archiving, and the writes that are lost with all nodes."""

import base64
import random
import statistics
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from clients.backup_checks.benchmark.deployment import Deployment, deploy
from clients.backup_checks.cluster import Cluster
from clients.backup_checks.scenario import Load
from qa import wrk

WARMUP_SECONDS = 1
# More than the window of the archive's compression, so that values do not repeat within it.
POOL_BYTES = 12 << 20
SCRIPT = """
wrk.headers["authorization"] = "Bearer {token}"
local pool = io.open("{pool}"):read("*a")
local at = 1
request = function()
    at = (at + 256) % (#pool - 256)
    return wrk.format(nil, {path}, nil, pool:sub(at, at + 255))
end
"""


def saturating_load(deployment: Deployment) -> wrk.Load:
    """Sends random 256-byte values to the leader: to one partition, or to 100,000 keys."""
    cluster = deployment.cluster
    pool = deployment.directory / "values"
    pool.write_bytes(base64.b64encode(random.randbytes(POOL_BYTES)))
    method, path, _ = cluster.write_request("orders", "")
    path_expression = f'"{path}"' if cluster.service == "broker" else f'"{path}" .. math.random(100000)'
    script = SCRIPT.format(token=cluster.token, pool=pool, path=path_expression)
    return wrk.Load(method, f"http://{cluster.leader('orders').addresses['listen']}", script=script)


def measure_rate(service: str, seconds: int, *, is_archived: bool) -> float:
    with deploy(partial(Cluster, service)) as deployment:
        if is_archived:
            deployment.start_archiving()
        load = saturating_load(deployment)
        load.run(WARMUP_SECONDS, deployment.directory)
        _, rate = load.run(seconds, deployment.directory)
        if is_archived:
            deployment.stop_archiving()
        return rate


def print_rates(services: Sequence[str], runs: int, seconds: int) -> None:
    print("\n| Service | Writes per second | While archiving | Ratio | Ratio of each pair of runs |")
    print("| --- | --- | --- | --- | --- |")
    for service in services:
        plain = []
        archived = []
        for _ in range(runs):
            plain.append(measure_rate(service, seconds, is_archived=False))
            archived.append(measure_rate(service, seconds, is_archived=True))
        pairs = ", ".join(f"{slower / faster:.2f}" for faster, slower in zip(plain, archived, strict=True))
        plain_rate = statistics.median(plain)
        archived_rate = statistics.median(archived)
        ratio = archived_rate / plain_rate
        print(f"| {service} | {plain_rate:,.0f} | {archived_rate:,.0f} | {ratio:.2f} | {pairs} |", flush=True)


def measure_loss(service: str, seconds: int) -> float:
    """Returns the age of the oldest missing write of one further client, which notes each acknowledgement."""
    with deploy(partial(Cluster, service)) as deployment, ThreadPoolExecutor() as threads:
        deployment.start_archiving()
        saturation = threads.submit(saturating_load(deployment).run, seconds + 2, deployment.directory)
        probe = Load(deployment.cluster)
        try:
            # The loss depends on the time since the archiver's last poll.
            time.sleep(seconds + random.random())
            if saturation.done():
                raise RuntimeError(f"the load has ended before the kill: {saturation.exception()}")
            killed_at = time.time()
            deployment.cluster.kill()
        finally:
            probe.stop()
        if not probe.acknowledged:
            raise RuntimeError("the cluster has acknowledged no write")
        deployment.archive.stop_archiver()
        restored = deployment.archive.restore(service, deployment.directory / "restored", "latest")
        try:
            records = restored.records("load")
        finally:
            restored.kill()
        missing = [at for record, at in probe.acknowledged.items() if record not in records]
        return killed_at - min([*missing, killed_at])


def print_losses(services: Sequence[str], runs: int, seconds: int) -> None:
    print("\n| Service | Age of the oldest missing write, in each run |")
    print("| --- | --- |")
    for service in services:
        losses = ", ".join(f"{measure_loss(service, seconds):.2f} s" for _ in range(runs))
        print(f"| {service} | {losses} |", flush=True)
