"""Private network and PID namespaces.

A check that runs in them can use fixed ports, and the kernel stops every server that it started when
it exits. `python3 -m qa.namespaces COMMAND...` runs another program in them.
"""

import fcntl
import os
import socket
import struct
import subprocess
import sys

UNSHARE = ["unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
SIOCSIFFLAGS = 0x8914
IFF_UP = 0x1


def available() -> bool:
    try:
        return subprocess.run([*UNSHARE, "true"], capture_output=True, check=False).returncode == 0
    except FileNotFoundError:
        return False


def enable_loopback() -> None:
    with socket.socket() as probe:
        fcntl.ioctl(probe, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))


def enter_if_available() -> None:
    """Restarts this program in new namespaces, unless the system forbids them."""
    has_only_loopback = [name for _, name in socket.if_nameindex()] == ["lo"]
    if os.getpid() == 1 and has_only_loopback:
        enable_loopback()
    elif available():
        os.execvp(UNSHARE[0], [*UNSHARE, sys.executable, *sys.orig_argv[1:]])


if __name__ == "__main__":
    enter_if_available()
    os.execvp(sys.argv[1], sys.argv[1:])
