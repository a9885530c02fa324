"""The loops that run once for each key with a deadline. `datatypes/expiry.py` has the rules."""

from __future__ import annotations

from heapq import heappop
from typing import Any

from msgspec import Struct
from msgspec.msgpack import Decoder

from crdtsync.kernels.pure.rows import row_payloads

HEAD = b"\0E\1"  # the start of a deadline's row key, before the scope
NEVER = 2**63 - 1
RESERVED = HEAD + b"~" * 256 + b"\0"  # no key has so long a name; see `datatypes/notices.py`


class Deadline(Struct, array_like=True, frozen=True, order=True, gc=False):
    """The expiry time of a scope. Among concurrent deadlines, that of the newest write wins, then the latest."""

    stamp: int  # of the write that the scope's register held when the deadline was set; 0 if there was none
    at: int  # microseconds since 1970, or NEVER if a client has taken the deadline away
    node: str  # the node that set the deadline, after `BOUND` unless it ran release 0.5 or older
    checksum: int  # of that write's value; -1 if there was none

    @property
    def due(self) -> int:
        """The time from which the row can be swept."""
        return 0 if self.at == NEVER else self.at


decode_deadline = Decoder(Deadline).decode


def deadlines_note(
    index: Any, keys: list[bytes], images: list[bytes | None], positions: list[int], are_collected: bool = False
) -> list[int]:
    """Put the deadline rows at these positions into a `Deadlines` index. Return the positions of all other rows.

    With `are_collected`, the rows were tombstones, which the index does not hold, and the compiled version skips them.
    For a key with one deadline, that version puts a smaller, read-only mapping into `by_name` instead of a dict.
    """
    others = []
    for at in positions:
        rowkey, image = keys[at], images[at]
        if not rowkey.startswith(HEAD) or rowkey.startswith(RESERVED):
            others.append(at)
            continue
        deadline = None if image is None else max(map(decode_deadline, row_payloads(image)), default=None)
        _replace(index, rowkey[len(HEAD) :], deadline)
    return others


def _replace(index: Any, scope: bytes, deadline: Deadline | None) -> None:
    name = scope[: scope.index(0)].decode()
    scopes = index.by_name.get(name, {})
    if (old := scopes.get(scope)) == deadline:
        return
    if deadline is not None:
        index.by_name[name], scopes[scope] = scopes, deadline
        index.schedule(deadline.due, scope)
    elif len(scopes) > 1:
        del scopes[scope]
    else:
        del index.by_name[name]
    index.count += (old is None) - (deadline is None)
    if old is not None:
        was_unlisted = index.unlisted.pop(scope, None) is not None
        index.replaced.append((scope, old, index.listed.pop(scope, None), was_unlisted and deadline is not None))


def deadlines_pass(index: Any, until: int, most: int) -> list[bytes]:
    """Take up to `most` entries that are due from an index's heap. Return their scopes, without the outdated ones.

    Those that no notice lists are added to `unlisted`.
    """
    passed = []
    while most > 0 and index.upcoming and index.upcoming[0] <= until:
        due = index.upcoming[0]
        taken = index.by_due[due][:most]
        del index.by_due[due][:most]
        if not index.by_due[due]:
            del index.by_due[heappop(index.upcoming)]
        most, index.scheduled = most - len(taken), index.scheduled - len(taken)
        for scope in taken:
            deadline = index.by_name.get(scope[: scope.index(0)].decode(), {}).get(scope)
            if deadline is not None and deadline.due == due:
                passed.append(scope)
                if scope not in index.listed:
                    index.unlisted[scope] = deadline
    return passed


def scopes_remove(txn: Any, bucket: Any, scopes: list[bytes], first: int, room: int) -> tuple[int, int]:
    """Do what `expiry.reap` does for the scopes from index `first` on, until about `room` bytes are written.

    Return the index of the first scope that is left, and the bytes. The compiled version takes whole keys that are a
    single register with a single deadline. This version takes none.
    """
    return first, 0
