"""Measures request rates with wrk."""

import subprocess
import tempfile
import time
from dataclasses import dataclass

from .catalog import Shape

CONNECTIONS = 64
SHAPE = Shape(services=100, instances=10)

# Every value is new, because writing a key's current value changes nothing.
PUT = """
local count, padding = 0, string.rep("x", 224)
function request()
  count = count + 1
  return wrk.format("PUT", "/v1/kv/bench/" .. count % 10000, nil, string.format("%s%s%012d", padding, run, count))
end
"""
HEALTH = """
local count, requests = 0, {}
function init()
  for i = 0, services - 1 do
    requests[i] = wrk.format("GET", "/v1/health/service/service-" .. i .. "?passing&" .. mode)
  end
end
function request()
  count = count + 1
  return requests[count % services]
end
"""
SUMMARY = """
function done(summary, latency)
  local e = summary.errors
  local errors = e.connect + e.read + e.write + e.status + e.timeout
  print(summary.requests / summary.duration * 1e6, latency:percentile(99) / 1000, errors)
end
"""
WORKLOADS = {
    "KV put, 256 bytes": PUT,
    **{
        f"Health query, {SHAPE.instances} instances, `{mode}`": f'services, mode = {SHAPE.services}, "{mode}"{HEALTH}'
        for mode in ("consistent", "stale")
    },
}


@dataclass
class Throughput:
    rate: float
    p99_ms: float


def measure(port: int, workload: str, seconds: int) -> Throughput:
    """Fails if any request failed."""
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as script:
        script.write(f'run = "{time.time_ns():020}"\n{WORKLOADS[workload]}{SUMMARY}')
        script.flush()
        options = ["-t1", f"-c{CONNECTIONS}", f"-d{seconds}", "--timeout", "30", "-s", script.name]
        command = ["wrk", *options, f"http://127.0.0.1:{port}"]
        output = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    rate, p99_ms, errors = map(float, output.splitlines()[-1].split())
    if errors or not rate:
        raise RuntimeError(f"requests failed:\n{output}")
    return Throughput(rate, p99_ms)
