"""Selects the listener's compiled routines, `crdtsync.redis._native`, which are built from native/_redis.pyx.

They handle the common cases, and leave all others to the Python code, which is also their reference. Without them, as
with CRDTSYNC_KERNELS=pure, the Python code handles every case.
"""

from __future__ import annotations

import os
import re
from collections import deque
from collections.abc import Iterable
from operator import attrgetter
from typing import TYPE_CHECKING

from crdtsync import kernels


def _parse_none(data: bytes, requests: deque[list[bytes]], argument_max: int) -> bytes:
    return data


def _other_rows(rowkeys: Iterable[bytes]) -> list[bytes]:
    """Return the row keys but those of the registers in top-level maps."""
    return [rowkey for rowkey in rowkeys if not re.fullmatch(rb"[^\0]*\0m[^\0]*\0l", rowkey)]


class _NoShortcuts:
    def __init__(self, *_: object) -> None:
        pass

    def answer(self, request: list[bytes], null: bytes) -> None:
        return None

    def run(
        self, requests: deque[list[bytes]], count: int, answered: list[bytes], null: bytes, room: int, scripts: object
    ) -> int:
        return room


def _native_loads() -> bool:
    """Raises ImportError if the compiled routines are forced but missing."""
    if kernels.IMPLEMENTATION == "pure":
        return False
    try:
        import crdtsync.redis._native  # noqa: F401
    except ImportError as error:
        if os.environ.get("CRDTSYNC_KERNELS") == "native":
            raise ImportError(
                "CRDTSYNC_KERNELS=native, but the Redis listener's compiled routines cannot be loaded: "
                f"{error}.  Build them with `python setup.py build_ext --inplace`."
            ) from error
        return False
    return True


AVAILABLE = _native_loads()
if TYPE_CHECKING or AVAILABLE:
    from crdtsync.redis._native import Bridge, Shortcuts, other_rows, requests_parse, use_huge_pages
else:
    Shortcuts, other_rows, requests_parse, use_huge_pages = _NoShortcuts, _other_rows, _parse_none, lambda: None
    Bridge = attrgetter("_on_command")  # Lua calls the interpreter directly

__all__ = ["AVAILABLE", "Bridge", "Shortcuts", "other_rows", "requests_parse", "use_huge_pages"]
