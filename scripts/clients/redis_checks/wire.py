"""A client that keeps the type of each reply, which the libraries hide."""

import socket


class Connection:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), 60)
        self.replies = self.socket.makefile("rb")

    def close(self):
        self.replies.close()
        self.socket.close()

    def send(self, *commands):
        words = [[word if isinstance(word, bytes) else str(word).encode() for word in it] for it in commands]
        parts = [b"*%d\r\n" % len(it) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in it) for it in words]
        self.socket.sendall(b"".join(parts))

    def receive(self):
        """Returns the type's character and the value."""
        line = self.replies.readline()
        kind, text = line[:1].decode(), line[1:-2]
        if not line:
            raise ConnectionError("the server closed the connection")
        if kind in "$=" and text != b"-1":
            return kind, self.replies.read(int(text) + 2)[:-2]
        if kind in "*~%>" and text != b"-1":
            return kind, [self.receive() for _ in range(int(text) * (2 if kind == "%" else 1))]
        return (kind, text) if kind not in "$*" else (kind, None)

    def call(self, *command):
        self.send(command)
        return self.receive()
