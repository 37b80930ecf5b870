"""Java programs that run in the background of a test."""

import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Self

from qa import ROOT
from qa.servers import environment, wait_until

from .cluster import TOOLS
from .sites import SMALL_JVM, WAIT_SECONDS, Site

MIRRORMAKER_FILES = ROOT / "deploy/mirrormaker"
# A condition reads whole topics, so frequent checks would take the CPU from the program.
CHECK_INTERVAL_SECONDS = 1


class JavaProcess:
    """A context manager that runs a program, and adds the end of its log to an exception."""

    def __init__(self, arguments: list[str], variables: dict[str, str]) -> None:
        self.temporary = tempfile.TemporaryDirectory()
        self.directory = Path(self.temporary.name)
        self.log = self.directory / "log"
        logging = ["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-Dorg.slf4j.simpleLogger.showDateTime=true"]
        self.command = ["java", "-XX:TieredStopAtLevel=1", *SMALL_JVM, *logging, "-cp", f"{TOOLS}/java/*", *arguments]
        self.variables = environment() | variables

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        self.kill()
        if error:
            error.add_note(f"The end of the log of {self.command[-2:]}:\n{self.log.read_text()[-8000:]}")
        self.temporary.cleanup()

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                self.command, cwd=self.directory, env=self.variables, stdout=log, stderr=log
            )

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(WAIT_SECONDS)

    def wait_until(self, what: str, condition: Callable[[], bool]) -> None:
        """Fails as soon as the program exits."""

        def holds() -> bool:
            if self.process.poll() is not None:
                raise RuntimeError(f"the program exited with status {self.process.returncode} before {what}")
            if condition():
                return True
            time.sleep(CHECK_INTERVAL_SECONDS)
            return False

        wait_until(what, holds, WAIT_SECONDS)


class MirrorMaker(JavaProcess):
    """MirrorMaker 2 with the configuration files of the migration guide, and the roles that the guide names."""

    def __init__(self, source: Site, target: Site, *further_files: str) -> None:
        variables = {"TARGET_REPLICAS": str(target.replicas)}
        variables |= connection_variables("SOURCE", source, "read")
        variables |= connection_variables("TARGET", target, "admin")
        super().__init__(["org.apache.kafka.connect.mirror.MirrorMaker", "mm2.properties"], variables)
        texts = [(MIRRORMAKER_FILES / name).read_text() for name in ("mm2.properties", *further_files)]
        (self.directory / "mm2.properties").write_text("".join(texts))


def connection_variables(prefix: str, site: Site, role: str) -> dict[str, str]:
    variables = {f"{prefix}_SERVERS": site.bootstrap, f"{prefix}_PROTOCOL": site.protocol}
    if site.tokens:
        variables |= {f"{prefix}_USER": role, f"{prefix}_PASSWORD": site.tokens[role]}
    return variables
