"""Tells which user has a TCP socket of this machine.  All functions raise OSError if the system cannot be asked.

Linux answers through sock_diag(7) in microseconds.  Its tables in /proc take milliseconds, and serve sandboxes without
that interface, and Wine, whose own table takes seconds and lacks owners.  On macOS and Windows, psutil lists the
sockets of processes.  It may miss those of other users, so only a socket that is found proves anything.

A user is named as in a message: "uid 1000", or on Windows by the name of the account.
"""

from __future__ import annotations

import ctypes
import errno
import os
import socket
import struct
import sys
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from functools import cache, lru_cache
from pathlib import Path
from typing import Any, NamedTuple

Address = tuple[str, int]  # IP address and port

ROOT = "uid 0"
ANOTHER_USER = "another user"  # whom the system does not name
MAPPED = "::ffff:"  # begins an IPv4 address in a socket of IPv6
NETLINK, NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY = 16, 4, 20
ONE, ALL = 0x1, 0x301  # NLM_F_REQUEST, and with NLM_F_DUMP
ERROR, DONE = 2, 3
NO_FAILURE = (0, errno.ENOENT)
LISTENING, EVERY_STATE = 10, 0xFFFFFFFF
NO_COOKIE = b"\xff" * 8
HEADER = struct.Struct("=IHH8x")  # nlmsghdr: length, type, flags
REQUEST = struct.Struct("=BB2xI36s4x8s")  # inet_diag_req_v2: family, protocol, states, ends, cookie
ENDS = struct.Struct(">HH16s16s")  # of inet_diag_sockid: both ports, then both addresses
ANSWER = struct.Struct("=BB2x36s24xII")  # inet_diag_msg: family, state, ends, uid, inode
ANSWER_BYTES_MAX = 32 * 1024
PROCESSES_KNOWN = 1024

# Opening a netlink socket costs more than a question.  They are kept by process id, since a fork must not share one.
_idle_channels: defaultdict[int, list[int]] = defaultdict(list)
_process_at: dict[Address, Any] = {}  # where psutil has last found a connected socket


class Socket(NamedTuple):
    local: Address
    remote: Address  # its port is 0 if the socket listens
    user: str


def own_user() -> str:
    """Return the user of this process."""
    if sys.platform == "win32":
        return _own_account()
    return f"uid {os.geteuid()}"


def user_of(local: Address, remote: Address) -> str | None:
    """Return who has the socket at `local` that is connected to `remote`, or None if none is found."""
    local, remote = _plain(local), _plain(remote)
    if _has_sock_diag():
        for _, state, _, uid, _ in _ask_kernel(ONE, local, remote):
            if state != LISTENING:  # without such a connection, the kernel answers with a listener of that port
                return f"uid {uid}"
        return None
    if (proc := _linux_proc()) is not None:
        found = _read_tables(proc, local[1]) or _read_tables(proc, local[1])  # a read can skip a line as others close
    else:
        found = _ask_last_process(local, remote) or _ask_processes(local[1])
    return next((each.user for each in found if each.local == local and each.remote == remote), None)


def sockets_at(port: int) -> list[Socket]:
    """Return the sockets that listen at a port, and their connections."""
    if not _has_sock_diag():
        return _ask_processes(port) if (proc := _linux_proc()) is None else _read_tables(proc, port)
    answers = _ask_kernel(ALL, ("0.0.0.0", port), ("0.0.0.0", 0)) + _ask_kernel(ALL, ("::", port), ("::", 0))
    return [_socket_of(family, ends, uid) for family, _, ends, uid, _ in answers]


def _plain(address: Address) -> Address:
    return address[0].removeprefix(MAPPED), address[1]


# -- Linux


@cache
def _has_sock_diag() -> bool:
    """A kernel without it gives the same answer as for a socket that does not exist, so look for one that does."""
    if sys.platform != "linux":
        return False
    with socket.create_server(("127.0.0.1", 0)) as probe:
        try:
            return bool(_ask_kernel(ONE, probe.getsockname(), ("0.0.0.0", 0)))
        except OSError as error:
            if error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS):
                raise
            return False


@lru_cache(maxsize=1024)
def _request(flags: int, local: Address, remote: Address) -> bytes:
    family = socket.AF_INET6 if ":" in local[0] else socket.AF_INET
    ends = ENDS.pack(local[1], remote[1], socket.inet_pton(family, local[0]), socket.inet_pton(family, remote[0]))
    request = REQUEST.pack(family, socket.IPPROTO_TCP, EVERY_STATE, ends, NO_COOKIE)
    return HEADER.pack(HEADER.size + REQUEST.size, SOCK_DIAG_BY_FAMILY, flags) + request


def _ask_kernel(flags: int, local: Address, remote: Address) -> list[tuple[int, int, bytes, int, int]]:
    """Return the ANSWER for each socket.  Uid and inode are both 0 for one that no process has, whoever had it."""
    idle = _idle_channels[os.getpid()]
    try:
        channel = idle.pop()
    except IndexError:
        channel = socket.socket(NETLINK, socket.SOCK_DGRAM, NETLINK_SOCK_DIAG).detach()
    try:
        os.write(channel, _request(flags, local, remote))
        answers = _read_answers(channel, flags)
    except BaseException:
        os.close(channel)  # or the next question would get the rest of this answer
        raise
    idle.append(channel)
    return [answer for answer in answers if answer[-2:] != (0, 0)]


def _read_answers(channel: int, flags: int) -> list[tuple[int, int, bytes, int, int]]:
    answers: list[tuple[int, int, bytes, int, int]] = []
    while True:
        data, at = os.read(channel, ANSWER_BYTES_MAX), 0
        while at < len(data):
            length, kind, _ = HEADER.unpack_from(data, at)
            body, at = at + HEADER.size, at + length
            if kind in (ERROR, DONE):
                if (code := -int.from_bytes(data[body : body + 4], sys.byteorder, signed=True)) not in NO_FAILURE:
                    raise OSError(code, os.strerror(code))
                return answers
            answers.append(ANSWER.unpack_from(data, body))
        if flags == ONE:
            return answers


def _socket_of(family: int, ends: bytes, uid: int) -> Socket:
    port, remote_port, host, remote_host = ENDS.unpack(ends)
    return Socket((_host(family, host), port), (_host(family, remote_host), remote_port), f"uid {uid}")


def _host(family: int, packed: bytes) -> str:
    return socket.inet_ntop(family, packed[:4] if family == socket.AF_INET else packed).removeprefix(MAPPED)


@cache
def _linux_proc() -> Path | None:
    if sys.platform == "win32":
        return Path(r"\\?\unix\proc") if hasattr(ctypes.WinDLL("ntdll"), "wine_get_version") else None
    return Path("/proc") if sys.platform == "linux" else None


def _read_tables(proc: Path, port: int) -> list[Socket]:
    lines, found = (proc / "net/tcp").read_text().splitlines(), []
    with suppress(FileNotFoundError):  # IPv6 is off
        lines += (proc / "net/tcp6").read_text().splitlines()
    wanted = f":{port:04X} "
    for _, local, remote, _, _, _, _, uid, _, inode, *_ in (line.split() for line in lines if wanted in line):
        if _from_hex(local)[1] == port and (int(uid) or int(inode)):
            found.append(Socket(_from_hex(local), _from_hex(remote), f"uid {uid}"))
    return found


def _from_hex(address: str) -> Address:
    """Each four bytes of the host are written as a number of this machine."""
    host, _, port = address.partition(":")
    packed = b"".join(int(host[at : at + 8], 16).to_bytes(4, sys.byteorder) for at in range(0, len(host), 8))
    return _host(socket.AF_INET if len(packed) == 4 else socket.AF_INET6, packed), int(port, 16)


# -- macOS and Windows


def _ask_last_process(local: Address, remote: Address) -> list[Socket]:
    """Asking one process is much cheaper than asking all, and as certain."""
    import psutil

    if (process := _process_at.get(local)) is not None:
        with suppress(psutil.Error):
            if any(_ends_of(each) == (local, remote) for each in process.net_connections("tcp")):
                return [Socket(local, remote, _user_of_process(process))]
    return []


def _ask_processes(port: int) -> list[Socket]:
    import psutil

    if len(_process_at) > PROCESSES_KNOWN:
        _process_at.clear()
    found = []
    for pid, connection in _connections():
        local, remote = _ends_of(connection)
        # A socket that no process has looks like that of another user, but only the latter can be listening.
        if local[1] == port and (pid or connection.status == psutil.CONN_LISTEN):
            user = ANOTHER_USER
            with suppress(psutil.Error):
                if pid:
                    _process_at[local] = process = psutil.Process(pid)
                    user = _user_of_process(process)
            found.append(Socket(local, remote, user))
    return found


def _connections() -> Iterator[tuple[int | None, Any]]:
    import psutil

    try:
        yield from ((each.pid, each) for each in psutil.net_connections("tcp"))
    except psutil.AccessDenied:  # macOS shows a user only the sockets of that user's processes
        for process in psutil.process_iter():
            with suppress(psutil.Error):
                yield from ((process.pid, each) for each in process.net_connections("tcp"))


def _ends_of(connection: Any) -> tuple[Address, Address]:
    return _plain(connection.laddr or ("", 0)), _plain(connection.raddr or ("", 0))


def _user_of_process(process: Any) -> str:
    return str(process.username()) if sys.platform == "win32" else f"uid {process.uids().effective}"


@cache
def _own_account() -> str:
    if (proc := _linux_proc()) is not None:
        return "uid " + (proc / "self/status").read_text().partition("Uid:")[2].split()[1]
    import psutil

    return _user_of_process(psutil.Process())
