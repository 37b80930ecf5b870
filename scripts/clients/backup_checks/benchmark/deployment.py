"""A temporary cluster with its archive."""

import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from clients.backup_checks.archive import Archive
from clients.backup_checks.cluster import Cluster


@dataclass
class Deployment:
    directory: Path
    cluster: Cluster
    archive: Archive

    def start_archiving(self) -> None:
        self.archive.start_archiver(self.cluster)
        self.archive.await_present()

    def stop_archiving(self) -> None:
        """Fails if the archiver has fallen so far behind that it needed another base."""
        self.archive.await_present()
        self.archive.stop_archiver()
        if len(self.archive.query("list")["sets"]) != 1:
            raise RuntimeError(f"the archiver did not keep up:\n{self.archive.log.read_text()}")


@contextmanager
def deploy(create_cluster: Callable[[Path], Cluster]) -> Iterator[Deployment]:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cluster = create_cluster(directory / "original")
        stack.callback(cluster.kill)
        cluster.start()
        cluster.create_collections()
        archive = Archive(str(directory / "archive"), directory)
        stack.callback(archive.kill_archiver)
        yield Deployment(directory, cluster, archive)
