# The loops of garbage collection. Contract: crdtsync/kernels/pure/tombstones.py.


def tombstones_stable(dict rows not None, dict stable not None, now_stamp, bint by_log_dots):
    cdef dict found = {}
    cdef list future = []
    cdef Py_ssize_t waiting = 0
    cdef bytes image
    cdef Image row
    cdef bint is_logged
    for key, image in rows.items():
        if image is None:
            continue
        parse(image, &row)
        if not dead(&row):
            continue
        is_logged = by_log_dots and row.kind == LATEST and row.latest.seq <= stable.get(row.latest.actor, 0)
        if not is_logged and not row_covered(image, stable):
            waiting += 1
        elif row.kind == LATEST and row.latest.stamp > now_stamp:
            future.append(row.latest.stamp)
        else:
            found[key] = image
    return found, waiting, future


def tombstones_horizon(dict rows not None):
    cdef dict clock = {}
    cdef uint64_t stamp = 0
    cdef Image row
    for image in rows.values():
        for actor, seq in <list>row_context(image):
            if seq > clock.get(actor, 0):
                clock[actor] = seq
        parse(<bytes>image, &row)
        if row.kind == LATEST:
            stamp = max(stamp, row.latest.stamp)
    return clock, stamp


def tombstones_logged(rows, now_ms, bytes whole not None, kind):
    cdef dict last = {}, entries
    cdef bytes rowkey, image, head
    cdef Image row
    new = getattr(tuple, "__new__")
    for rowkey, image in rows:
        if rowkey[0]:
            head = rowkey[: type_offset(rowkey) + 1]
        elif rowkey.startswith(whole):
            head = rowkey
        else:
            continue
        dots = row_log_dots(image)
        parse(image, &row)
        ms = <object>(row.latest.stamp >> 16) if row.kind == LATEST else now_ms
        for actor, seq in <list>dots:
            entries = last.get(actor)
            if entries is None:
                entries = last[actor] = {}
            known = entries.get(head)
            if known is None or known[0] < seq:
                entries[head] = new(kind, (seq, head, ms, row.kind == LATEST))
    return {actor: sorted(entries.values()) for actor, entries in last.items()}
