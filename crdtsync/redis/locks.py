"""The commands' part in locks: taking, testing and releasing a claim. claims.py explains the rules."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from crdtsync.datatypes import lwwregister
from crdtsync.kernels import row_latest
from crdtsync.redis.claims import is_marked, marked
from crdtsync.redis.limits import CLAIM_BYTES_MAX
from crdtsync.redis.transaction import Transaction


def _stamp_in(space: Transaction, head: bytes) -> int:
    image = space.get(head + lwwregister.CODE)
    return 0 if image is None else row_latest(image)[0]


def claim(space: Transaction, head: bytes, payload: bytes) -> None:
    """Set a key that a client has found absent."""
    if not space.is_shared or len(payload) > CLAIM_BYTES_MAX:
        space.set_register(head, payload)
        return
    stamp = marked(space.bounded.stamp(_stamp_in(space, head) + 1))  # it leaves the timestamp of an expiry free
    space.set_register_at(head, stamp, payload)
    space.claimed.add(head)
    space.session.shared.after_commit.append(partial(space.database.claims.add, head, stamp, payload))


def restore(space: Transaction, key: bytes, tokens: Iterable[bytes] = ()) -> None:
    """Write this node's displaced claim again if its key is empty. Call it before a client's test of the key.

    A client that has the claim's value among its `tokens` is the holder. If the key is not empty, the holder is about
    to learn that it has lost the lock, and would never release it. So the claim ends then.
    """
    claims, head = space.database.claims, space.key(key)
    lost = None if head in space.claimed else claims.displaced(head)
    if lost is None or space.has_passed(lost.until_us):
        return
    if space.exists(head):
        if any(len(each) <= CLAIM_BYTES_MAX and space.encode_text(each) == lost.payload for each in tokens):
            claims.abandon(head)
    elif not (stamp := _stamp_in(space, head)) or is_marked(stamp):  # or this transaction has deleted the key
        claim(space, space.key_to_write(key), lost.payload)
        space.set_deadline(head, lost.until_us // 1000)


def release(space: Transaction, key: bytes, head: bytes) -> bool:
    """Delete a claim that the client has tested, and no write that this node has not seen. False if there is none."""
    if not (key in space.tested and space.has(head + lwwregister.CODE) and is_marked(stamp := _stamp_in(space, head))):
        return False
    space.set_register_at(head, stamp + 1, None)
    return True
