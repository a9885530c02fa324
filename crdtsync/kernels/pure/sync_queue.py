"""The queue of threads that wait for the disk: group commit without a thundering herd.

Threads take turns in the order of their arrival. On its turn, a thread syncs the log unless its record is durable
already, and then wakes the next. After one sync the group thus resumes one thread at a time, which is all that the GIL
lets run, and none of them takes the store's lock. The next sync begins when the group has had time to write again.

Waking a thread on another core costs more than a small write, and a thread that finds the GIL taken must be woken a
second time. In a long queue, a thread that goes to sleep therefore wakes the next but one, after releasing the GIL.
That one spins briefly, until its predecessor has gone to sleep too.

This pays only while the threads come straight back. If a handover stalls, because they have other work or another
thread holds the GIL, all are woken, and for a while they bypass the queue.

The queue only schedules: `sync` is safe for any number of threads. The Python version lets them all call it.
"""

from __future__ import annotations

from collections.abc import Callable

from crdtsync.kernels.pure.wal_tail import WalTail


class SyncQueue:
    """The threads that wait for records of one log."""

    def __init__(self, tail: WalTail) -> None:
        self._tail = tail

    def __len__(self) -> int:
        """Return the number of threads that wait for their turn."""
        return 0

    def wait(self, record: int, sync: Callable[[int], object]) -> None:
        """Return once `record` is durable, calling `sync(record)` if necessary. Raises what that raises."""
        if self._tail.synced < record:
            sync(record)
