"""Runs the `sh` blocks of the 0.1.0 preview's manual.

Those blocks show no output. A block passes if each of its commands succeeds and no request gets a 4xx status.
"""

import re
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from qa import ROOT, namespaces
from qa.servers import environment

VERSION = "0.1.0-preview"
TIMEOUT_SECONDS = 300
CURLRC = 'no-progress-meter\nwrite-out = "%{stderr}HTTP status %{http_code}\\n"\n'
CLIENT_ERROR = re.compile(r"HTTP status 4\d\d")


@dataclass
class Page:
    path: str
    blocks: list[int]
    """The blocks to run, from 0. The others build Quartet, need other software, or have placeholders."""
    setup: str = "quartet up --detach"


PAGES = [
    Page("README.md", [2, 3, 4]),
    Page("README.md", [5], "quartet up --detach --nodes 3"),
    Page("crates/chassis/docs/security.md", [0], ":"),
    Page("services/broker/docs/compaction.md", [0]),
    Page("services/broker/docs/partitions.md", [0]),
    Page("services/broker/docs/requests.md", [0]),
    Page("services/broker/docs/webhooks.md", [0]),
    Page("services/coordinator/docs/members.md", [0, 1, 2, 3, 4], ":"),
    Page("services/gateway/docs/later.md", [0]),
    Page("services/gateway/docs/routes.md", [0]),
]


def check(source: Path, page: Page) -> list[str]:
    text = (source / page.path).read_text(encoding="utf-8")
    blocks = re.findall(r"^```sh\n(.*?)^```$", text, flags=re.MULTILINE | re.DOTALL)
    script = "\n".join([page.setup, *(blocks[number] for number in page.blocks)])
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        Path(directory, ".curlrc").write_text(CURLRC)
        Path(directory, "page.sh").write_text(script.replace("/tmp/", "./"))
        enable_loopback = [sys.executable, "-m", "qa.namespaces"]
        session = subprocess.run(
            [*namespaces.UNSHARE, *enable_loopback, "bash", "-ex", "page.sh"],
            cwd=directory,
            env=environment() | {"HOME": directory, "PYTHONPATH": str(ROOT / "scripts")},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
    if session.returncode == 0 and not CLIENT_ERROR.search(session.stdout):
        return []
    return [f"{page.path}: exit status {session.returncode}\n{session.stdout}"]
