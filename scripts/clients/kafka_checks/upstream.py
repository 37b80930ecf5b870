"""Runs the integration suites of kafka-python and kafka-go against one server on localhost:9092.

suite.sh downloads the suites, and this repository has none of their code.
"""

import os
import subprocess
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

from qa.kafka_server import KafkaCluster
from qa.servers import Node, running

from .cluster import FIRST_PORT, JAVA, TOOLS

# The suite of kafka-go has this address in its source.
PORT = 9092
KAFKA_VERSION = "4.4.0"
SUITES = TOOLS / "upstream"
TEST_TIMEOUT_SECONDS = 180
CONCURRENT_GO_TESTS = 4


@dataclass
class Result:
    outcome: str
    """`passed`, `failed` or `skipped`."""
    output: str


@contextmanager
def quartet() -> Iterator[None]:
    settings = f'kafka.listen = ["127.0.0.1:{PORT}"]\nkafka.advertise = "localhost:{PORT}"'
    nodes = [Node("broker", "b0", FIRST_PORT, settings)]
    with tempfile.TemporaryDirectory() as directory, running(nodes, Path(directory)):
        yield


@contextmanager
def kafka(node_id: int) -> Iterator[None]:
    """One node with the ID that a suite expects, and with an authorizer that allows every request."""
    settings = [
        f"node.id={node_id}",
        f"controller.quorum.voters={node_id}@127.0.0.1:{PORT + 1}",
        f"advertised.listeners=PLAINTEXT://localhost:{PORT}",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:ANONYMOUS",
    ]
    with tempfile.TemporaryDirectory() as directory:
        cluster = KafkaCluster([PORT], Path(directory), JAVA, "\n".join(settings))
        cluster.start()
        with closing(cluster):
            yield


def run_kafka_python() -> dict[str, Result]:
    environment = os.environ | {"KAFKA_URI": f"kafka://localhost:{PORT}", "KAFKA_VERSION": KAFKA_VERSION}
    # The suite requires this directory, but does not use it with an external server.
    environment["KAFKA_ROOT"] = str(SUITES)
    # The package `test` must be that of the suite.
    environment.pop("PYTHONPATH", None)
    with tempfile.TemporaryDirectory() as directory:
        report = Path(directory) / "report.xml"
        options = [f"--junitxml={report}", f"--timeout={TEST_TIMEOUT_SECONDS}", "--timeout-method=signal"]
        options += ["--log-level=WARNING", "--tb=short", "-p", "no:cacheprovider"]
        command = [str(SUITES / "python/bin/python3"), "-m", "pytest", "test/integration", *options]
        subprocess.run(command, cwd=SUITES / "kafka-python", env=environment, stdout=subprocess.DEVNULL, check=False)
        return {case.attrib["name"]: read_case(case) for case in ElementTree.parse(report).iter("testcase")}


def read_case(case: ElementTree.Element) -> Result:
    for child in case:
        if child.tag in ("failure", "error", "skipped"):
            return Result("skipped" if child.tag == "skipped" else "failed", child.text or "")
    return Result("passed", "")


def run_kafka_go() -> dict[str, Result]:
    names = subprocess.check_output([SUITES / "kafka-go.test", "-test.list=^Test"], text=True).split()
    with ThreadPoolExecutor(CONCURRENT_GO_TESTS) as pool:
        return dict(zip(names, pool.map(run_go_test, names), strict=True))


def run_go_test(name: str) -> Result:
    """Each test has its own process, because some of them panic when they fail."""
    # The project's own CI also skips the tests of `net.Conn`.
    environment = os.environ | {"KAFKA_VERSION": KAFKA_VERSION, "KAFKA_SKIP_NETTEST": "1"}
    options = ["-test.v", f"-test.run=^{name}$", f"-test.timeout={TEST_TIMEOUT_SECONDS}s", "-test.parallel=8"]
    finished = subprocess.run(
        [SUITES / "kafka-go.test", *options],
        cwd=SUITES / "kafka-go",
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        check=False,
    )
    if finished.returncode != 0:
        return Result("failed", finished.stdout)
    return Result("skipped" if f"--- SKIP: {name} " in finished.stdout else "passed", "")
