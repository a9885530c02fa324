"""Connects the processes of one machine through a name in a directory.  All functions raise OSError.

On Unix the name is that of a socket.  Python has no such sockets on Windows, so there it is a file with a port on
loopback and two secrets.  The caller sends the first, and the listener answers with the second.  So neither side trusts
a process that cannot read the file, such as one that has taken the port of a killed listener.
"""

from __future__ import annotations

import errno
import os
import secrets
import socket
import struct
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from crdtsync.support.portable.files import open_to_writers

HAS_UNIX_SOCKETS = sys.platform != "win32"
PATH_BYTES_MAX = 107 if sys.platform == "linux" else 103  # in the address of a socket
OWN_DESCRIPTORS = "/proc/self/fd"  # only Linux has this folder
SECRET_BYTES = 16
PORT_FILE = struct.Struct(f">H{SECRET_BYTES}s{SECRET_BYTES}s")
PROOF_SECONDS = 1.0  # for which a listener waits for a caller's secret


def exists(path: Path) -> bool:
    """Return whether a listener has this name.  A killed one leaves it behind."""
    return path.is_socket() if HAS_UNIX_SOCKETS else path.is_file()


def dial(path: Path, timeout: float | None) -> socket.socket:
    """Connect to a listener.  Raises FileNotFoundError or ConnectionRefusedError if there is none."""
    dialled = socket.socket(socket.AF_UNIX if HAS_UNIX_SOCKETS else socket.AF_INET)
    try:
        dialled.settimeout(timeout)
        if HAS_UNIX_SOCKETS:
            with _short_path(path) as address:
                dialled.connect(address)
        else:
            _connect_to_port(dialled, path)
    except BaseException:
        dialled.close()
        raise
    return dialled


def listen(path: Path, backlog: int) -> socket.socket:
    """Listen under a free name, for the users who may write its directory."""
    listener = socket.socket(socket.AF_UNIX) if HAS_UNIX_SOCKETS else _PortListener()
    try:
        if isinstance(listener, _PortListener):
            listener.listen_as(path, backlog)
        else:
            with _short_path(path) as address:
                listener.bind(address)
            open_to_writers(path, path.parent)  # nobody can connect before it listens
            listener.listen(backlog)
    except BaseException:
        listener.close()
        raise
    return listener


def send_datagram(address: str, data: bytes) -> None:
    """Send a message to a socket of Unix, such as systemd's."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
        channel.sendto(data, address)


@contextmanager
def _short_path(path: Path) -> Iterator[str]:
    """Yield a path that fits into a socket's address, however deep the directory lies."""
    if len(os.fsencode(path)) <= PATH_BYTES_MAX:
        yield str(path)
    elif os.path.isdir(OWN_DESCRIPTORS):
        opened = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
        try:
            yield f"{OWN_DESCRIPTORS}/{opened}/{path.name}"
        finally:
            os.close(opened)
    else:
        with TemporaryDirectory(dir="/tmp") as folder:  # the user's own temporary folder may lie deep too
            (link := Path(folder, "link")).symlink_to(path.parent.absolute())
            yield str(link / path.name)


def _connect_to_port(dialled: socket.socket, path: Path) -> None:
    nobody = ConnectionRefusedError(errno.ECONNREFUSED, "Nothing listens under this name", str(path))
    if len(content := path.read_bytes()) != PORT_FILE.size:  # it is being written
        raise nobody
    port, ours, theirs = PORT_FILE.unpack(content)
    try:
        dialled.connect(("127.0.0.1", port))
    except TimeoutError:  # Windows takes two seconds to refuse, but connects at once even to a listener that hangs
        raise nobody from None
    if not _exchange(dialled, ours, theirs):
        raise nobody


def _exchange(connection: socket.socket, sent: bytes, expected: bytes) -> bool:
    """Send a secret, if there is one, and return whether the expected one comes back."""
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    received = b""
    with suppress(ConnectionError):
        connection.sendall(sent)
        while len(received) < SECRET_BYTES and (part := connection.recv(SECRET_BYTES - len(received))):
            received += part
    return secrets.compare_digest(received, expected)


class _PortListener(socket.socket):
    """Accepts only the callers that have read its file."""

    def listen_as(self, path: Path, backlog: int) -> None:
        self._theirs, self._ours = secrets.token_bytes(SECRET_BYTES), secrets.token_bytes(SECRET_BYTES)
        self.bind(("127.0.0.1", 0))
        self.listen(backlog)
        path.write_bytes(PORT_FILE.pack(self.getsockname()[1], self._theirs, self._ours))

    def accept(self) -> tuple[socket.socket, Any]:
        while True:
            connection, address = super().accept()
            with suppress(OSError):
                connection.settimeout(PROOF_SECONDS)
                if _exchange(connection, b"", self._theirs):
                    connection.sendall(self._ours)
                    connection.settimeout(None)
                    return connection, address
            connection.close()
