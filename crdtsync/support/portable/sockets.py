"""Binds and waits for one socket, wakes an event loop, and notices a dead line."""

from __future__ import annotations

import ctypes
import os
import select
import socket
import struct
import sys
from contextlib import suppress

from crdtsync.support.portable import waits

NO_SIGPIPE = int(getattr(socket, "MSG_NOSIGNAL", 0))  # a program may have given that signal its default action back
BYTES_RECEIVED = struct.Struct("128xQ")  # in Linux's `tcp_info`
WAKEUPS_AT_ONCE = 64


def is_readable(descriptor: int, seconds: float) -> bool:
    """Wait so long at most for a socket's data or its end, and return whether either came."""
    if sys.platform == "win32":
        return bool(select.select([descriptor], [], [], max(seconds, 0))[0])
    poll = select.poll()  # `select` fails on descriptors from 1024
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(max(seconds, 0) * 1000))


def receive(connection: socket.socket, size: int) -> bytes:
    """Read like `recv` from a socket that blocks, in a way that Ctrl+C can end."""
    if not waits.SIGNALS_END_WAITS:

        def is_ready_within(seconds: float | None) -> bool:
            descriptor = connection.fileno()  # it is negative once another thread has closed the socket
            return descriptor < 0 or is_readable(descriptor, seconds or 0)

        if not waits.wait_until(is_ready_within, connection.gettimeout()):
            raise TimeoutError("timed out")
    return connection.recv(size)


def ignore_closed_connections(listener: socket.socket) -> None:
    """Let a socket bind a port on which only closed connections remain."""
    if sys.platform != "win32":  # Windows does so anyway.  The option would let it take a port that is in use
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def probe_silent_line(connection: socket.socket, *, idle: int, interval: int, count: int, dead_after: int) -> None:
    """Set the keepalive options of a TCP socket, as far as the system has them.  The times are in seconds."""
    options = {
        "TCP_KEEPIDLE": idle,
        "TCP_KEEPALIVE": idle,  # its name on macOS
        "TCP_KEEPINTVL": interval,
        "TCP_KEEPCNT": count,
        "TCP_USER_TIMEOUT": dead_after * 1000,
    }
    for name, value in options.items() if connection.family in (socket.AF_INET, socket.AF_INET6) else ():
        if hasattr(socket, name):
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def bytes_received(descriptor: int) -> int:
    """Return the kernel's count for a TCP socket of another library.  It is 0 for other sockets, and outside Linux."""
    if sys.platform != "linux" or not hasattr(socket, "TCP_INFO"):
        return 0
    borrowed = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK, 0, descriptor)
    try:
        (count,) = BYTES_RECEIVED.unpack(borrowed.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, BYTES_RECEIVED.size))
        return int(count)
    except (OSError, struct.error):
        return 0
    finally:
        borrowed.detach()


class _PipeWakeup:
    """Makes the descriptor `readable` ready from any thread, which keeps the GIL meanwhile."""

    def __init__(self) -> None:
        self.readable, self._writable = os.pipe()
        os.set_blocking(self.readable, False)
        os.set_blocking(self._writable, False)  # a full pipe wakes the loop just as well
        libc = ctypes.PyDLL(None)  # its functions do not release the GIL
        self._read, self._write, self._buffer = libc.read, libc.write, ctypes.create_string_buffer(WAKEUPS_AT_ONCE)
        self._read.argtypes = self._write.argtypes = (ctypes.c_int, ctypes.c_char_p, ctypes.c_size_t)

    def wake(self) -> None:
        self._write(self._writable, b"\0", 1)

    def clear(self) -> None:
        self._read(self.readable, self._buffer, WAKEUPS_AT_ONCE)

    def close(self) -> None:
        os.close(self.readable)
        os.close(self._writable)


class _SocketWakeup:
    """Does the same on Windows, where a selector takes only sockets."""

    def __init__(self) -> None:
        self._reading, self._writing = socket.socketpair()
        self._reading.setblocking(False)
        self._writing.setblocking(False)
        self._writing.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.readable = self._reading.fileno()

    def wake(self) -> None:
        with suppress(BlockingIOError):
            self._writing.send(b"\0")

    def clear(self) -> None:
        with suppress(BlockingIOError):
            self._reading.recv(WAKEUPS_AT_ONCE)

    def close(self) -> None:
        self._reading.close()
        self._writing.close()


Wakeup = _SocketWakeup if sys.platform == "win32" else _PipeWakeup
