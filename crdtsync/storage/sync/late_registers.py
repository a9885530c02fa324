"""Register writes that reach the cluster after it has collected tombstones, by a replay or with a merged backup.

A write is *late* if a collected tombstone of its row may be newer. It cannot keep its timestamp, because it would win
where that tombstone is gone and lose where it is still held. So a new event decides the row for all replicas:

- If the cluster may have deleted the register, the write is *held*: it goes to a rescue file, and a person decides.
- Otherwise it is *lifted* just above the collected tombstones. Its timestamp still says when it was made, and that
  time decides between it and the late writes that arrive afterwards.
"""

from __future__ import annotations

from crdtsync.clocks.hybrid import LIFTED, lifted, written_ms
from crdtsync.datatypes.expiry import restamped
from crdtsync.kernels import latest_set, row_dead, row_latest


def is_late(mine: bytes, theirs: bytes | None, stamp_floor: int) -> bool:
    """Return whether an unseen write would win over the cluster's row `theirs`, but may lose to a collected one."""
    stamp, _, _, value, _ = row_latest(mine)
    if value is None or stamp > stamp_floor:
        return False
    return theirs is None or (row_dead(theirs) and (row_latest(theirs)[0] <= stamp or is_overtaken(mine, theirs)))


def is_overtaken(mine: bytes, theirs: bytes | None) -> bool:
    """Return whether an unseen write or deletion would lose to an earlier write only because that one was lifted."""
    if theirs is None:
        return False
    stamp, other = row_latest(mine)[0], row_latest(theirs)[0]
    return bool(other & LIFTED) and stamp <= other and written_ms(other) < written_ms(stamp)


def lift(theirs: bytes | None, stamp_floor: int, image: bytes, actor: int, seq: int) -> bytes:
    """Write a register's content again, just after the cluster's row `theirs` and all collected tombstones."""
    stamp, _, _, value, _ = row_latest(image)
    above = stamp_floor if theirs is None else max(stamp_floor, row_latest(theirs)[0])
    return latest_set(image, actor, seq, lifted(stamp, above), value, restamped(image))


def withdraw(image: bytes, actor: int, seq: int) -> bytes:
    """Delete a register with the least timestamp that beats its write, so that no later write is affected."""
    return latest_set(image, actor, seq, row_latest(image)[0] + 1, None)


def as_held(image: bytes) -> bytes:
    """Return a write for the rescue file. Replaying the file must win over the tombstone from `withdraw`."""
    stamp, actor, seq, value, _ = row_latest(image)
    return latest_set(None, actor, seq, stamp + 2, value, restamped(image))
