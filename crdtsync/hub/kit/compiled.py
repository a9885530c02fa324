"""Selects the hub's compiled routines, `crdtsync.hub._native`, which are built from native/_hub.pyx.

If `AVAILABLE`, `native` is that module.  Otherwise the Python code that it mirrors is used.  As for the store's
kernels, the environment variable CRDTSYNC_KERNELS=native|pure forces the choice.
"""

from __future__ import annotations

import os
from importlib import import_module
from types import ModuleType
from typing import TYPE_CHECKING


def _load() -> ModuleType | None:
    forced = os.environ.get("CRDTSYNC_KERNELS", "")
    if forced == "pure":
        return None
    try:
        return import_module("crdtsync.hub._native")
    except ImportError as error:
        if forced == "native":
            raise ImportError(
                "CRDTSYNC_KERNELS=native, but the hub's compiled routines cannot be loaded: "
                f"{error}.  Build them with `python setup.py build_ext --inplace`."
            ) from error
        return None


if TYPE_CHECKING:
    from crdtsync.hub import _native as native

    AVAILABLE: bool
else:
    native = _load()
    AVAILABLE = native is not None

__all__ = ["AVAILABLE", "native"]
