"""A disk that performs the syncs of one process on an image, and stops at a chosen sync."""

import os
import socket
import subprocess
import threading
import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

from .image import Image, Inode, descriptor_path


@dataclass
class Sync:
    path: str
    """Relative to the disk's root."""
    thread: str
    inode: Inode


class Stop(Enum):
    """The moment at which the disk stops. In both cases, the sync never returns."""

    BEFORE = "before"
    AFTER = "after"


Trigger = Callable[[Sync], Stop | None]


class Disk:
    def __init__(self, root: Path) -> None:
        library = root.with_name("report_syncs.so")
        source = Path(__file__).with_name("report_syncs.c")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
        self.address = f"power-{uuid.uuid4()}"
        self.environment = {"LD_PRELOAD": str(library), "POWER_DISK_SOCKET": self.address}
        self.image = Image(root.resolve())
        self.trigger: Trigger = lambda _: None
        self.ignores: Callable[[Sync], bool] = lambda _: False
        """Selects syncs that succeed without an effect, for a known-bad run."""
        self.stopped_at: str | None = None

    def attach(self) -> None:
        """Starts to serve a new process."""
        self.stopped_at = None
        self.listener = socket.create_server(f"\0{self.address}", family=socket.AF_UNIX)
        self.server = threading.Thread(target=self.serve, daemon=True)
        self.server.start()

    def detach(self) -> None:
        """Stops serving a process that has exited."""
        if self.server.is_alive():
            self.listener.shutdown(socket.SHUT_RDWR)
        self.server.join()
        self.listener.close()
        self.trigger = lambda _: None

    def serve(self) -> None:
        while self.stopped_at is None:
            try:
                connection, _ = self.listener.accept()
            except OSError:
                return
            with connection, suppress(ConnectionError):
                report, descriptors, _, _ = socket.recv_fds(connection, 64, 1)
                for descriptor in descriptors:
                    self.handle(report.decode(), descriptor_path(descriptor))
                    os.close(descriptor)
                if self.stopped_at is None:
                    connection.send(b".")
                else:
                    # Wait for the end of the process.
                    connection.recv(1)

    def handle(self, report: str, file: Path) -> None:
        offset, length, thread = report.split(" ", 2)
        inode = self.image.inode(file)
        if int(length) > 0:
            inode.written.append(range(int(offset), int(offset) + int(length)))
            return
        sync = Sync(os.path.relpath(file.readlink(), self.image.root), thread, inode)
        stop = self.trigger(sync)
        if stop is not Stop.BEFORE and not self.ignores(sync):
            self.image.sync(inode)
        if stop is not None:
            self.stopped_at = f"{stop.value} the sync of {sync.path} by {thread}"
