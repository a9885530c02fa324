"""A client that shows replies as they are on the wire, with their types. Libraries convert too much."""

import socket
from typing import NamedTuple

TIMEOUT = 60


class Error(NamedTuple):
    text: str


class Status(NamedTuple):
    text: str


class Members(NamedTuple):
    """A set of RESP3."""

    items: list


class Null(NamedTuple):
    spelling: bytes


OK, QUEUED = Status("OK"), Status("QUEUED")
NULL, NULL_ARRAY = Null(b"$-1"), Null(b"*-1")


def words(command):
    """A command is text with spaces between its words, or a list."""
    parts = command.split() if isinstance(command, str) else command
    return [part if isinstance(part, bytes) else str(part).encode() for part in parts]


def encode(command):
    parts = words(command)
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts)


class Wire:
    def __init__(self, address, tls=None):
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self._file = self.socket.makefile("rb")

    def __call__(self, *command):
        """Send one command, as one text or word by word, and return its reply."""
        return self.pipeline(command[0] if len(command) == 1 else command)[0]

    def pipeline(self, *commands):
        self.socket.sendall(b"".join(map(encode, commands)))
        return [self.read() for _ in commands]

    def read(self):
        """Raises EOFError if the server has closed the connection."""
        line = self._file.readline()
        if not line:
            raise EOFError
        kind, rest = line[:1], line[1:-2]
        if line[:-2] in (b"$-1", b"*-1", b"_"):
            return Null(line[:-2])
        if kind in b"+-":
            return (Status if kind == b"+" else Error)(rest.decode(errors="replace"))
        if kind == b":":
            return int(rest)
        if kind == b",":
            return float(rest)
        if kind == b"#":
            return rest == b"t"
        if kind in b"$=":
            return self._file.read(int(rest) + 2)[:-2]
        if kind == b"%":
            return {self.read(): self.read() for _ in range(int(rest))}
        items = [self.read() for _ in range(int(rest))]
        return {b"*": items, b"~": Members(items)}[kind]

    def rest(self):
        """Return all bytes up to the end of the connection."""
        return self._file.read()

    def is_closed(self):
        """Wait for the end of the connection, and return whether no reply came before it."""
        try:
            return self._file.read() == b""
        except ConnectionResetError:
            return True

    def scan(self, *command, options=()):
        """Return all that a SCAN, HSCAN or SSCAN finds."""
        cursor, found = b"0", []
        while True:
            cursor, some = self(*command, cursor, *options)
            found += some
            if cursor == b"0":
                return found

    def close(self):
        self._file.close()
        self.socket.close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


def refused(reply, text):
    """Return whether a reply is an error that contains `text`."""
    return isinstance(reply, Error) and text in reply.text
