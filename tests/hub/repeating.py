"""Steady load for tests."""

import threading
from contextlib import contextmanager


@contextmanager
def repeating(action, pause):
    """Call `action` in a thread every `pause` seconds, until the block ends."""
    stopping = threading.Event()

    def repeat():
        while not stopping.wait(pause):
            action()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join()
