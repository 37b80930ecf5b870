"""A minimal HTTP/1.1 client for asyncio: the standard library has none, and 2,000 threads would distort latencies."""

import asyncio
from dataclasses import dataclass
from typing import Self

from qa.servers import Response


@dataclass
class Connection:
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    @classmethod
    async def open(cls, port: int) -> Self:
        return cls(*await asyncio.open_connection("127.0.0.1", port, limit=1 << 20))

    async def request(self, method: str, path: str, body: bytes = b"") -> Response:
        """Fails unless the status is 200."""
        head = f"{method} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {len(body)}\r\n\r\n"
        self.writer.write(head.encode() + body)
        status, *lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().lower().strip().split("\r\n")
        headers = {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}
        length = headers.get("content-length")
        content = await (self.reader.readexactly(int(length)) if length else self.read_chunks())
        if status.split()[1] != "200":
            raise RuntimeError(f"{method} {path} returned {status}: {content!r}")
        return Response(200, headers, content)

    async def read_chunks(self) -> bytes:
        chunks = []
        while True:
            size = int(await self.reader.readline(), 16)
            chunks.append((await self.reader.readexactly(size + 2))[:-2])
            if size == 0:
                return b"".join(chunks)
