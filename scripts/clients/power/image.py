"""The durable image of a directory tree, by the rules of POSIX.

The sync of a file stores its content but not its name. The sync of a directory stores its names but not their content.
"""

import os
import shutil
from contextlib import suppress
from pathlib import Path
from random import Random

PAGE_BYTES = 4096


class Inode:
    def __init__(self, path: Path) -> None:
        # While the descriptor is open, no other file gets the inode's number.
        self.descriptor = os.open(path, os.O_RDONLY)
        self.path = descriptor_path(self.descriptor)
        self.names: dict[str, Inode] = {}
        self.size = 0
        self.content = bytearray()
        """Zeros follow it up to `size`."""
        self.written: list[range] = []
        """The positioned writes since the last sync. They save a copy of a whole log segment per sync."""

    def unsynced(self) -> list[tuple[int, bytes]]:
        """Returns the offset and the data of each chunk that a sync would store."""
        if self.path.is_dir():
            return []
        status = self.path.stat()
        is_hole = status.st_blocks == 0 and status.st_size > PAGE_BYTES
        ranges = self.written or [range(0 if is_hole else status.st_size)]
        return [(part.start, os.pread(self.descriptor, len(part), part.start)) for part in ranges]

    def store(self, chunks: list[tuple[int, bytes]]) -> None:
        for offset, data in chunks:
            self.content += bytes(max(0, offset - len(self.content)))
            self.content[offset : offset + len(data)] = data
        self.size = self.path.stat().st_size
        del self.content[self.size :]
        self.written.clear()

    def store_some_pages(self, random: Random) -> None:
        pages = []
        for offset, data in self.unsynced():
            for start in range(0, len(data), PAGE_BYTES):
                if random.random() < 0.5:
                    pages.append((offset + start, data[start : start + PAGE_BYTES]))
        self.store(pages)


class Image:
    def __init__(self, root: Path) -> None:
        root.mkdir()
        self.root = root
        self.inodes: dict[int, Inode] = {}

    def inode(self, path: Path) -> Inode:
        opened = Inode(path)
        known = self.inodes.setdefault(opened.path.stat().st_ino, opened)
        if known is not opened:
            os.close(opened.descriptor)
        return known

    def sync(self, inode: Inode) -> None:
        if not inode.path.is_dir():
            inode.store(inode.unsynced())
            return
        # Another thread of the service may rename or remove a file during the listing.
        while True:
            with suppress(FileNotFoundError):
                inode.names = {path.name: self.inode(path) for path in inode.path.iterdir()}
                return

    def write_back_some(self, random: Random) -> None:
        """Stores random directories and pages, as the kernel may do at any time."""
        for path in sorted(self.root.rglob("*")):
            if path.is_file():
                self.inode(path).store_some_pages(random)
            elif random.random() < 0.5:
                self.sync(self.inode(path))

    def restore(self) -> None:
        """Replaces the tree with its image."""
        root = self.inode(self.root)
        previous = self.inodes
        self.inodes = {}
        shutil.rmtree(self.root)
        self.create(self.root, root)
        for inode in previous.values():
            os.close(inode.descriptor)

    def create(self, path: Path, source: Inode) -> Inode:
        if source.path.is_dir():
            path.mkdir()
        else:
            path.write_bytes(source.content)
            os.truncate(path, source.size)
        inode = self.inode(path)
        inode.size = source.size
        inode.content = source.content
        inode.names = {name: self.create(path / name, child) for name, child in source.names.items()}
        return inode

    def close(self) -> None:
        for inode in self.inodes.values():
            os.close(inode.descriptor)
        self.inodes.clear()


def descriptor_path(descriptor: int) -> Path:
    return Path(f"/proc/self/fd/{descriptor}")
