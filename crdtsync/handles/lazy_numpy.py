"""Interrupt-safe import of numpy on the first bulk call.

If ^C or a timeout signal interrupts the import of numpy, the process can never import it again. Signal handlers run
only on the main thread, so the import runs on another one.
"""

from __future__ import annotations

import _thread
import gc
import sys
from contextlib import suppress
from functools import cache
from importlib import import_module
from types import ModuleType

COLUMNS = "crdtsync.rows.columns"

# Low-level locks and threads, because an interrupt in Event.wait, and thus in Thread.start, can leave a lock held.
_begun = _thread.allocate_lock()  # acquired by the importing thread and never released
_unfinished = _thread.allocate_lock()  # held until the import has finished
_unfinished.acquire()


@cache
def load_columns() -> ModuleType:
    """Return crdtsync.rows.columns, deferring any interrupt until it is loaded. Raises ImportError."""
    if _begun.locked() or ("numpy" not in sys.modules and _start_thread()):
        try:
            _wait()
        finally:
            _wait()  # if the interrupt ends the program, that must not happen in the middle of the import
    return import_module(COLUMNS)


def _start_thread() -> bool:
    """Start the importing thread. Returns False during interpreter shutdown or at the system's thread limit."""
    if sys.is_finalizing():
        return False
    try:
        _thread.start_new_thread(_load, ())
    except RuntimeError:
        return False
    return True


def _load() -> None:
    if _begun.acquire(blocking=False):
        collecting = gc.isenabled()
        gc.disable()  # a finalizer running here could deadlock on a lock held by the waiting caller
        with suppress(BaseException):  # the caller repeats the import and gets the error
            import_module(COLUMNS)
        if collecting:
            gc.enable()
        _unfinished.release()


def _wait() -> None:
    with _unfinished:
        pass
