# What every operation does with a transaction: read a row, take a dot, and write or remove a row.


cdef class TxnState:
    """The rows of a transaction; see crdtsync.storage.txn.Txn."""
    cdef public object actor
    cdef public uint64_t first
    cdef public uint64_t next
    cdef public dict rows
    cdef public dict before
    cdef public list keys
    cdef public object _bucket
    cdef public object _hybrid
    cdef public object _order
    cdef public object _draft

    cpdef bytes get(self, bytes rowkey):
        """Return the encoded row, or None. Raises RowDamaged."""
        cdef bytes image
        if rowkey is None:
            raise TypeError("a row key is required")
        if type(self._draft) is Draft and (<Draft>self._draft).bucket is not None:
            image = (<Draft>self._draft).get(rowkey)
        elif rowkey in self.rows or rowkey in self.before:  # a stand-in for the bucket or the draft
            return self.rows[rowkey] if rowkey in self.rows else self.before[rowkey]
        else:
            active = self._bucket.active.rows_for(rowkey)
            image = active[rowkey] if rowkey in active else self._bucket.below(rowkey)
        if rowkey not in self.rows:
            self.before[rowkey] = image
        return image

    def next_event(self):
        """Allocate and return the next dot, (actor index, seq)."""
        self.next += 1  # an event without a put is detected by the next `put` or by `check`
        return self.actor, self.next - 1

    def stamp(self, after):
        """Return a timestamp later than `after` and the stamp floor, and not before local time."""
        # RULE: a write's timestamp is later than the value it replaces and than every garbage-collected register
        return stamp_after(self._hybrid, max(after, self._bucket.stamp_floor))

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


def prefix_remove(txn, bytes prefix not None, Py_ssize_t room, Py_ssize_t row_bytes, Py_ssize_t limit):
    """Remove the live rows under a prefix, scanning `limit` at a time.

    Returns False, and has written nothing, if their keys take more than `room` bytes with `row_bytes` added for each.
    """
    cdef list live = [], rows, some
    cdef Py_ssize_t at
    cdef bytes after = b""
    while after is not None:
        rows = txn.scan(prefix, after, limit)
        some = rows_live(rows)
        for at in range(len(some)):
            room -= len(row_part(some, at, 0)) + row_bytes
            if room < 0:
                return False
        live += some
        after = row_part(rows, len(rows) - 1, 0) if len(rows) >= limit else None
    if live:
        rows_remove(txn, live)
    return True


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
