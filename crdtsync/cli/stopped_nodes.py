"""Reads the directory of a node that is not running."""

from __future__ import annotations

import shutil
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from crdtsync.errors import StoreInUse
from crdtsync.membership.workers import FOLDER as WORKERS_FOLDER
from crdtsync.sharing.sockets import ADMIN_SOCKET, CALLS_SOCKET


def opened_copies(path: Path, stack: ExitStack) -> list[Any] | None:
    """Return a node on a copy of the store, and one for each of its workers. Return None if the node is running.

    Opening a store writes to it, and may migrate its format, so a command that changes nothing reads a copy.
    """
    from crdtsync.storage.directory import Directory

    try:
        with closing(Directory(path, create=False)):  # which keeps the node from starting meanwhile
            return [_opened_copy(each, stack) for each in (path, *sorted(path.glob(f"{WORKERS_FOLDER}/[0-9]*")))]
    except StoreInUse:
        return None


def _opened_copy(path: Path, stack: ExitStack) -> Any:
    import crdtsync

    copy = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="crdtsync-plan-")), "store")
    shutil.copytree(path, copy, ignore=shutil.ignore_patterns(ADMIN_SOCKET, CALLS_SOCKET, WORKERS_FOLDER))
    return stack.enter_context(crdtsync.open(copy))
