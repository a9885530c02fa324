"""Loading numpy, for the first bulk call, where no interrupt can reach it.

An import of numpy that ^C or a time limit cuts short cannot be tried again: numpy would be lost to the whole process.
Handlers of signals run on the main thread alone, so another one imports.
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

# Bare locks and threads: an interrupt in Event.wait, and so in Thread.start, can leave a lock held.
_begun = _thread.allocate_lock()  # held for good by the one thread that imports
_unfinished = _thread.allocate_lock()  # held until it is through
_unfinished.acquire()


@cache
def load_columns() -> ModuleType:
    """crdtsync.rows.columns; an interrupt is put off until it is loaded.  Raises ImportError."""
    if _begun.locked() or ("numpy" not in sys.modules and _started()):
        try:
            _wait()
        finally:
            _wait()  # a program that ends by the interrupt must not end in the middle of the import
    return import_module(COLUMNS)


def _started() -> bool:
    """Start the thread, where one can be had: not at the end of the program, or at the system's limit."""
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
        gc.disable()  # a finalizer that ran here might wait for a lock of the caller, who waits for this thread
        with suppress(BaseException):  # the caller's own import tells what is wrong
            import_module(COLUMNS)
        if collecting:
            gc.enable()
        _unfinished.release()


def _wait() -> None:
    with _unfinished:
        pass
