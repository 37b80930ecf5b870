"""Loads a server with `wrk`, gives a proxy its upstream, and reads the CPU time of a process."""

import os
import re
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

BODY = "x" * 256


@dataclass
class Load:
    """One request at a time on each connection. A request that is not a `GET` has the body `BODY`."""

    method: str
    url: str
    connections: int = 64
    launcher: Sequence[str] = ()
    script: str = ""
    """Further Lua code, which can replace the request."""

    def run(self, seconds: int, directory: Path) -> tuple[int, float]:
        """Returns the number of requests and their rate. Fails if any request failed."""
        body = "" if self.method == "GET" else f'wrk.body = "{BODY}"'
        script = directory / "request.lua"
        script.write_text(f'wrk.method = "{self.method}"\n{body}\n{self.script}')
        options = ["-t1", f"-c{self.connections}", f"-d{seconds}", "--timeout", "30", "-s", str(script)]
        command = [*self.launcher, "wrk", *options, self.url]
        output = subprocess.run(command, check=True, capture_output=True, text=True).stdout
        result = re.search(r"(\d+) requests in .*Requests/sec:\s*([\d.]+)", output, re.DOTALL)
        if result is None or "Non-2xx" in output or "Socket errors" in output:
            raise RuntimeError(f"requests failed:\n{output}")
        return int(result[1]), float(result[2])


@contextmanager
def nginx(port: int, launcher: Sequence[str] = ()) -> Iterator[None]:
    """Runs an upstream that responds to every request with `BODY`."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "nginx.conf").write_text(
            "daemon off; master_process off; pid nginx.pid; events {}"
            " http { access_log off; keepalive_requests 100000000;"
            + "".join(f" {kind}_temp_path .;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
            + f' server {{ listen 127.0.0.1:{port}; return 200 "{BODY}"; }} }}'
        )
        with subprocess.Popen([*launcher, "nginx", "-p", directory, "-c", "nginx.conf", "-e", "stderr"]) as process:
            try:
                yield
            finally:
                process.kill()


def cpu_seconds(pid: int) -> tuple[float, float]:
    """Returns the CPU time of a process in user space and in the kernel."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
    ticks = os.sysconf("SC_CLK_TCK")
    return int(fields[11]) / ticks, int(fields[12]) / ticks
