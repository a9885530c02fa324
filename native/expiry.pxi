# The loops that run once for each key with a deadline. Contract: crdtsync/kernels/pure/expiry.py.

from heapq import heappop as _heappop, heappush as _heappush
from zlib import crc32 as _value_checksum

cdef bytes DEADLINE_HEAD = b"\0E\1"
cdef bytes DEADLINE_RESERVED = DEADLINE_HEAD + b"~" * 256 + b"\0"
cdef object NO_DEADLINE = 0x7FFF_FFFF_FFFF_FFFF

cdef enum:
    CHUNK_ROW_BYTES = 16  # must match ROW_BYTES of rows.txn


def deadlines_note(index, list keys not None, list images not None, list positions not None):
    cdef dict by_name = index.by_name, listed = index.listed, unlisted = index.unlisted, scopes
    cdef list others = [], upcoming = index.upcoming, replaced = index.replaced
    cdef bytes rowkey, scope
    cdef Py_ssize_t added = 0, scheduled = 0
    cdef dict by_due = index.by_due
    cdef list same_due
    cdef bint was_unlisted
    decode = index.decode
    for at in positions:
        rowkey, image = keys[at], images[at]
        if not rowkey.startswith(DEADLINE_HEAD) or rowkey.startswith(DEADLINE_RESERVED):
            others.append(at)
            continue
        deadline = None
        if is_live(image):
            for payload in <list>row_payloads(image):
                deadline = decode(payload) if deadline is None else max(deadline, decode(payload))
        scope = rowkey[PyBytes_GET_SIZE(DEADLINE_HEAD) :]
        name = name_of(scope)
        scopes = by_name.get(name)
        old = None if scopes is None else scopes.get(scope)
        if old == deadline:
            continue
        if deadline is not None:
            if scopes is None:
                scopes = by_name[name] = {}
            scopes[scope] = deadline
            due = due_of(deadline)
            if (same_due := by_due.get(due)) is None:
                by_due[due] = [scope]
                _heappush(upcoming, due)
            else:
                same_due.append(scope)
            scheduled += 1
        elif len(scopes) > 1:
            del scopes[scope]
        else:
            del by_name[name]
        added += (old is None) - (deadline is None)
        if old is not None:
            was_unlisted = unlisted.pop(scope, None) is not None
            replaced.append((scope, old, listed.pop(scope, None), was_unlisted and deadline is not None))
    index.count += added
    index.scheduled += scheduled
    return others


cdef inline object due_of(deadline):
    at = deadline.at
    return 0 if at == NO_DEADLINE else at


def deadlines_pass(index, until, Py_ssize_t most):
    cdef dict by_name = index.by_name, listed = index.listed, unlisted = index.unlisted, scopes
    cdef list passed = [], upcoming = index.upcoming
    cdef dict by_due = index.by_due
    cdef list taken, same_due
    cdef Py_ssize_t left = most
    while left > 0 and upcoming and upcoming[0] <= until:
        due = upcoming[0]
        taken = same_due = by_due[due]
        if len(same_due) <= left:
            del by_due[_heappop(upcoming)]
        else:
            taken = same_due[:left]
            del same_due[:left]
        left -= len(taken)
        for scope in taken:
            scopes = by_name.get(name_of(<bytes?>scope))
            deadline = None if scopes is None else scopes.get(scope)
            if deadline is not None and due_of(deadline) == due:
                passed.append(scope)
                if scope not in listed:
                    unlisted[scope] = deadline
    index.scheduled -= most - left
    return passed


def scopes_remove(txn, BucketState bucket not None, list scopes not None, Py_ssize_t first, Py_ssize_t room):
    cdef Draft draft = <Draft?>txn._draft
    cdef Py_ssize_t used = 0, size
    if txn._order is not None or draft.bucket is not bucket:
        return first, 0
    now = txn.now_us()
    try:
        while first < len(scopes) and used < room:
            size = remove_expired_register(draft, <bytes?>scopes[first], now)
            if size == 0:
                break
            first, used = first + 1, used + size
    finally:
        txn.next = draft.first + len(draft.keys)
    return first, used


cdef Py_ssize_t remove_expired_register(Draft draft, bytes scope, now) except -1:
    """Remove a key and its deadline, and return the bytes written. 0: it is not that simple, and nothing was done."""
    cdef BucketState bucket = draft.bucket
    cdef str name = name_of(scope)
    cdef dict deadlines = bucket.expiring.get(name)
    cdef Image row
    if deadlines is None or len(deadlines) != 1 or name_size(scope) != len(scope):
        return 0
    deadline = deadlines.get(scope)
    cdef bytes packed = bucket.objects.get(bucket, name, False, True)
    if deadline is None or deadline.at > now or packed is None:
        return 0
    cdef Rows rows = walk_rows(packed)
    if not next_row(&rows) or rows.at != rows.end or rows.tail_size != 1 or rows.tail[0] != c"l":
        return 0
    cdef bytes rowkey = joined(scope, rows.tail, 1), deadline_key = DEADLINE_HEAD + scope
    cdef bytes image = PyBytes_FromStringAndSize(<const char*>rows.image, rows.image_size)
    parse_kind_of(image, LATEST, &row)
    if row.latest.deleted or row.latest.expiry or row.latest.stamp >> 62 or row.latest.stamp != deadline.stamp:
        return 0
    payload = PyBytes_FromStringAndSize(<const char*>row.latest.payload, row.latest.length)
    if _value_checksum(payload) != deadline.checksum or rowkey in draft.rows:
        return 0
    cdef bytes deadline_row = draft.get(deadline_key)
    cdef uint64_t seq = draft.first + PyList_GET_SIZE(draft.keys)
    cdef bytes tombstone = latest_set(image, draft.actor, seq, row.latest.stamp + 1, None)
    cdef bytes no_deadline = values_set(deadline_row, draft.actor, seq + 1, None)
    draft.put(rowkey, image, tombstone)
    draft.put(deadline_key, deadline_row, no_deadline)
    return len(rowkey) + len(tombstone) + len(deadline_key) + len(no_deadline) + 2 * CHUNK_ROW_BYTES
