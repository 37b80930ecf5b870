"""A TUN device that returns each IPv4 packet after a delay: `delay.py DEVICE DELAY_SECONDS JITTER_SECONDS`.

It replaces netem, which some kernels lack. Unlike a TCP relay, it also delays handshakes and acknowledgements.
"""

import fcntl
import heapq
import itertools
import os
import random
import select
import struct
import sys
import time

TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000
MAX_PACKET_BYTES = 65535
SOURCE_AND_DESTINATION = slice(12, 20)


def relay(device: int, delay_seconds: float, jitter_seconds: float) -> None:
    """Keeps the packets of each link in order, because TCP would take reordering for loss."""
    pending: list[tuple[float, int, bytes]] = []
    last_due: dict[bytes, float] = {}
    for sequence in itertools.count():
        timeout = max(0, pending[0][0] - time.monotonic()) if pending else None
        readable, _, _ = select.select([device], [], [], timeout)
        if readable:
            packet = os.read(device, MAX_PACKET_BYTES)
            link = packet[SOURCE_AND_DESTINATION]
            due = time.monotonic() + delay_seconds + random.uniform(-jitter_seconds, jitter_seconds)
            last_due[link] = max(due, last_due.get(link, 0))
            heapq.heappush(pending, (last_due[link], sequence, packet))
        while pending and pending[0][0] <= time.monotonic():
            _, _, packet = heapq.heappop(pending)
            os.write(device, packet)


def main(name: str, delay_seconds: str, jitter_seconds: str) -> None:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    print("started", flush=True)
    relay(device, float(delay_seconds), float(jitter_seconds))


if __name__ == "__main__":
    main(*sys.argv[1:])
