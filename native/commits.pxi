# Running and committing a transaction, with or without a request id.


cdef class Commits:
    """The everyday part of crdtsync.storage.writes.LocalWrites, which has the methods for the rare steps."""
    cdef public object _core
    cdef public object _catalog
    cdef public object _identity
    cdef Writer writer
    cdef LogState wal
    cdef object txn_class, outcome_class, encode
    cdef bint is_edge

    def __init__(self, core, catalog, identity, type txn_class not None, type outcome_class not None, encode):
        """`outcome_class` is the tuple WriteOutcome, and `encode` is rows.values.encode."""
        if not issubclass(txn_class, TxnState) or not issubclass(outcome_class, tuple):
            raise TypeError("the classes must be subclasses of TxnState and tuple")
        self._core, self._catalog, self._identity, self.writer = core, catalog, identity, core.writer
        self.txn_class, self.outcome_class, self.encode = txn_class, outcome_class, encode
        self.wal, self.is_edge = core.wal, core.config.is_edge

    def transact(self, str name not None, ops, bint wait=True, bint ignore_actor_limit=False):
        """Run `ops(txn)` on a bucket. Its writes take effect atomically, or not at all if it raises.

        With durability "each", return once they are on disk. With `wait=False` the caller does that waiting, may hold
        the lock, and must have called `check_not_reentrant`. Raises what `ops` raises, BatchTooLarge, ActorsExhausted,
        DiskFull, JournalFailed, Overloaded, Closed, Forked, SignalMisuse.
        """
        cdef TxnState txn
        self.enter(wait)
        try:
            if self.writer.dirty >= self.writer.dirty_max:
                (<object>self).throttle()
            txn = self.begin(name)
            result = ops(txn)
            record = self.commit(txn, None, ignore_actor_limit)
        finally:
            self.writer.lock.leave()
        if record is not None and wait and self.writer.each:
            self._core.wal.wait_durable(record)
        return result

    def transact_once(self, str name not None, request, ops, bint wait=True):
        """Like `transact`, but return a WriteOutcome, which is the stored one if the bucket has seen this request.

        `request` is an id and a digest. The id is part of the write's WAL record, so a crash keeps both or neither. A
        write that changes nothing gets a record for the id alone, and one that raises stores no id. Raises BatchMisuse
        if the id was used for different operations or may have been forgotten, and what `transact` raises.
        """
        cdef RequestTable requests
        cdef TxnState txn
        cdef list entry
        id, digest = request
        self.enter(wait)
        try:
            requests = <RequestTable?>self._core.requests
            if self.writer.dirty >= self.writer.dirty_max and requests.is_new(name, id, self._core.now_ms()):
                (<object>self).throttle()  # which releases the lock
            if requests.is_new(name, id, now_ms := self._core.now_ms()):
                txn = self.begin(name)
                ops(txn)
                entry = [requests.next_number, name, id, digest, now_ms]
                if txn.result is not None:
                    entry.append(self.encode(txn.result))
                if self.commit(txn, entry, False) is None:
                    (<object>self)._log_id_only(entry)
                answer = self.outcome(txn, 0)  # like a repeat, which does not know its first event
            else:
                answer = (<object>self)._stored_outcome(name, id, digest, now_ms)
            record = self._core.wal.last_record if wait and self.writer.each else None
        finally:
            self.writer.lock.leave()
        if record is not None:
            self._core.wal.wait_durable(record)
        return answer

    cdef object outcome(self, TxnState txn, first):
        fields = (txn.actor, txn.next - 1, False, txn.result, first) if txn.keys else (0, 0, False, txn.result, 0)
        return tuple.__new__(self.outcome_class, fields)

    cdef int enter(self, bint wait) except -1:
        if self.wal._journal is None or self.writer.forks != FORKS:
            self._core.wal.check_usable()
        if wait and self.writer.lock.owned():
            self._core.check_not_reentrant()
        return self.writer.lock.enter()

    cdef TxnState begin(self, str name):
        cdef Writer writer = self.writer
        cdef TxnState txn = <TxnState>allocate(self.txn_class, EMPTY)
        bucket = writer.named.get(name)
        if bucket is None:
            bucket = (<object>self)._new_bucket(name)
        actor = writer.own if writer.own >= 0 else self._identity.next_writer()
        txn.open(<BucketState?>bucket, actor, writer.hybrid, self._core.node, self.is_edge)
        return txn

    cdef object commit(self, TxnState txn, list request, bint ignore_actor_limit):
        """Log and apply a transaction, with the entry of its request if any. Return the record's number, or None."""
        cdef Writer writer = self.writer
        cdef BucketState bucket = <BucketState?>txn._bucket
        cdef _Install install = _Install.__new__(_Install)
        cdef Py_ssize_t size, rows_before
        cdef bytes data
        install.events = txn.events()
        if txn.first + len(install.events) != txn.next:
            from crdtsync.errors import InvariantViolated

            raise InvariantViolated("an event without a put of its own")
        if not txn.keys:
            return None
        if txn.first == 1 and not ignore_actor_limit:
            (<object>self).check_actors(bucket)
        install.writer, install.txn, install.request = writer, txn, request
        install.keys, install.images, install.before = txn.columns()
        try:
            if writer.guard is not None:
                writer.guard(install.keys, install.images)
                writer.guard(*records_rows(txn.records))
            head = write_head(bucket, txn.actor, txn.next - 1, len(install.keys) + len(txn.records), request)
            data = pairs_pack(install.keys, install.images, head, txn.records)
            size = len(data)
            if txn.records or size > writer.batch_max:
                size = (<object>self)._checked_size(txn, len(install.keys), size)
            if (<object>bucket).name not in writer.named:
                self._catalog.add(bucket)
            if txn.actor != writer.own:
                self._identity.claim_writer(txn.actor)
            rows_before = len(bucket.active.loose) + bucket.active.packed_rows
            notification = (bucket, install.events if txn.records else install.keys, True) if writer.listeners else None
            record = self.wal.record(data, install, notification)
        except Exception as error:
            (<object>self)._count(error)
            raise
        writer.add_dirty(bucket, size, len(bucket.active.loose) + bucket.active.packed_rows - rows_before)
        if txn.syncs:
            self._core.wal.sync_under_lock()
        return record


@cython.final
@cython.internal
cdef class _Install:
    # Puts a logged transaction into memory. After an interrupt it is called again, so it is idempotent.
    cdef Writer writer
    cdef TxnState txn
    cdef list request, keys, images, before
    cdef object events

    def __call__(self):
        cdef TxnState txn = self.txn
        (<BucketState?>txn._bucket).install_events(
            txn.actor, txn.first, self.events, self.keys, self.images, self.before, txn.records
        )
        if self.request is not None:
            self.writer.dirty += (<RequestTable?>self.writer.core.requests).add(self.request, txn.actor, txn.next - 1)
        if txn.on_commit is not None:
            txn.on_commit(txn)


cdef bytes write_head(BucketState bucket, uint64_t actor, uint64_t last, Py_ssize_t rows, list request):
    cdef Buffer out
    open_buffer(&out)
    try:
        put_write_head(&out, bucket, actor, last, rows, None if request is None else _msgpack(request))
        return taken(&out)
    finally:
        close_buffer(&out)


cdef int put_write_head(
    Buffer* out, BucketState bucket, uint64_t actor, uint64_t last, Py_ssize_t rows, bytes request
) except -1:
    """Write the payload of a WRITE record, or with a `request` of an ANSWER record, up to the first of its rows."""
    reserve(out, 64 if request is None else 64 + len(request))
    if request is None:
        put_byte(out, 0x95)  # an array of five
        put_number(out, WRITE_FACT)
    else:
        put_byte(out, 0x96)
        put_number(out, ANSWER_FACT)
        put_bytes(out, text_of(request), len(request))
    put_number(out, bucket.number)
    put_number(out, actor)
    put_number(out, last)
    out.size += container_head(out.data + out.size, 0x90, 0xDC, 2 * rows)
    return 0
