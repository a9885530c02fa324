# Reads and writes the rows of a bucket for `Shortcuts`. Reference: `Txn` of crdtsync/storage/txn.py.

cdef enum:
    FEW_LOOKUPS = 4  # in the table, which are not worth a cursor of their own
    SHORT_ROW_KEY = 400  # below STEM of storage.table.encoding, so its physical key is not shortened


@cython.final
cdef class _Rows:
    """It writes into the containers of `txn`, if there is one. Call `publish` before Python code uses that."""

    cdef object bucket, txn, scan_stored, possible, cache
    cdef object find  # looks up a physical key in the row table
    cdef bytes table_prefix
    cdef dict rows, before
    cdef list keys
    cdef list layers  # the memtables, the active one first
    cdef list loose  # their rows; None for one that has packed records
    cdef list searched  # the dicts in which `get` is likely to look
    cdef bint has_table
    cdef set written  # the heads of the first `seen` of `keys`
    cdef Py_ssize_t seen, lookups
    cdef Py_ssize_t unpublished  # the last of `keys`, of which `txn` knows nothing
    cdef uint64_t actor, first

    def __init__(self, bucket, txn):
        self.bucket, self.txn, self.scan_stored = bucket, txn, bucket.objects.scan
        if txn is not None:
            self.rows, self.before, self.keys, self.written = txn.rows, txn.before, txn.keys, set()
            self.actor, self.first = txn.actor, txn.first

    cdef list small(self, bytes head, bytes prefix, limit):
        """Return the first rows of a key under a prefix, with tombstones; or None if the key is large."""
        cdef bytes rowkey
        if self.txn is not None:
            while self.seen < PyList_GET_SIZE(self.keys):
                rowkey = self.keys[self.seen]
                self.written.add(rowkey[: strlen(PyBytes_AS_STRING(rowkey)) + 1])
                self.seen += 1
            if head in self.written:
                return self.txn._draft.scan(prefix, b"", limit)
        return self.scan_stored(self.bucket, prefix, b"", limit)

    cdef bint is_new(self, bytes head) except -1:
        """Return True only if the bucket has never had a row or a deadline of a key, apart from the transaction's."""
        if self.possible is None:
            self.possible = self.bucket.objects.possible
        return not self.possible(self.bucket, [head])

    cdef bytes get(self, bytes rowkey, bint is_new=False):
        """Return a row that is about to be written, and so does not enter the cache. See `is_new` for the flag."""
        cdef PyObject* found = entry_in(self.rows, rowkey)
        cdef Py_ssize_t at
        if found != NULL:
            return <object>found
        if is_new:
            return None
        if self.layers is None:
            self.layers = [layer for layer in (self.bucket.active, self.bucket.frozen) if layer is not None]
            self.loose = [None if layer.packed_rows else layer.loose for layer in self.layers]
            self.cache, self.has_table = self.bucket.cache, self.bucket.table_dirty
            self.searched = [rows for rows in (*self.loose, *self.cache.generations) if type(rows) is dict]
        cdef Py_hash_t hashed = hash(rowkey)
        for rows in self.searched:  # so that their cache misses overlap
            hint_hash(<PyObject*>rows, hashed)
        for at in range(len(self.layers)):
            rows = self.loose[at]
            if (found := entry_in(self.layers[at].rows_for(rowkey) if rows is None else rows, rowkey)) != NULL:
                return <object>found
        if not self.has_table:
            return None
        for rows in <tuple?>self.cache.generations:
            if (found := entry_in(rows, rowkey)) != NULL:
                return <object>found
        self.lookups += 1
        if self.lookups < FEW_LOOKUPS or len(rowkey) >= SHORT_ROW_KEY or self.bucket.damaged:
            return self.bucket.in_table(rowkey)
        try:
            if self.find is None:
                self.find, self.table_prefix = self.bucket.finder()
            if self.find(self.table_prefix + rowkey) is None:
                return None
            self.lookups = -100 * FEW_LOOKUPS  # rows that exist would be looked up twice
        except Exception:  # the full lookup meets it again, and reports it
            pass
        return self.bucket.in_table(rowkey)

    cdef inline uint64_t next_seq(self) noexcept:
        return self.first + PyList_GET_SIZE(self.keys)

    cdef int put(self, bytes head, bytes rowkey, bytes before, bytes image) except -1:
        """Write a row of the key with this head, as the effect of the event `next_seq`."""
        PyDict_SetDefault(self.before, rowkey, before)
        self.rows[rowkey] = image
        if self.seen == PyList_GET_SIZE(self.keys):
            self.written.add(head)
            self.seen += 1
        self.keys.append(rowkey)
        self.unpublished += 1
        return 0

    cdef int publish(self) except -1:
        if self.unpublished:
            self.txn.next, order = self.next_seq(), self.txn._order
            if order is not None:
                order.update({key for key in self.keys[len(self.keys) - self.unpublished :] if key not in order})
            self.unpublished = 0
        return 0


def other_rows(rowkeys):
    """Return the row keys but those of the registers in top-level maps."""
    cdef bytes rowkey
    cdef list found = []
    cdef const char* text
    cdef Py_ssize_t size, at
    for rowkey in rowkeys:
        size, text = len(rowkey), PyBytes_AS_STRING(rowkey)
        at = strlen(text) + 1
        if at >= size or text[at] != c"m" or at + <Py_ssize_t>strlen(text + at) != size - 2 or text[size - 1] != c"l":
            found.append(rowkey)
    return found


cdef inline PyObject* entry_in(dict rows, bytes rowkey) except? NULL:
    return PyDict_GetItemWithError(rows, rowkey)


cdef inline unsigned char code_in(bytes rowkey, bytes scope) noexcept:
    """Return the type byte of a row under a scope."""
    return text_of(rowkey)[PyBytes_GET_SIZE(scope)]


cdef inline bytes first_image(list rows):
    return (<tuple?>rows[0])[1] if rows else None


cdef inline bint is_live(bytes image) except -1:
    cdef Image row
    if image is None:
        return False
    parse(image, &row)
    return not dead(&row)


cdef int parse_or_empty(bytes image, Image* row) except -1:
    """Parse the row of a register. An absent one reads as deleted, with the stamp 0."""
    if image is not None:
        return parse_kind_of(image, LATEST, row)
    row.latest.deleted, row.latest.stamp, row.latest.length = True, 0, 0
    return 0
