# The loops of garbage collection, which run once for each tombstone.


def tombstones_stable(dict rows not None, dict stable not None, now_stamp, bint by_log_dots, list among=None):
    """Return the tombstones that can be collected, the number that `stable` does not cover, and the future stamps.

    With `by_log_dots`, it need not cover the writes that a register's tombstone has beaten. With `among`, only the
    rows with these keys are examined.
    """
    cdef dict found = {}
    cdef list future = []
    cdef Py_ssize_t waiting = 0
    cdef bytes image
    cdef Image row
    cdef bint is_logged
    cdef Py_ssize_t at, position = 0, ahead = 0, count = len(rows) if among is None else len(among)
    cdef PyObject* next_key
    cdef PyObject* next_image
    for at in range(-DICT_PROBES if among is None else 0, count):
        if among is None and PyDict_Next(rows, &ahead, &next_key, &next_image):  # so that the cache misses overlap
            hint_object(next_image)
        if at < 0:
            continue
        if among is not None:
            if at % DICT_PROBES == 0:
                hint_rows(rows, among, at, min(at + DICT_PROBES, count))
            next_key, image = PyList_GET_ITEM(among, at), rows.get(among[at])
        elif PyDict_Next(rows, &position, &next_key, &next_image):
            image = <object>next_image
        else:
            break
        if image is None:
            continue
        parse(image, &row)
        if not dead(&row):
            continue
        key = <object>next_key
        is_logged = by_log_dots and row.kind == LATEST and row.latest.seq <= stable.get(row.latest.actor, 0)
        if not is_logged and not clock_covers(stable, &row):
            waiting += 1
        elif row.kind == LATEST and row.latest.stamp > now_stamp:
            future.append(row.latest.stamp)
        else:
            found[key] = image
    return found, waiting, future


def tombstones_horizon(dict rows not None):
    """Return the version vector that covers the rows, and the greatest stamp of a register among them, or 0."""
    cdef dict clock = {}
    cdef uint64_t stamp = 0
    cdef Image row
    cdef list images = list(rows.values())
    layer_last(images, clock)
    for image in images:
        parse(<bytes?>image, &row)
        if row.kind == LATEST:
            stamp = max(stamp, row.latest.stamp)
    return clock, stamp


def tombstones_logged(rows, now_ms, bytes whole not None, kind):
    """Return the deletion log's entries by actor, in order: for each object, that actor's last event.

    An entry is the named tuple `kind(seq, head, ms, exact)`. System rows get none, except those that start with
    `whole`, which are their own heads.
    """
    cdef dict last = {}, entries
    cdef bytes rowkey, image, head
    cdef Image row
    cdef Walk walk
    cdef Py_ssize_t size
    new = getattr(tuple, "__new__")
    for rowkey, image in rows:
        if rowkey[0]:
            size = type_offset(rowkey) + 1
            head = rowkey if size >= len(rowkey) else rowkey[:size]
        elif has_start(rowkey, whole):
            head = rowkey
        else:
            continue
        parse(image, &row)
        ms = <object>(row.latest.stamp >> 16) if row.kind == LATEST else now_ms
        walk = walk_context(&row)
        while step(&walk):
            actor, seq = <object>walk.actor, <object>log_seq(&row, walk.actor)
            if not seq:
                continue
            entries = last.get(actor)
            if entries is None:
                entries = last[actor] = {}
            known = entries.get(head)
            if known is None or field_at(known, 0) < seq:
                entries[head] = new(kind, (seq, head, ms, row.kind == LATEST))
    return {actor: sorted_by_seq(list(entries.values())) for actor, entries in last.items()}


cdef inline object field_at(entry, Py_ssize_t number):
    """Return a field of a named tuple. A subscript would first search its class for the method."""
    return <object>PyTuple_GetItem(entry, number)


cdef list sorted_by_seq(list entries):
    """Sort entries of the deletion log, which are usually in order already."""
    cdef Py_ssize_t at
    for at in range(1, len(entries)):
        if field_at(entries[at - 1], 0) >= field_at(entries[at], 0):
            return sorted(entries)
    return entries


def tombstones_encode(list entries not None, bytes start not None, Entries out not None):
    """Add one actor's entries from `tombstones_logged` to the table's `Entries`, under `start` and their seq."""
    cdef unsigned char[9] head_lead, time
    cdef Py_ssize_t key_size = len(start) + 8, lead_size, time_size, size
    cdef uint64_t seq
    cdef bytes head
    cdef bint exact
    cdef Fresh at
    for entry in entries:
        seq, head, exact = field_at(entry, 0), <bytes?>field_at(entry, 1), field_at(entry, 3)
        lead_size, time_size = sized_head(head_lead, 0xC4, len(head)), int_head(time, field_at(entry, 2))
        if time_size == 0:
            raise OverflowError("the time of a deletion does not fit in 64 bits")
        size = 6 + lead_size + len(head) + time_size
        out.make(key_size, size, &at)
        memcpy(at.key, text_of(start), key_size - 8)
        big32(at.key + key_size - 8, <uint32_t>(seq >> 32))
        big32(at.key + key_size - 4, <uint32_t>seq)
        at.value[4] = 0x93  # an array of three
        memcpy(at.value + 5, head_lead, lead_size)
        memcpy(at.value + 5 + lead_size, text_of(head), len(head))
        memcpy(at.value + size - 1 - time_size, time, time_size)
        at.value[size - 1] = 0xC3 if exact else 0xC2
        set32(at.value, crc32(crc32(0, at.key, key_size), at.value + 4, size - 4))


def tombstones_uncache(dict rows not None, tuple caches not None):
    """Delete a memtable's collected rows from the caches, and return its other rows. The result may be `rows`."""
    cdef Py_ssize_t position = 0, at
    cdef PyObject* key
    cdef PyObject* image
    cdef list collected = []
    cdef dict cache, kept = {}
    while PyDict_Next(rows, &position, &key, &image):
        if image == <PyObject*>None:
            collected.append(<object>key)
    if not collected:
        return rows
    for cache in caches:
        for at in range(len(collected) if cache else 0):
            if at % DICT_PROBES == 0:
                hint_rows(cache, collected, at, min(at + DICT_PROBES, len(collected)))
            cache.pop(collected[at], None)
    position = 0
    while PyDict_Next(rows, &position, &key, &image):
        if image != <PyObject*>None:
            kept[<object>key] = <object>image
    return kept
