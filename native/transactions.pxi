# A transaction on one bucket, and what every operation does with it: read a row, take a dot, and write or remove a row.
#
# The functions take any `rows.txn.Txn`, since uploads, the simulator and the classes here wrap a transaction.

cdef enum:
    SCAN_SLICE = 1000  # must match SLICE of rows.txn
    CHUNK_ROW_BYTES = 16  # must match ROW_BYTES of rows.txn

cdef object NO_SIZE_LIMIT = __import__("sys").maxsize


cdef class TxnState:
    """The rows of a transaction; see crdtsync.storage.txn.Txn. The store's lock is held for its whole life."""
    cdef public object actor  # the index that it writes under
    cdef public uint64_t first  # the seq of its first event
    cdef public uint64_t next  # and of the next
    cdef public dict rows  # those that it has written
    cdef public dict before  # the previous encoding of every row that it has read or written
    cdef public list keys  # the row key of each event
    cdef public object bulk  # the output of a bulk call or a page; replaces `rows` and `before`
    cdef public dict records  # a page's packed records; in `keys`, each prefix stands for its fields
    cdef public Py_ssize_t packed_rows, saved_bytes  # their fields, and the bytes that packing saves in the WAL
    cdef public object node  # the name of the node that writes
    cdef public bint is_edge
    cdef public bint syncs
    cdef public object result  # what the last operation returned
    # Called under the store's lock once the rows are installed, before any listener. An interrupt may repeat it.
    cdef public object on_commit
    cdef public object _bucket
    cdef public object _hybrid
    cdef public object _order  # the sorted keys of `rows`, from the first scan after many puts on
    cdef public object _draft
    cdef dict timed  # key name -> the scopes whose deadline rows are among the first `timed_seen` of `keys`
    cdef Py_ssize_t timed_seen

    def __init__(self, BucketState bucket not None, actor, hybrid, node="", bint is_edge=False):
        self.open(bucket, actor, hybrid, node, is_edge)

    cdef int open(self, BucketState bucket, actor, hybrid, node, bint is_edge) except -1:
        cdef Draft draft = Draft.__new__(Draft)
        self._bucket, self.actor, self._hybrid, self.node, self.is_edge = bucket, actor, hybrid, node, is_edge
        self.first = self.next = clock_entry(bucket.clock, actor) + 1
        self.rows, self.before, self.keys, self.records = {}, {}, [], {}
        draft.begin(bucket, hybrid, actor, self.first, self.rows, self.before, self.keys)
        self._draft = draft
        return 0

    cpdef bytes get(self, bytes rowkey):
        """Return the encoded row, or None. Raises RowDamaged."""
        cdef bytes image
        if rowkey is None:
            raise TypeError("a row key is required")
        if type(self._draft) is Draft:
            image = (<Draft>self._draft).get(rowkey)
        elif rowkey in self.rows or rowkey in self.before:  # a stand-in for the draft
            return self.rows[rowkey] if rowkey in self.rows else self.before[rowkey]
        else:
            image = self._bucket.get(rowkey)
        if rowkey not in self.rows:
            self.before[rowkey] = image
        return image

    def scan(self, bytes prefix not None, bytes after not None=b"", Py_ssize_t limit=SCAN_SLICE):
        """Return up to `limit` rows that start with `prefix` and sort after `after`, in order. Raises RowDamaged."""
        cdef list rows = self._draft.scan(prefix, after, limit)
        cdef Py_ssize_t at
        if rows is not None:
            return rows
        rows = self._bucket.scan(prefix, after, limit)
        for at in range(len(rows)):
            PyDict_SetDefault(self.before, row_part(rows, at, 0), row_part(rows, at, 1))
        return (<object>self)._with_own_rows(rows, prefix, after, limit) if self.rows else rows

    def next_event(self):
        """Allocate and return the next dot, (actor index, seq)."""
        self.next += 1  # an event without a put is detected by the next `put`, or by the commit
        return self.actor, self.next - 1

    def stamp(self, after):
        """Return a timestamp later than `after` and the stamp floor, and not before local time."""
        # RULE: a write's timestamp is later than the value it replaces and than every garbage-collected register
        return stamp_after(self._hybrid, max(after, self._bucket.stamp_floor))

    def now_us(self):
        """Return the local wall time in microseconds since 1970."""
        return self._hybrid.now_us()

    def put(self, bytes rowkey not None, bytes image):
        """Write a row as the effect of the event that `next_event` has just returned."""
        if rowkey not in self.before:
            self.get(rowkey)
        if self._order is not None and rowkey not in self.rows:
            self._order.add(rowkey)
        self.rows[rowkey] = image
        self.keys.append(rowkey)
        if self.first + len(self.keys) != self.next:
            from crdtsync.errors import InvariantViolated

            raise InvariantViolated("a put without an event of its own")

    cpdef Py_ssize_t run_fast(self, list operations, Py_ssize_t first) except -1:
        """Let the draft run operations from index `first` on. Return the index of the first one that it cannot run."""
        cdef Py_ssize_t events = len(self.keys), stopped
        if type(self._draft) is not Draft:
            return first
        (<Draft>self._draft).timed = self.written_deadlines()
        stopped = (<Draft>self._draft).run(operations, first)
        self.next += len(self.keys) - events
        if self._order is not None:
            self._order.update({key for key in self.keys[events:] if key not in self._order})
        return stopped

    cdef bint run_timed(self, verb, PlaceState place, argument) except -1:
        """Like `run_fast`, for one operation on a key whose deadlines the caller sees to. False: it has not run."""
        if type(self._draft) is not Draft:
            return False
        (<Draft>self._draft).timed_name = place.name
        try:
            return self.run_fast([(verb, place, argument)], 0) == 1
        finally:
            (<Draft>self._draft).timed_name = None

    cpdef bint is_timed(self, str name) except -1:
        """Return whether a key or a field of it has a deadline, or has had one during this transaction."""
        cdef dict written = self.written_deadlines()
        return name in (<BucketState?>self._bucket).expiring or (written is not None and name in written)

    def timed_scopes(self, bytes prefix not None):
        """Return, in order, the scopes that start with a prefix within a key and may have a deadline."""
        cdef str name = name_of(prefix)
        cdef dict written = self.written_deadlines()
        cdef set scopes = set((<BucketState?>self._bucket).expiring.get(name, EMPTY))
        if written is not None:
            scopes.update(written.get(name, EMPTY))
        return sorted([scope for scope in scopes if has_start(scope, prefix)])

    cdef dict written_deadlines(self):
        """Return `timed`, brought up to date. Compiled code adds to `keys` without `put`."""
        cdef bytes rowkey, scope
        while self.timed_seen < PyList_GET_SIZE(self.keys):
            rowkey = self.keys[self.timed_seen]
            if has_deadline_head(rowkey) and not has_start(rowkey, DEADLINE_RESERVED):
                if self.timed is None:
                    self.timed = {}
                scope = rowkey[DEADLINE_HEAD_SIZE:]
                self.timed.setdefault(name_of(scope), set()).add(scope)
            self.timed_seen += 1
        return self.timed

    cpdef tuple columns(self):
        """Return the written keys, their new encodings and their old ones (which may be None for memtable rows).

        The fields of `records` are not among them.
        """
        if self.bulk is not None:
            return self.bulk.keys, self.bulk.images, self.bulk.before
        cdef list keys = list(self.rows)
        return keys, list(self.rows.values()), [self.before.get(key) for key in keys]

    cpdef object events(self):
        """Return the row key of each event."""
        return (<object>self)._page_events() if self.records else self.keys


@cython.final
cdef class BoundedTxn:
    """A transaction limited to `bytes_max` bytes, because its rows must be replicated in one chunk."""
    cdef object txn, put_row
    cdef Py_ssize_t left
    cdef readonly Py_ssize_t bytes_max
    cdef readonly object get, scan, next_event, stamp
    cdef public object now_us

    def __init__(self, txn, Py_ssize_t bytes_max):
        self.txn, self.left, self.bytes_max = txn, bytes_max, bytes_max
        self.get, self.scan, self.put_row = txn.get, txn.scan, txn.put
        self.next_event, self.stamp, self.now_us = txn.next_event, txn.stamp, txn.now_us

    def __getattr__(self, name):
        return getattr(self.txn, name)

    def is_timed(self, name):
        """Every operation asks this, and `__getattr__` is reached only after an AttributeError has been made."""
        return self.txn.is_timed(name)

    @property
    def used(self):
        """Bytes of the rows put so far."""
        return self.bytes_max - self.left

    def put(self, bytes rowkey not None, bytes image not None):
        """Write a row, as Txn.put does. Raises BatchTooLarge."""
        self.left -= len(rowkey) + len(image) + CHUNK_ROW_BYTES
        if self.left < 0:
            from crdtsync.errors import BatchTooLarge

            raise BatchTooLarge(f"A batch writes over {self.bytes_max:,} bytes of rows.")
        self.put_row(rowkey, image)


cpdef size_limit(txn):
    """Return how many bytes of rows a transaction may write. Only some transactions have a limit."""
    return getattr(txn, "bytes_max", NO_SIZE_LIMIT)


cpdef bytes first_live(source, bytes prefix, bytes after=b""):
    """Return the key of the first live row that starts with `prefix` and follows `after`, or None.

    The very first row is usually live, so the scan starts with small slices.
    """
    cdef Py_ssize_t limit = 4, at
    cdef list rows
    while True:
        rows = source.scan(prefix, after, limit)
        for at in range(len(rows)):
            if is_live(row_part(rows, at, 1)):
                return row_part(rows, at, 0)
        if len(rows) < limit:
            return None
        after = row_part(rows, len(rows) - 1, 0)
        limit = min(limit * 4, <Py_ssize_t>SCAN_SLICE)


cpdef put_value(txn, bytes rowkey, bytes payload):
    """Replace all values of a multi-value row by one, or with None by none."""
    actor, seq = txn.next_event()
    txn.put(rowkey, values_set(txn.get(rowkey), actor, seq, payload))


def elements_add(txn, place, elements):
    """Add elements to a set. Each is an event even if it is present, so that it survives a concurrent deletion."""
    cdef bytes prefix = place.prefix, rowkey
    get, next_event, put_row = txn.get, txn.next_event, txn.put
    for element in elements:
        rowkey = prefix + <bytes?>element
        if PyBytes_GET_SIZE(rowkey) > ELEMENT_KEY_MAX:
            place.element(element)  # which raises
        actor, seq = next_event()
        put_row(rowkey, present(get(rowkey), index(actor), u64(seq)))


cpdef remove_if_live(txn, bytes rowkey):
    """Remove one row. Creates no event if the row is absent or a tombstone."""
    image = txn.get(rowkey)
    if is_live(image):
        rows_remove(txn, [(rowkey, image)])


cpdef remove_below(txn, bytes prefix):
    """Remove every live row under `prefix` (observed-remove). Each row gets its own removal event.

    A concurrent write has dots that these removals have not seen, so it survives the merge. Raises BatchTooLarge before
    writing anything if the row keys alone exceed the transaction's size limit.
    """
    cdef list live = [], rows, some
    cdef Py_ssize_t at, room = size_limit(txn)
    cdef bytes after = b""
    while after is not None:
        rows = txn.scan(prefix, after, SCAN_SLICE)
        some = rows_live(rows)
        for at in range(len(some)):
            room -= len(row_part(some, at, 0)) + CHUNK_ROW_BYTES
        if room < 0:
            from crdtsync.errors import BatchTooLarge

            raise BatchTooLarge(f"A removal writes over {size_limit(txn):,} bytes of rows.")
        live += some
        after = row_part(rows, len(rows) - 1, 0) if len(rows) >= SCAN_SLICE else None
    if live:
        rows_remove(txn, live)


def remove_place(txn, PlaceState place not None, nothing):
    """The operation that empties a key, a field or an object. See `remove_below`."""
    remove_below(txn, place.prefix)


cpdef rows_remove(txn, list rows):
    """Replace each of these live rows with a tombstone, in an event of its own. `txn` is a rows.txn.Txn."""
    cdef Py_ssize_t at
    cdef bytes image
    cdef Image row
    next_event, put_row = txn.next_event, txn.put
    for at in range(len(rows)):
        image = row_part(rows, at, 1)
        parse(image, &row)
        stamp = txn.stamp(row.latest.stamp) if row.kind == LATEST else None
        actor, seq = next_event()
        if row.kind == LATEST:
            tombstone = latest_set(image, actor, seq, stamp, None)
        elif row.kind == CELL:
            tombstone = cell_reset(image, actor, seq)
        elif row.kind == PRESENCE:
            tombstone = presence_remove(image, actor, seq)
        else:
            tombstone = values_set(image, actor, seq, None)
        put_row(row_part(rows, at, 0), tombstone)
