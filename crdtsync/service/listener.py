"""Binds listener addresses: "host:port", or "unix:/path" for a socket that only this user can open.

A socket file is created in a private directory, set to mode 0600 and then moved into place, so that no other user can
ever connect. An existing file is replaced only if it is a socket that refuses connections.
"""

from __future__ import annotations

import contextlib
import logging
import os
import shutil
import stat
import tempfile
from pathlib import Path
from typing import Any
from urllib.parse import quote

from crdtsync.config import is_loopback, is_socket, split_address
from crdtsync.errors import ConfigError, ListenFailed
from crdtsync.sharing.sockets import check_unix_address
from crdtsync.support.portable.local_sockets import PATH_BYTES_MAX, dial
from crdtsync.transport.addresses import resolve_listen_address

log = logging.getLogger("crdtsync.service")
UNIX = "unix:"
TEMP_PREFIX = ".crdt-"  # prefix of the private directory in which a socket is created
TEMP_PATH_BYTES = len(TEMP_PREFIX) + 8 + 2  # mkdtemp's name and "/s"


def bind(server: Any, what: str, address: str, insecure: bool, credentials: Any = None) -> Listener:
    """Bind a gRPC server to an address. `what` names the setting, for error messages.

    `credentials` (gRPC server credentials) apply only to TCP. Without them, a non-loopback address needs `insecure`.
    Raises ListenFailed, ConfigError or InsecureAddress.
    """
    if is_socket(what, address):
        return _bind_unix(server, socket_path(what, address))
    target = resolve_listen_address(what, address, insecure or credentials is not None)
    if credentials is None and not is_loopback(split_address(what, address)[0]):
        log.warning("%s listens beyond loopback without TLS (insecure=True): anybody on the way can read and write: %s",
                    what, address)  # fmt: skip
    return Listener(f"{target.rpartition(':')[0]}:{_add_port(server, target, address, credentials)}")


class Listener:
    """A bound address, and the socket file behind it if there is one."""

    def __init__(self, address: str, path: str = "") -> None:
        self.address, self._path = address, path
        self._inode = os.stat(path).st_ino if path else 0

    def remove(self) -> None:
        """Remove the socket file, unless it has been replaced."""
        with contextlib.suppress(OSError):
            if self._path and os.stat(self._path).st_ino == self._inode:
                os.unlink(self._path)


def _add_port(server: Any, target: str, address: str, credentials: Any = None) -> int:
    try:
        if credentials is not None:
            return int(server.add_secure_port(target, credentials))
        return int(server.add_insecure_port(target))
    except RuntimeError as error:
        raise ListenFailed(f"Nothing can listen at {address}: {error}.") from error


def socket_path(what: str, address: str, *, hint: str = "") -> str:
    """Return the absolute path of "unix:PATH". `what` names the setting. Raises ConfigError if it is unusable."""
    check_unix_address(what, address)
    path = os.path.abspath(address.removeprefix(UNIX))
    longest = max(len(os.fsencode(path)), len(os.fsencode(os.path.dirname(path))) + 1 + TEMP_PATH_BYTES)
    if longest > PATH_BYTES_MAX:
        raise ConfigError(
            f"{what}: the path of a unix socket may have {PATH_BYTES_MAX} bytes, {path!r} takes up to {longest}.",
            hint=hint or f"Give it a shorter one, as with --{what} unix:/run/crdtsync/a.sock.",
        )
    return path


def _bind_unix(server: Any, path: str) -> Listener:
    parent = os.path.dirname(path)
    _check_free(path)
    try:
        private = tempfile.mkdtemp(prefix=TEMP_PREFIX, dir=parent)
    except OSError as error:
        raise ListenFailed(f"Nothing can listen at unix:{path}: {error.strerror}.") from error
    try:
        fresh = os.path.join(private, "s")
        _add_port(server, UNIX + quote(os.fsencode(fresh)), UNIX + path)  # gRPC parses a URI
        os.chmod(fresh, 0o600)
        os.rename(fresh, path)
    finally:
        shutil.rmtree(private, ignore_errors=True)
    return Listener(UNIX + path, path)


def _check_free(path: str) -> None:
    """Raise ListenFailed unless the path is free or a stale socket."""
    try:
        kind = os.lstat(path).st_mode
    except FileNotFoundError:
        return
    except OSError as error:
        raise ListenFailed(f"Nothing can listen at unix:{path}: {error.strerror}.") from error
    if not stat.S_ISSOCK(kind):
        raise ListenFailed(f"Nothing can listen at unix:{path}: the path exists and is not a socket.")
    try:
        dial(Path(path), None).close()
    except ConnectionRefusedError:
        return  # left behind by a process that has exited
    except OSError as error:
        raise ListenFailed(f"Nothing can listen at unix:{path}: {error.strerror}.") from error
    raise ListenFailed(f"Nothing can listen at unix:{path}: the socket is already in use.")
