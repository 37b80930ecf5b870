"""Measures commands on data that fits into memory next to Redis: pipelines, scripts, REST puts and disk bytes."""

import json
import time
from dataclasses import replace

from .rates import KEYS, RATES_HEADER, Sample, Server, Workload, compare_rates, print_rates, started_servers

CONNECTIONS = 50
PIPELINE = 16
VALUE = "x" * 100
MEMBERS = 300_000
MEMBERS_PER_COMMAND = 500
REQUESTS = 60_000
# Within this time, the replica writes its changes to the storage engine.
CHECKPOINT_SECONDS = 11
ONE_CALL = "return redis.call('INCR', KEYS[1])"
HUNDRED_CALLS = "for i = 1, 100 do redis.call('GET', KEYS[1]) end"


def with_pipelines(workload: Workload) -> list[Workload]:
    name = f"{workload.name}, pipelines of {PIPELINE}"
    return [workload, replace(workload, name=name, requests=4 * workload.requests, pipeline=PIPELINE)]


def load_script(servers: list[Server], script: str) -> str:
    """Returns the start of the command that runs `script` with one key."""
    digests = [server.cluster.run("redis-cli", "-p", str(server.port), "SCRIPT", "LOAD", script) for server in servers]
    return f"EVALSHA {digests[0].strip()} 1"


def add_members(first: int) -> str:
    pairs = (f"{number} member:{number:012}" for number in range(first, first + MEMBERS_PER_COMMAND))
    return f"ZADD zset {' '.join(pairs)}"


def compare_rest_puts(runs: int, server: Server) -> None:
    """`quartet bench` has the load generator for HTTP, and starts servers of its own."""
    command = (
        f"quartet --output json bench replica --only one-node --seconds 1 --runs {runs} --connections {CONNECTIONS} "
        "--redis-server redis-server --redis-benchmark redis-benchmark"
    )
    samples = {}
    for row in json.loads(server.cluster.run(*command.split()))["one_node"]:
        median = row["median"]
        if median["errors"]:
            raise RuntimeError(f"{median['errors']} requests to {row['system']} failed")
        samples[row["system"]] = Sample(median["requests_per_second"], sum(median["cpu_us_per_request"]["servers"]))
    print_rates("REST put against `SET`, 256 bytes", samples["quartet"], samples["redis"])


def compare_with_disk_bytes(runs: int, servers: list[Server], workload: Workload) -> str:
    """Prints the rates, and returns the row with the bytes per command, including those of the next checkpoint."""
    before = {server.pid: server.written_bytes() for server in servers}
    compare_rates(runs, servers, [workload])
    time.sleep(CHECKPOINT_SECONDS)
    ours, theirs = ((server.written_bytes() - before[server.pid]) / (runs * workload.requests) for server in servers)
    if theirs == 0:
        raise RuntimeError("Linux has counted no disk writes; the target directory must be on a disk")
    return f"| {workload.name} | {ours:,.0f} | {theirs:,.0f} | {ours / theirs:.1f}× |"


def report(runs: int, scale: float) -> None:
    """Prints both tables. `scale` multiplies the numbers of keys, members and requests."""
    keys = round(KEYS * scale)
    members = round(MEMBERS * scale)

    def workload(name: str, command: str, requests: int = REQUESTS, numbers: int = keys) -> Workload:
        return Workload(name, [command], round(requests * scale), numbers, connections=CONNECTIONS)

    with started_servers() as servers:
        for server in servers:
            server.load(f"SET key:{number:012} {VALUE}" for number in range(keys))
            server.load(map(add_members, range(0, members, MEMBERS_PER_COMMAND)))
        time.sleep(CHECKPOINT_SECONDS)
        print(RATES_HEADER)
        compare_rates(runs, servers, with_pipelines(workload("`GET`", "GET key:__rand_int__")))
        zadd = workload(f"`ZADD`, {members:,} members", "ZADD zset __rand_int__ member:__rand_int__", 30_000, members)
        disk_rows = [compare_with_disk_bytes(runs, servers, variant) for variant in with_pipelines(zadd)]
        others = [
            *with_pipelines(workload("`SET`", f"SET key:__rand_int__ {VALUE}")),
            workload("A script with one `INCR`", f"{load_script(servers, ONE_CALL)} counter:__rand_int__", 30_000),
            workload("A script with 100 `GET`s", f"{load_script(servers, HUNDRED_CALLS)} key:__rand_int__", 5_000),
        ]
        compare_rates(runs, servers, others)
        compare_rest_puts(runs, servers[0])
        print("\n| Bytes to disk per command | Quartet | Redis | Ratio |\n| --- | --- | --- | --- |")
        print(*disk_rows, sep="\n")
