# The loops that run once for each key with a deadline. `datatypes/expiry.py` has the rules.

from heapq import heappop as _heappop, heappush as _heappush

cdef bytes DEADLINE_HEAD = b"\0E\1"
cdef bytes DEADLINE_RESERVED = DEADLINE_HEAD + b"~" * 256 + b"\0"
cdef object NO_DEADLINE = 0x7FFF_FFFF_FFFF_FFFF

cdef enum:
    DEADLINE_HEAD_SIZE = 3


cdef inline bint has_deadline_head(bytes rowkey) noexcept:
    return text_of(rowkey)[0] == 0 and has_start(rowkey, DEADLINE_HEAD)


cdef inline bint has_start(bytes data, bytes start) noexcept:
    return starts_with(text_of(data), PyBytes_GET_SIZE(data), text_of(start), PyBytes_GET_SIZE(start))


@cython.final
@cython.internal
@cython.no_gc
cdef class _SoleDeadline:
    # Stands in the index for the dict {scope: deadline} of a key with one deadline, in a fifth of the memory. Only
    # `deadlines_note` changes it. It also holds the deadline's row, so that a transaction need not look that up.
    cdef bytes scope, row
    cdef object deadline

    def __len__(self):
        return 1

    def __iter__(self):
        return iter((self.scope,))

    def __contains__(self, scope):
        return scope == self.scope

    def __getitem__(self, scope):
        if scope != self.scope:
            raise KeyError(scope)
        return self.deadline

    def __repr__(self):
        return repr({self.scope: self.deadline})

    def get(self, scope, default=None):
        return self.deadline if scope == self.scope else default

    def keys(self):
        return (self.scope,)

    def values(self):
        return (self.deadline,)

    def items(self):
        return ((self.scope, self.deadline),)


cdef inline object deadline_in(scopes, bytes scope):
    """Return the deadline of a scope, given its key's entry in the index or None."""
    if type(scopes) is _SoleDeadline:
        return (<_SoleDeadline>scopes).deadline if (<_SoleDeadline>scopes).scope == scope else None
    return None if scopes is None else (<dict?>scopes).get(scope)


cdef bytes indexed_deadline_row(BucketState bucket, bytes rowkey):
    """Return the row of a deadline if the index holds it, or else None."""
    cdef bytes scope = rowkey[DEADLINE_HEAD_SIZE:]
    scopes = None if bucket.damaged else bucket.expiring.get(name_of(scope))
    if type(scopes) is _SoleDeadline and (<_SoleDeadline>scopes).scope == scope:
        return (<_SoleDeadline>scopes).row
    return None


cdef object replace_deadline(dict by_name, str name, bytes scope, deadline, bytes row):
    """Set the deadline of a scope, or with None remove it. Return the old one, or `deadline` itself if they are equal."""
    scopes = by_name.get(name)
    old = deadline_in(scopes, scope)
    cdef _SoleDeadline sole = scopes if type(scopes) is _SoleDeadline else None
    if deadline is None:
        if old is not None and len(scopes) == 1:
            del by_name[name]
        elif old is not None:
            del scopes[scope]
        return old
    cdef bint is_same = old is not None and old == deadline  # notices know the old one by its identity
    if scopes is None:
        sole = _SoleDeadline.__new__(_SoleDeadline)
        sole.scope, sole.deadline, sole.row = scope, deadline, row
        by_name[name] = sole
    elif sole is None:
        scopes[scope] = old if is_same else deadline
    elif old is None:
        by_name[name] = {sole.scope: sole.deadline, scope: deadline}
    else:
        sole.deadline, sole.row = old if is_same else deadline, row
    return deadline if is_same else old


cdef list names_ahead(dict by_name, list scopes, Py_ssize_t first):
    """Return the key names of the next `DICT_PROBES` scopes, and prefetch their entries in the index."""
    cdef list names = [name_of(<bytes?>scope) for scope in scopes[first : first + DICT_PROBES]]
    hint_rows(by_name, names, 0, len(names))
    return names


@cython.final
@cython.internal
cdef class _DeadlineReader:
    # Decodes deadline rows. Those of one transaction often differ only in their checksums, and then share their fields.
    cdef object decode
    cdef bytes stem  # the payload that was decoded last, without the four bytes of its checksum
    cdef object kind, stamp, at, node  # of that deadline

    cdef object read(self, bytes image):
        """Return the deadline that wins in a row, or None."""
        cdef Image row
        if image is None:
            return None
        parse_kind_of(image, VALUES, &row)
        cdef Walk walk = walk_live(&row)
        winner = None
        while step(&walk):
            deadline = self.decoded(walk.payload, walk.length)
            winner = deadline if winner is None else max(winner, deadline)
        return winner

    cdef object decoded(self, const unsigned char* payload, Py_ssize_t size):
        cdef Py_ssize_t stem_size = size - 4
        if self.stem is not None and compare_spans(payload, max(stem_size, 0), text_of(self.stem), len(self.stem)) == 0:
            return self.kind(self.stamp, self.at, self.node, big(payload + stem_size, 4))
        deadline = self.decode(PyBytes_FromStringAndSize(<const char*>payload, size))
        # The payload must be an array of four that ends in an unsigned integer of 32 bits.
        if payload[0] == 0x94 and payload[stem_size - 1] == 0xCE:
            if 0xFFFF < deadline.checksum and deadline.checksum == big(payload + stem_size, 4):
                self.stem = PyBytes_FromStringAndSize(<const char*>payload, stem_size)
                self.kind, self.stamp, self.at, self.node = type(deadline), deadline.stamp, deadline.at, deadline.node
        return deadline


def deadlines_note(index, list keys not None, list images not None, list positions not None, bint are_collected=False):
    """Put the deadline rows at these positions into a `Deadlines` index. Return the positions of all other rows.

    With `are_collected`, the rows were tombstones, which the index does not hold, and are skipped. For a key with one
    deadline, it puts a smaller, read-only mapping into `by_name` instead of a dict.
    """
    cdef dict by_name = index.by_name, listed = index.listed, unlisted = index.unlisted
    cdef list others = [], upcoming = index.upcoming, replaced = index.replaced
    cdef bytes rowkey, scope
    cdef Py_ssize_t number, added = 0, scheduled = 0
    cdef dict by_due = index.by_due
    cdef list same_due
    cdef bint was_unlisted
    cdef list changed = [], rows = [], names = None
    cdef _DeadlineReader reader = _DeadlineReader.__new__(_DeadlineReader)
    reader.decode = index.decode
    for at in positions:
        rowkey = <bytes?>keys[at]
        if not has_deadline_head(rowkey) or has_start(rowkey, DEADLINE_RESERVED):
            others.append(at)
        elif not are_collected:
            changed.append(PyBytes_AS_STRING(rowkey)[DEADLINE_HEAD_SIZE : len(rowkey)])
            rows.append(images[at])
    if changed and not by_name:  # from now on, the dict stores its hashes
        by_name[NOT_A_NAME] = None
        del by_name[NOT_A_NAME]
    for number in range(len(changed)):
        if number % DICT_PROBES == 0:
            names = names_ahead(by_name, changed, number)
        scope, image = changed[number], rows[number]
        deadline = reader.read(image)
        old = replace_deadline(by_name, names[number % DICT_PROBES], scope, deadline, image)
        if old is deadline:
            continue
        if deadline is not None:
            due = due_of(deadline)
            if (same_due := by_due.get(due)) is None:
                by_due[due] = untracked([scope])
                _heappush(upcoming, due)
            else:
                same_due.append(scope)
            scheduled += 1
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
    """Take up to `most` entries that are due from an index's heap. Return their scopes, without the outdated ones.

    Those that no notice lists are added to `unlisted`.
    """
    cdef dict by_name = index.by_name, listed = index.listed, unlisted = index.unlisted
    cdef list passed = [], upcoming = index.upcoming
    cdef dict by_due = index.by_due
    cdef list taken, same_due, names = None
    cdef Py_ssize_t number, left = most
    while left > 0 and upcoming and upcoming[0] <= until:
        due = upcoming[0]
        taken = same_due = by_due[due]
        if len(same_due) <= left:
            del by_due[_heappop(upcoming)]
        else:
            taken = same_due[:left]
            del same_due[:left]
        left -= len(taken)
        for number, scope in enumerate(taken):
            if number % DICT_PROBES == 0:
                names = names_ahead(by_name, taken, number)
            scopes = by_name.get(names[number % DICT_PROBES])
            if type(scopes) is _SoleDeadline:
                hint_object(<PyObject*>(<_SoleDeadline>scopes).row)
            deadline = deadline_in(scopes, scope)
            if deadline is not None and due_of(deadline) == due:
                passed.append(scope)
                if scope not in listed:
                    unlisted[scope] = deadline
    index.scheduled -= most - left
    return passed


def scopes_remove(txn, BucketState bucket not None, list scopes not None, Py_ssize_t first, Py_ssize_t room):
    """Do what `expiry.reap` does for the scopes from index `first` on, until about `room` bytes are written.

    Return the index of the first scope that is left, and the bytes. It takes only whole keys that are a single register
    with a single deadline.
    """
    cdef Draft draft = <Draft?>txn._draft
    if txn._order is not None or draft.bucket is not bucket or bucket.damaged or bucket.objects.loading:
        return first, 0
    cdef _Removal removal = _Removal(draft, txn.now_us())
    cdef Py_ssize_t count = 1  # the batches grow, so that little is prefetched in vain among keys of other types
    bucket.objects.loading = True
    try:
        while batch := scopes[first + removal.done : first + removal.done + count]:
            if not removal.remove_all(batch, room):
                break
            count = min(2 * count, <Py_ssize_t>DICT_PROBES)
    except bucket.objects.table_error:  # the slow path hits the error again and reports it
        pass
    finally:
        bucket.objects.loading = False
        txn.next = draft.first + len(draft.keys)
    return first + removal.done, removal.used


@cython.final
@cython.internal
cdef class _Removal:
    # One call of `scopes_remove`. It borrows the cursor of the object cache, and caches nothing that it reads with it.
    cdef Draft draft
    cdef BucketState bucket
    cdef object now
    cdef bytes table_prefix  # None before `open_table`
    cdef BlockCursor cursor  # None if the table is empty, or is not stored in blocks
    cdef Py_ssize_t done, used  # the keys that are removed, and the bytes that are written

    def __cinit__(self, Draft draft, now):
        self.draft, self.bucket, self.now = draft, draft.bucket, now

    cdef bint remove_all(self, list scopes, Py_ssize_t room) except -1:
        """Remove up to `DICT_PROBES` keys, whose cache misses overlap. False: it has stopped before one."""
        cdef list names = names_ahead(self.bucket.expiring, scopes, 0), rowkeys = []
        cdef bytes scope
        cdef Py_ssize_t at
        for scope in scopes:
            rowkeys.append(joined(scope, <const unsigned char*>b"l", 1))
            self.bucket.objects.hint_name(scope)
        hint_rows(self.bucket.active.loose, rowkeys, 0, len(rowkeys))
        if self.bucket.frozen is not None:
            hint_rows((<LayerState?>self.bucket.frozen).loose, rowkeys, 0, len(rowkeys))
        for at, scope in enumerate(scopes):
            if self.used >= room or not self.remove(names[at], scope, rowkeys[at]):
                return False
        return True

    cdef bint remove(self, str name, bytes scope, bytes rowkey) except -1:
        """Remove a key's register and its deadline. False: it is not that simple, and nothing was done."""
        cdef Draft draft = self.draft
        deadlines = self.bucket.expiring.get(name)
        cdef Image row
        if deadlines is None or len(deadlines) != 1 or name_size(scope) != len(scope):
            return False
        deadline = deadline_in(deadlines, scope)
        if deadline is None or deadline.at > self.now or deadline.checksum == -1:
            return False
        cdef bytes deadline_key = joined(DEADLINE_HEAD, text_of(scope), len(scope))
        if rowkey in draft.rows or deadline_key in draft.rows:
            return False
        if self.table_prefix is None:
            self.open_table()
        cdef bytes image = self.only_register(name, scope)
        if image is None:
            return False
        parse_kind_of(image, LATEST, &row)
        if row.latest.deleted or row.latest.expiry or row.latest.stamp >> 62 or row.latest.stamp != deadline.stamp:
            return False
        if crc32(0, row.latest.payload, row.latest.length) != deadline.checksum:
            return False
        cdef bytes deadline_row = draft.get(deadline_key)
        cdef Latest deletion = row.latest
        deletion.actor, deletion.seq = draft.actor, draft.first + PyList_GET_SIZE(draft.keys)
        deletion.stamp, deletion.deleted, deletion.length = row.latest.stamp + 1, True, 0
        before_event(image, LATEST, deletion.actor, deletion.seq, &row)
        cdef bytes tombstone = with_latest(&row, &deletion)
        cdef bytes no_deadline = values_set(deadline_row, draft.actor, deletion.seq + 1, None)
        draft.put(rowkey, image, tombstone)
        draft.put(deadline_key, deadline_row, no_deadline)
        self.done += 1
        self.used += len(rowkey) + len(tombstone) + len(deadline_key) + len(no_deadline) + 2 * CHUNK_ROW_BYTES
        return True

    cdef int open_table(self) except -1:
        self.table_prefix = (<object>self.bucket.number).to_bytes(PREFIX, "big")
        if self.bucket.table_dirty:
            self.bucket.objects.seek(self.bucket, self.table_prefix)  # which renews its cursor
            if type(self.bucket.objects.cursor) is BlockCursor:
                self.cursor = self.bucket.objects.cursor
        return 0

    cdef bytes only_register(self, str name, bytes head):
        """Return the row of a key's register if the key has no other row, or else None."""
        cdef _Cached entry = self.bucket.objects.lookup(self.bucket, name)
        cdef bytes packed
        cdef bint large, recent
        if entry is not None:
            packed = entry.packed
        else:
            if self.cursor is not None:
                self.cursor.seek(joined(self.table_prefix, text_of(head), len(head)))
            packed = self.bucket.objects.load(self.bucket, head, &large, &recent, self.cursor is not None)
        if packed is None:
            return None
        cdef Rows rows = walk_rows(packed)
        if not next_row(&rows) or rows.at != rows.end or rows.tail_size != 1 or rows.tail[0] != c"l":
            return None
        return PyBytes_FromStringAndSize(<const char*>rows.image, rows.image_size)
