# The fast path for single writes. The slow path is a transaction.
#
# Callers can observe none of the following:
#
# - A single-row operation runs in one call under the store's lock: find the row, allocate the dot, change the row,
#   append it to the WAL, and install it in the memtable. Anything unusual takes the slow path, which also raises
#   errors.
# - Two consecutive writes to a counter's cell open a *run* in the WAL (see wal_tail.pxi). Further steps are written
#   into the run without the lock until a thread takes the lock, which first installs them in the memtable. The GIL is
#   enough for this: it is held from checking the lock to writing the step's last byte, so a step happens entirely
#   before or after anything done under the lock.
# - Such a step needs no notification. The write that opened the run woke the flusher and the engine, and neither has
#   taken the lock since, or the run would be closed. Both will therefore find the steps.
# - After a step that opened no run, steps of the bucket's other counters need no lock either, for the same reasons.
#   Each appends an ordinary record. The cell must be in the active memtable, and no listener may want it.

from dicts cimport hint_hash

cdef enum:
    SLOW_PATH = 0  # only Verb.run can do it
    BY_GROWTH = 1
    BY_STEP = 2
    BY_ELEMENT = 3
    BY_PRESENCE = 4
    BY_VALUE = 5
    BY_VALUES = 6
    WRITE_FACT = 1  # must match storage.wal.record_types
    ANSWER_FACT = 12  # likewise
    RUN_FACT = 13
    ROW_OVERHEAD = 300  # must match storage.memtable
    ELEMENT_KEY_MAX = 65536  # must match rows.keys.ROW_KEY_MAX
    OPEN_CELLS_MAX = 4096  # installing them delays the next holder of the lock by about a millisecond
    COUNTER_BITS = 16  # must match clocks.hybrid

cdef long long MS_NEAR = 1LL << 47  # ms since the epoch, the year 6429: far from clocks.hybrid.STAMP_LAST

cdef uint64_t FORKS = 0  # number of forks between the original process and this one


cdef void count_fork() noexcept nogil:
    global FORKS
    FORKS += 1


on_fork_in_child(count_fork)  # Python's own hooks miss a fork that a server such as uWSGI makes in C


def wall_ms():
    """Return the system time in milliseconds since 1970. The writer reads this clock directly."""
    return wall()


cdef long long wall() noexcept:
    return PyTime_TimeRaw() // 1_000_000


cdef class Signal:
    """An event for a single thread that waits, clears it, and then checks for all pending work.

    `up` approximates whether it is set. It may be False while the event is set, which only causes a redundant `set`. It
    is True on a cleared event only for work that arrived before `clear` returned, which the waiter checks for next.

    threading.Event is unsuitable: ^C during its `set` can leave its internal lock held, and the next call then hangs.
    """
    cdef public bint up
    cdef object raised

    def __cinit__(self):
        self.raised = _SimpleQueue()

    def set(self):
        """Wake the waiting thread."""
        self.up = True
        self.raised.put(None)

    def clear(self):
        """Reset the event."""
        while not self.raised.empty():
            self.raised.get()
        self.up = False

    def wait(self, timeout=None):
        """Block until the event is set, or for `timeout` seconds."""
        try:
            self.raised.put(self.raised.get(True, timeout))
        except _Empty:
            pass


@cython.final
@cython.no_gc
cdef class _OpenCell:
    # A counter's cell with steps that are in the WAL but not in the memtable yet.
    cdef PlaceState place
    cdef bytes rowkey
    cdef bytes image  # the row in the memtable
    cdef bint is_open  # it is in Writer.cells
    cdef Image row  # `image` parsed, with the cell as of the last step


@cython.final
cdef class Writer:
    """The write state of one open store, and its lock."""
    cdef public object core
    cdef public object engine  # its `state` decides, under the lock, whether a write may go ahead
    cdef public object batches  # context variable: the open batch
    cdef public object batch_owner  # the `writer` of the batches that belong to this store
    cdef public object after_write  # optional callback that runs after a write
    cdef public object seek  # looks up a value in the row table's current snapshot; None until first needed
    cdef public object guard  # `guard(row keys, images)` raises to refuse a write; None: every write is allowed
    cdef public object admits  # `admits(bucket, writes)`: whether the fast paths may use a bucket; None: all
    cdef public object load  # decodes the payloads that the read fast path cannot
    # The rows that the change feed wants, set while it listens. If it is the only listener, the fast path skips
    # the notification of other rows.
    cdef public PrefixFilter interest
    cdef public PrefixFilter validated  # the keys that take the slow path, which validates them; None: no keys
    cdef public bint refuses_writes  # the slow path raises the reason
    cdef public WalTail tail
    cdef public long long own  # this incarnation's actor index; -1 before its first write
    cdef public Py_ssize_t dirty  # approximate bytes waiting for a checkpoint
    cdef public bint syncing  # the WAL is being synced, outside the lock
    cdef readonly StoreLock lock
    cdef object hybrid
    cdef Signal appended
    cdef dict named
    cdef list listeners
    cdef public Py_ssize_t dirty_max  # from this many on, writes take the slow path, which delays them
    cdef Py_ssize_t value_max
    cdef Py_ssize_t batch_max
    cdef bint each
    cdef uint64_t forks
    cdef object verb  # the last write's operation
    cdef int fast_path  # its `fast_path`
    # Incremented whenever a potential writer takes the lock. That covers lock-free steps too: a read closes the run,
    # and only a write under the lock opens one.
    cdef uint64_t epoch
    cdef int held  # recursion depth of the store's lock, whichever thread holds it
    cdef bint loading  # the last row that was looked up was known to be new
    # The last record, if it was a counter step.
    cdef BucketState last_bucket
    cdef bytes last_row
    cdef uint64_t last_record
    # The open run and its cell.
    cdef PlaceState place  # the counter, in the bucket `name`; None: the next step must take the lock
    cdef str name
    cdef BucketState bucket
    cdef bytes rowkey
    cdef bytes image  # the row as of the last step that is in the memtable
    cdef uint64_t actor
    cdef uint64_t seq
    cdef uint64_t ups
    cdef uint64_t downs
    cdef bint pending  # some steps are not in the memtable yet
    # Steps of several counters in turn, each with a record of its own. They belong to `last_bucket`.
    cdef str stepping  # the name of that bucket; None: the next step must take the lock
    cdef dict cells  # row key -> _OpenCell
    cdef uint64_t cells_seq  # of the last step
    cdef Py_ssize_t cells_journaled
    cdef Py_ssize_t repeats  # consecutive steps of `last_row`

    def __init__(self, core, Py_ssize_t dirty_max, Py_ssize_t batch_max, Py_ssize_t value_max, bint each):
        """`core` is the store, the limits are in bytes, and `each` means that every write waits for the disk."""
        self.core = core
        self.hybrid = core.hybrid
        self.appended = core.appended
        self.named = core.named
        self.listeners = core.on_change
        self.cells = {}
        self.own = -1
        self.epoch = 1
        self.dirty_max = dirty_max
        self.batch_max = batch_max
        self.value_max = value_max
        self.each = each
        self.forks = FORKS
        self.lock = StoreLock(self)

    # -- on acquiring the lock

    cdef int entered(self) except -1:
        self.held += 1
        self.epoch += 1
        self.stepping = None
        if self.place is not None or self.pending:
            self.install_steps()
        if PyDict_GET_SIZE(self.cells):
            self.install_cells()
        return 0

    cdef int install_cells(self) except -1:
        """Install the open cells in the memtable."""
        cdef BucketState bucket = self.last_bucket
        cdef LayerState layer = bucket.active
        cdef uint64_t actor = <uint64_t>self.own, seq
        cdef Py_ssize_t dirty = self.cells_journaled
        cdef dict cells = self.cells
        cdef _OpenCell cell
        self.epoch += 1
        for cell in cells.values():
            cell.is_open = False
        try:
            self.cells = {}
            for seq in range(clock_entry(bucket.clock, actor) + 1, self.cells_seq + 1):
                log_local_event(layer, actor, seq, None)
            for cell in cells.values():
                seq = cell.row.cell.seq
                layer.recent[seq - layer.recent_first] = cell.rowkey
                image = with_cell(&cell.row, actor, seq)
                dirty += self.install_logged(bucket, cell.place.name, actor, cell.rowkey, cell.image, image)
            self.advance(bucket, actor, self.cells_seq, dirty)
        except BaseException:  # out of memory
            self.core.wal.journal.fail_out_of_memory()
            raise
        return 0

    cdef int install_steps(self) except -1:
        """Install pending steps in the memtable. If that runs out of memory, acquiring the lock fails."""
        cdef bytes before = self.image, image
        cdef Image row
        self.place = None
        if not self.pending:
            return 0
        self.pending = False
        self.epoch += 1
        try:
            parse_kind_of(before, CELL, &row)
            row.cell.seq = self.seq
            row.cell.p = self.ups
            row.cell.n = self.downs
            image = with_cell(&row, self.actor, self.seq)
            self.install(self.bucket, None, self.actor, self.seq, self.rowkey, before, image, 0)
        except BaseException:
            self.pending = True
            raise
        self.image = image
        if self.listeners:
            self.notify(self.bucket, self.rowkey)
        return 0

    # -- without the lock

    cdef int step_unlocked(self, GCounterBase counter, uint64_t up, uint64_t down) except -1:
        """Add a step to a counter's cell. Returns False if the write needs the lock.

        The GIL is held throughout and no thread holds the lock, so no other thread is inside the store.
        """
        if self.held or self.forks != FORKS or counter.located is None:
            return False
        if self.place is not counter.located or self.name is not counter.bucket:
            return self.stepping is counter.bucket and self.step_in_turn(counter, up, down)
        if up > COUNT_MAX - self.ups or down > COUNT_MAX - self.downs:
            return False
        if not self.write_step(self.seq + 1, self.ups + up, self.downs + down):
            return False
        self.pending = True
        return True

    cdef int step_in_turn(self, GCounterBase counter, uint64_t up, uint64_t down) except -1:
        """Log a step of a cell that has no run, with the record that `row` would write. False: nothing has changed."""
        cdef uint64_t seq = self.cells_seq + 1
        cdef _OpenCell cell = counter.cell
        cdef Cell moved
        cdef Py_ssize_t journaled
        if cell is None or not cell.is_open or cell.place is not counter.located:
            cell = counter.cell = self.find_cell(counter.located)
        if cell is None or not self.appended.up or self.refuses_writes or self.tail.base == NULL:
            return False
        moved = cell.row.cell
        if up > COUNT_MAX - moved.p or down > COUNT_MAX - moved.n:
            return False
        # A run is faster, but opening one installs all cells. Do that once it has been earned.
        self.repeats = self.repeats + 1 if cell.rowkey is self.last_row else 0
        if self.repeats > PyDict_GET_SIZE(self.cells):
            return False
        moved.seq, moved.p, moved.n = seq, moved.p + up, moved.n + down
        if not cell.is_open:
            self.cells[cell.rowkey] = cell
        journaled = self.append_cell(cell, &moved)
        if journaled == 0:
            if not cell.is_open:
                del self.cells[cell.rowkey]
            return False
        cell.row.cell, cell.is_open = moved, True
        self.cells_seq = seq
        self.cells_journaled += journaled
        self.last_row, self.last_record = cell.rowkey, self.tail.next - 1
        return True

    cdef _OpenCell find_cell(self, PlaceState place):
        """Return a counter's cell if it is open, or if its steps need no checks and no notification; else None."""
        cdef BucketState bucket = self.last_bucket
        cdef bytes rowkey = place.cell(<uint32_t>self.own)
        cdef PyObject* found = PyDict_GetItemWithError(self.cells, rowkey)
        cdef _OpenCell cell
        if found != NULL:
            return <_OpenCell>found
        found = PyDict_GetItemWithError(bucket.active.loose, rowkey)  # a packed record has no counter
        if found == NULL or <object>found is None or PyDict_GET_SIZE(self.cells) >= OPEN_CELLS_MAX:
            return None
        if PyDict_GET_SIZE(self.cells) == 0 and rowkey == self.last_row:  # its second step opens a run
            return None
        if (bucket.expiring and place.name in bucket.expiring) or self.is_watched(rowkey) or self.is_validated(rowkey):
            return None
        cell = _OpenCell.__new__(_OpenCell)
        cell.place, cell.rowkey, cell.image = place, rowkey, <object>found
        parse(cell.image, &cell.row)
        if cell.row.kind != CELL or cell.row.cell.owner != <uint64_t>self.own or (place.levels and dead(&cell.row)):
            return None
        return cell if context_of(&cell.row, <uint64_t>self.own) <= self.cells_seq else None

    cdef Py_ssize_t append_cell(self, _OpenCell cell, const Cell* moved) except -1:
        """Append the record of a step, and return its size. 0: it does not fit."""
        cdef Buffer out
        cdef Py_ssize_t start
        if PyBytes_GET_SIZE(cell.rowkey) > 256 or cell.row.body - cell.row.context > 64:
            return 0  # otherwise the record fits on the stack, and the row's length in a byte
        open_buffer(&out)
        put_byte(&out, 0x95)  # an array of five
        put_number(&out, WRITE_FACT)
        put_number(&out, self.last_bucket.number)
        put_number(&out, moved.owner)
        put_number(&out, moved.seq)
        put_byte(&out, 0x92)  # an array of two
        put_binary(&out, cell.rowkey)
        put_byte(&out, 0xC4)
        put_byte(&out, 0)
        start = out.size
        begin(&out, &cell.row, moved.owner, moved.seq, 8 * VARINT_MAX)
        put_cell(&out, moved)
        out.data[start - 1] = <unsigned char>(out.size - start)
        if out.size > self.batch_max or self.tail.offset + RECORD_SIZE + out.size > self.tail.size:
            return 0
        self.tail.add(out.data, out.size, 0)
        return RECORD_SIZE + out.size

    cdef int write_step(self, uint64_t seq, uint64_t ups, uint64_t downs) except -1:
        """Write a step into the open run. Returns False if that may have failed; the slow path raises the error."""
        try:
            self.tail.put_step(seq, ups, downs)
        except OSError as error:
            self.core.wal.journal.fail(error)
            return False
        except Exception:
            return False
        self.seq = seq
        self.ups = ups
        self.downs = downs
        return True

    # -- with the lock

    cdef int direct(self, str name, verb, PlaceState place, argument) except -1:
        """Call `write` and the after-write callback, if nothing needs checking or waiting for. False: not done.

        Inside a batch, add the operation to the batch instead.
        """
        if not self.unbatched():
            return note_operation(self, name, verb, place, argument)
        if self.refuses_writes or self.each or not self.write(name, verb, place, argument):
            return False
        if self.after_write is not None:
            self.after_write()
        return True

    cdef int unbatched(self) except -1:
        """Return whether no batch is open in this context."""
        cdef PyObject* batch = NULL
        if PyContextVar_Get(self.batches, NULL, &batch) < 0:
            return -1
        if batch == NULL:
            return True
        Py_DECREF(<object>batch)
        return <object>batch is None

    cdef inline int fast_path_of(self, verb) except -1:
        if verb is RECORD_VERB:
            return BY_FIELDS
        if verb is not self.verb:
            self.fast_path = verb.fast_path
            self.verb = verb
        return self.fast_path

    cpdef uint64_t write(self, str name, verb, PlaceState place, argument) except? 0:
        """Run an operation in the bucket `name`. Returns its WAL record number, or 0 if the slow path is needed."""
        cdef int fast_path = self.fast_path_of(verb)
        if fast_path == SLOW_PATH or self.forks != FORKS or self.lock.owned():
            return 0
        self.lock.enter()
        try:
            return self.row(name, fast_path, place, argument)
        finally:
            self.lock.leave()

    @property
    def is_forked(self):
        """Whether this process is a forked child of the one that made this writer."""
        return self.forks != FORKS

    cdef BucketState writable(self, str name):
        """Return the bucket `name` if the fast path may write to it, else None. Needs the lock."""
        cdef PyObject* found
        if self.own < 0 or self.tail is None or self.tail.segment is None or self.dirty >= self.dirty_max:
            return None
        if self.engine is not None and self.engine.state != "member":
            return None
        if self.admits is not None and not self.admits(name, True):
            return None
        found = PyDict_GetItemWithError(self.named, name)
        return None if found == NULL else <BucketState?><object>found

    cdef uint64_t row(self, str name, int fast_path, PlaceState place, argument) except? 0:
        """Write one row and return its record number. 0: nothing has changed, and the slow path is needed."""
        cdef BucketState bucket = self.writable(name)
        cdef bytes rowkey, before, image
        cdef uint64_t actor, seq, record
        cdef Py_ssize_t journaled = 0
        if bucket is None or self.is_validated(place.prefix):
            return 0
        if (bucket.expiring and place.name in bucket.expiring) or (self.guard is not None and type(argument) is bytes):
            return 0
        actor = <uint64_t>self.own
        try:
            seq = clock_entry(bucket.clock, actor) + 1
            if seq == 1:  # the slow path checks that a new actor fits in the version vector
                return 0
            rowkey = row_of(fast_path, place, argument, actor)
            before = self.find(bucket, rowkey, False)
            if place.levels and not is_live(before):  # a live row shows that the field has this type
                if not fits_field(bucket.objects.get(bucket, place.name, True), place.prefix, NULL):
                    return 0
            image = written(fast_path, self.hybrid, bucket.stamp_floor, before, actor, seq, argument)
            if fast_path <= BY_STEP and self.continues_run(bucket, rowkey, actor):
                record = self.continue_run(image, seq)
            else:
                record = self.append(bucket, actor, seq, rowkey, image, fast_path <= BY_STEP, &journaled)
        except self.core.FAULTS:
            return 0
        if record == 0:
            return 0
        try:
            self.install(bucket, place.name, actor, seq, rowkey, before, image, journaled)
        except BaseException:  # out of memory
            self.core.wal.journal.fail_out_of_memory()
            raise
        if journaled and not self.appended.up:
            self.appended.set()
        if self.listeners:
            self.notify(bucket, rowkey)
        # A listener may have written, in which case the run is no longer the last record.
        if fast_path <= BY_STEP and self.tail.alone and not self.each and self.held == 1:
            if self.continues_run(bucket, rowkey, actor):
                self.place, self.name = place, name
            elif self.tail.base != NULL and self.tail.next - 1 == record:
                self.stepping, self.cells_seq, self.cells_journaled, self.repeats = name, seq, 0, 0
        return record

    cdef inline bint is_validated(self, bytes rowkey) except -1:
        return self.validated is not None and self.validated.wants(rowkey)

    cdef inline bint is_watched(self, bytes rowkey) except -1:
        """Return whether a listener may want to be notified of a row."""
        if not self.listeners:
            return False
        return self.interest is None or len(self.listeners) > 1 or self.interest.wants(rowkey)

    cdef int notify(self, BucketState bucket, bytes rowkey) except -1:
        """Notify the listeners of a changed row, even if a signal handler raises as the notification begins."""
        return self.is_watched(rowkey) and self.notify_all(bucket, [rowkey])

    cdef int notify_all(self, BucketState bucket, list rowkeys) except -1:
        try:
            self.core.notify(bucket, rowkeys, True)
        except BaseException:
            self.core.notify(bucket, rowkeys, True)
            raise
        return 0

    cdef bytes find(self, BucketState bucket, bytes rowkey, bint keep):
        """Like `BucketState.row`, but quicker while one new row follows another."""
        cdef PyObject* found
        if self.loading:  # the filter probably answers, and the memtable's cache miss can overlap with the WAL's append
            hint_hash(<PyObject*>bucket.active.loose, hash(rowkey))
            if bucket.objects.lacks(bucket, rowkey):
                return None
            self.loading = False
        found = PyDict_GetItemWithError(bucket.active.rows_of(rowkey), rowkey)
        if found != NULL:
            return <object>found
        if bucket.objects.lacks(bucket, rowkey):
            self.loading = True
            return None
        return bucket.stored_row(rowkey, keep)

    cdef bytes in_table(self, BucketState bucket, bytes rowkey):
        """Like Bucket.in_table, which handles long keys and corrupt rows."""
        cdef bytes key, value, image
        cdef Py_ssize_t size = PyBytes_GET_SIZE(rowkey)
        if size <= PLAIN_MAX and not bucket.damaged:
            if self.seek is None:
                self.seek = self.core.reader().finder("rows")
            key = PyBytes_FromStringAndSize(NULL, PREFIX + size)
            big32(<unsigned char*>PyBytes_AS_STRING(key), <uint32_t>bucket.number)
            memcpy(PyBytes_AS_STRING(key) + PREFIX, PyBytes_AS_STRING(rowkey), size)
            try:
                value = self.seek(key)
            except Exception:  # a table error recurs below with a proper message; otherwise a signal handler raised
                (<object>bucket).in_table(rowkey)
                raise
            if value is None:
                return None
            image = checked_image(<uint32_t>bucket.number, rowkey, value)
            if image is not None:
                return image
        return (<object>bucket).in_table(rowkey)

    # -- the write-ahead log

    cdef int continues_run(self, BucketState bucket, bytes rowkey, uint64_t actor) except -1:
        """Return whether the open run belongs to this cell."""
        return self.tail.run and self.bucket is bucket and self.actor == actor and self.rowkey == rowkey

    cdef uint64_t continue_run(self, bytes image, uint64_t seq) except? 0:
        cdef Image row
        parse_kind_of(image, CELL, &row)
        if not self.write_step(seq, row.cell.p, row.cell.n):
            return 0
        self.image = image
        return self.tail.next - 1

    cdef uint64_t append(
        self, BucketState bucket, uint64_t actor, uint64_t seq, bytes rowkey, bytes image, bint step,
        Py_ssize_t* journaled,
    ) except? 0:
        """Append the row to the WAL. A cell's second consecutive step opens a run."""
        cdef Buffer out
        cdef Image row
        cdef uint64_t record
        cdef bint run = (
            step and self.last_row is not None and self.last_record == self.tail.next - 1
            and self.last_bucket is bucket and self.last_row == rowkey
        )
        open_buffer(&out)
        try:
            reserve(&out, PyBytes_GET_SIZE(rowkey) + PyBytes_GET_SIZE(image) + 64)
            put_byte(&out, 0x95)  # an array of five
            put_number(&out, RUN_FACT if run else WRITE_FACT)
            put_number(&out, bucket.number)
            put_number(&out, actor)
            if not run:
                put_number(&out, seq)
                put_byte(&out, 0x92)  # an array of two
            put_binary(&out, rowkey)
            put_binary(&out, image)
            journaled[0] = RECORD_SIZE + out.size + (2 * SLOT_SIZE if run else 0)
            if out.size > self.batch_max or self.tail.offset + journaled[0] > self.tail.size:
                return 0
            if run:
                parse_kind_of(image, CELL, &row)
                record = self.tail.add_run(out.data, out.size, seq, row.cell.p, row.cell.n)
                self.bucket, self.rowkey, self.image, self.actor = bucket, rowkey, image, actor
                self.seq, self.ups, self.downs = seq, row.cell.p, row.cell.n
            else:
                record = self.tail.add(out.data, out.size, 0)
        except OSError as error:
            self.core.wal.journal.fail(error)
            return 0
        finally:
            close_buffer(&out)
        self.last_row = rowkey if step else None
        self.last_bucket = bucket
        self.last_record = record
        return record

    cpdef bint sync(self) except -1:
        """Make all records durable like `Core.flush`. Returns False, having done nothing, if the slow path is needed.

        The fast path applies if no other thread is syncing and the segment has been synced before, because a segment's
        first sync must also cover the earlier segments. Raises JournalFailed.
        """
        cdef WalTail tail = self.tail
        cdef BucketState bucket
        cdef object segment
        cdef list moved = []
        cdef uint64_t last
        cdef Py_ssize_t offset
        cdef int file, failure = 0
        cdef int64_t began  # ns
        cdef object interrupt = None, early = None
        if self.forks != FORKS or tail is None:
            return False
        self.lock.enter()
        try:
            if self.syncing or tail.file < 0 or tail.synced_offset == 0:
                return False
            tail.seal()
            segment, file, offset, last = tail.segment, tail.file, tail.offset, tail.next - 1
            for found in self.core.numbered.values():
                bucket = <BucketState?>found
                if bucket.unsynced:
                    moved.append((bucket, bucket.unsynced))
                    bucket.unsynced = {}
            self.syncing = True
            self.core.wal.syncer = PyThread_get_thread_ident()
        finally:
            self.lock.leave()
        began = PyTime_PerfCounterRaw()
        with nogil:
            if sync_data(file):
                failure = errno
        while failure:
            try:
                error = self.core.wal.sync_failed(OSError(failure, _strerror(failure)), moved)
            except BaseException as raised:  # as in Core.flush
                interrupt = raised
                continue
            raise error if interrupt is None else interrupt
        try:
            PyErr_CheckSignals()  # before taking the lock: a signal handler may write
        except BaseException as raised:
            early = raised
        self.lock.take_uninterruptibly()
        self.held += 1  # this only updates WAL state, so an open run may stay open
        try:
            self.syncing = False
            self.core.wal.syncer = 0
            tail.synced = max(tail.synced, last)
            if tail.segment is segment:
                tail.synced_offset = offset
            for found, entries in moved:
                found.synced = vector_join(found.synced, entries)  # a checkpoint may have advanced it meanwhile
            while True:
                try:  # this runs Python code, and with it the handler of any signal that arrived during the sync
                    if self.lock.waiting or not self.appended.up or self.core.config.durability == "os":
                        self.core.wal.sync_ended()
                    self.core.wal.sync_times.add((PyTime_PerfCounterRaw() - began) / 1e9)
                    break
                except BaseException as raised:
                    if interrupt is not None:
                        raise
                    interrupt = raised  # waiters must still be notified
        finally:
            self.lock.leave()
        if interrupt is not None or early is not None:
            raise early if interrupt is None else interrupt
        return True

    # -- the memtable

    cdef int install(
        self, BucketState bucket, str key, uint64_t actor, uint64_t seq, bytes rowkey, bytes before, bytes image,
        Py_ssize_t journaled,
    ) except -1:
        """Install one event's row in the active memtable, and advance the version vector. Raises MemoryError."""
        cdef object who = actor, number = seq  # allocate first, so that MemoryError cannot leave a row uncovered
        journaled += self.install_row(bucket, key, actor, seq, rowkey, before, image)
        return self.advance(bucket, who, number, journaled)

    cdef Py_ssize_t install_row(
        self, BucketState bucket, str key, uint64_t actor, uint64_t seq, bytes rowkey, bytes before, bytes image
    ) except -1:
        """Install a row, and return the dirty bytes that it adds on top of its WAL record.

        Raises MemoryError, most likely when the dict of rows grows. That must not leave a key in `_fresh` without a
        row.
        """
        log_local_event(bucket.active, actor, seq, rowkey)
        return self.install_logged(bucket, key, actor, rowkey, before, image)

    cdef Py_ssize_t install_logged(
        self, BucketState bucket, str key, uint64_t actor, bytes rowkey, bytes before, bytes image
    ) except -1:
        """Like `install_row`, for a row whose event is already in the memtable's event log."""
        cdef LayerState layer = bucket.active
        cdef Image row
        cdef Py_ssize_t held = PyDict_GET_SIZE(layer.rows_of(rowkey))
        cdef bint fresh
        if before is None:
            bucket.objects.note_name(rowkey)
            bucket.objects.note_element(rowkey)
        if layer.pending is not None:
            PyDict_SetDefault(layer.pending, rowkey, before)
        layer.loose[rowkey] = image
        fresh = PyDict_GET_SIZE(layer.loose) != held
        if fresh:
            try:
                if before is not None:
                    layer.origin[rowkey] = before
                layer._fresh.append(rowkey)
            except BaseException:
                del layer.loose[rowkey]
                raise
        if not bucket.objects.is_empty():
            bucket.objects.installed(key, rowkey, before, image)
        if not fresh and before is not None:  # the log has one entry per row and actor
            parse_context(before, &row)
            layer.unlog_event(context_of(&row, actor), rowkey)
        if not fresh:
            return 0
        return ROW_OVERHEAD + (0 if before is None else PyBytes_GET_SIZE(before))

    cpdef add_dirty(self, BucketState bucket, Py_ssize_t logged_bytes, Py_ssize_t new_rows):
        """Account for a WAL record, the old rows that the memtable keeps, and Python's overhead on its new rows."""
        if bucket is None:
            raise TypeError("a bucket is required")
        cdef Py_ssize_t size = logged_bytes + <Py_ssize_t>(<object>bucket.active).replaced + ROW_OVERHEAD * new_rows
        (<object>bucket.active).replaced = 0
        bucket.active.size += size
        self.dirty += size

    cdef int advance(self, BucketState bucket, object who, object number, Py_ssize_t dirty) except -1:
        bucket.clock[who] = number
        bucket.unsynced[who] = number
        bucket.outward = None
        bucket.active.size += dirty
        self.dirty += dirty
        return 0


cdef inline int log_local_event(LayerState layer, uint64_t actor, uint64_t seq, bytes rowkey) except -1:
    if layer.recent is not None and seq != layer.recent_first + <uint64_t>PyList_GET_SIZE(layer.recent):
        close_gap(layer, actor, seq)
    return layer.log_event(actor, seq, rowkey)


cdef int close_gap(LayerState layer, uint64_t actor, uint64_t seq) except -1:
    """Move the transactions' events just before `seq` to `recent`. A gap would turn that list into a far larger dict.

    The events of packed records stay where they are, since they have no row keys yet.
    """
    cdef uint64_t end = layer.recent_first + <uint64_t>PyList_GET_SIZE(layer.recent)
    cdef Py_ssize_t at = len(layer.runs)
    while at and seq > end and actor == layer.recent_actor:
        at -= 1
        who, first, keys = layer.runs[at]
        if who != actor or type(keys) is not list or first + len(keys) != seq:
            return 0
        seq = first
    if seq == end:
        for _, _, keys in layer.runs[at:]:
            layer.recent.extend(keys)
        del layer.runs[at:]
    return 0


cdef bytes row_of(int fast_path, PlaceState place, argument, uint64_t actor):
    """Return the key of the one row that an operation writes."""
    cdef bytes rowkey
    if fast_path <= BY_STEP:
        return place.cell(<uint32_t>actor)
    if fast_path != BY_ELEMENT:
        return place.prefix
    rowkey = place.prefix + <bytes?>argument
    if PyBytes_GET_SIZE(rowkey) > ELEMENT_KEY_MAX:
        raise ValueError("the element is too large")
    return rowkey


cdef bytes written(int fast_path, hybrid, uint64_t floor, bytes before, uint64_t actor, uint64_t seq, argument):
    """Return the row after the event. `hybrid` and `floor` are as in `register_set`."""
    cdef uint64_t step
    if fast_path <= BY_STEP:
        if step := simple(argument):
            return cell_moved(before, actor, seq, step, 0)
        return cell_moved(before, actor, seq, 0, -argument)
    if fast_path <= BY_PRESENCE:
        return present(before, actor, seq)
    if fast_path == BY_VALUES:
        return values_set(before, actor, seq, argument)
    if argument is None:
        return register_set(hybrid, floor, before, actor, seq, NULL, 0)
    return register_set(hybrid, floor, before, actor, seq, text_of(<bytes?>argument), PyBytes_GET_SIZE(argument))


cdef bytes register_set(
    hybrid, uint64_t floor, bytes before, uint64_t actor, uint64_t seq, const unsigned char* payload, Py_ssize_t size
):
    """Return an LWW register after a write. A NULL payload deletes.

    Its stamp is the time of the clock `hybrid`, but above `floor` and the old stamp. Without a clock, it is `floor`.
    """
    cdef Image row
    cdef Latest latest
    cdef uint64_t after = floor
    before_event(before, LATEST, actor, seq, &row)
    if before is not None and row.latest.stamp > after:
        after = row.latest.stamp
    latest.stamp = floor if hybrid is None else stamp_after(hybrid, after)
    latest.actor = actor
    latest.seq = seq
    latest.expiry = 0
    latest.deleted = payload == NULL
    latest.payload = payload
    latest.length = size
    return with_latest(&row, &latest)


cdef uint64_t stamp_in(bytes register) except? 0:
    """Return the stamp of an LWW register's row, or 0 for None."""
    cdef Image row
    if register is None:
        return 0
    parse_kind_of(register, LATEST, &row)
    return row.latest.stamp


cdef uint64_t stamp_after(hybrid, uint64_t after) except? 0:
    """Like HybridClock.stamp, which handles timestamps near the maximum."""
    cdef object now = hybrid._now_ms
    cdef long long ms = wall() if now is wall_ms else now()
    if ms > MS_NEAR or after > <uint64_t>MS_NEAR << COUNTER_BITS:
        return hybrid.stamp(after)
    return max(<uint64_t>max(ms, 0) << COUNTER_BITS, after + 1)


cdef inline uint64_t clock_entry(dict clock, object actor) except? 0:
    """Return an actor's entry in a version vector, or 0."""
    cdef PyObject* found = PyDict_GetItemWithError(clock, actor)
    return 0 if found == NULL else PyLong_AsUnsignedLongLong(<object>found)


cdef inline void put_number(Buffer* out, uint64_t value) noexcept nogil:
    """Write a MessagePack unsigned int. The space must be reserved."""
    if value < 0x80:
        put_byte(out, <unsigned char>value)
    elif value <= 0xFF:
        put_byte(out, 0xCC)
        put_bits(out, value, 8)
    elif value <= 0xFFFF:
        put_byte(out, 0xCD)
        put_bits(out, value, 16)
    elif value <= <uint64_t>0xFFFFFFFF:
        put_byte(out, 0xCE)
        put_bits(out, value, 32)
    else:
        put_byte(out, 0xCF)
        put_bits(out, value, 64)


cdef inline void put_binary(Buffer* out, bytes data) noexcept:
    """Write MessagePack binary data. The space must be reserved."""
    cdef Py_ssize_t size = PyBytes_GET_SIZE(data)
    if size <= 0xFF:
        put_byte(out, 0xC4)
        put_bits(out, size, 8)
    elif size <= 0xFFFF:
        put_byte(out, 0xC5)
        put_bits(out, size, 16)
    else:
        put_byte(out, 0xC6)
        put_bits(out, size, 32)
    put_bytes(out, <const unsigned char*>PyBytes_AS_STRING(data), size)


cdef inline void put_bits(Buffer* out, uint64_t value, int bits) noexcept nogil:
    """Write the low `bits` bits of a value, big-endian."""
    while bits:
        bits -= 8
        put_byte(out, <unsigned char>(value >> bits & 0xFF))


@cython.final
cdef class StoreLock:
    """A cheaper threading.RLock. The GIL guards its fields; the system lock is used only under contention."""

    cdef PyThread_type_lock inner
    cdef unsigned long owner  # thread id
    cdef Py_ssize_t holds  # the owner's recursion depth
    cdef Py_ssize_t waiting  # threads that released the lock to wait on a condition
    cdef Py_ssize_t contenders  # threads that wait for `inner`
    cdef bint inner_held  # `inner` is locked for the owner; always true while there are contenders
    cdef Writer writer

    def __cinit__(self):
        self.inner = PyThread_allocate_lock()
        if self.inner == NULL:
            raise MemoryError

    def __init__(self, Writer writer not None):
        self.writer = writer

    def __dealloc__(self):
        if self.inner != NULL:
            if self.inner_held:
                PyThread_release_lock(self.inner)
            PyThread_free_lock(self.inner)

    cdef bint owned(self) noexcept:
        return self.holds > 0 and self.owner == PyThread_get_thread_ident()

    cdef void take_uninterruptibly(self) noexcept:
        """Acquire the lock uninterruptibly. Signal handlers run once the caller is done."""
        if self.try_take():
            return
        self.contenders += 1
        with nogil:
            PyThread_acquire_lock_timed(self.inner, -1, 0)
        self.contenders -= 1
        self.owner, self.holds, self.inner_held = PyThread_get_thread_ident(), 1, True

    cdef inline bint try_take(self) noexcept:
        """Try to acquire the lock. False: another thread owns it, and `inner` is locked until that thread releases."""
        cdef unsigned long me = PyThread_get_thread_ident()
        if self.holds:
            if self.owner == me:
                self.holds += 1
                return True
            if not self.inner_held:  # lock it on behalf of the owner; no other thread can hold it
                PyThread_acquire_lock_timed(self.inner, 0, 0)
                self.inner_held = True
            return False
        if self.contenders:  # one of them may already hold `inner` and be waiting for the GIL
            if PyThread_acquire_lock_timed(self.inner, 0, 0) != PY_LOCK_ACQUIRED:
                return False
            self.inner_held = True
        self.owner, self.holds = me, 1
        return True

    cdef int take(self, long long us) except -1:
        """Acquire the lock within `us` microseconds (-1: no limit). Returns False on timeout."""
        if self.writer.forks != FORKS:  # every general path comes here, and a thread of the parent may hold the lock
            from crdtsync.errors import Forked
            raise Forked("This process was forked after the store was opened; only the parent may use it.")
        if self.try_take():
            return True
        self.contenders += 1
        try:
            if us == 0 or not self.wait(us):
                return False
        finally:
            self.contenders -= 1
        self.owner, self.holds, self.inner_held = PyThread_get_thread_ident(), 1, True
        return True

    cdef int wait(self, long long us) except -1:
        """Wait for `inner` without the GIL. A signal handler may run meanwhile, and raise."""
        cdef double end = _monotonic() + us / 1e6
        cdef PyLockStatus status
        while True:
            with nogil:
                status = PyThread_acquire_lock_timed(self.inner, us, 1)
            if status != PY_LOCK_INTR:
                return status == PY_LOCK_ACQUIRED
            PyErr_CheckSignals()
            if us > 0:
                us = max(<long long>((<double>end - <double>_monotonic()) * 1e6), 0)

    cdef int release_holds(self, Py_ssize_t holds) except -1:
        if self.holds < holds or self.owner != PyThread_get_thread_ident():
            raise RuntimeError("cannot release un-acquired lock")
        self.holds -= holds
        if self.holds == 0 and self.inner_held:
            self.inner_held = False
            PyThread_release_lock(self.inner)
        return 0

    cdef int enter(self) except -1:
        self.take(-1)
        return self.entered()

    cdef int entered(self) except -1:
        try:
            self.writer.entered()
        except BaseException:
            self.leave()
            raise
        return 0

    cdef int leave(self) except -1:
        self.release_holds(1)  # keeps the GIL, so the next owner increments `held` only after the line below
        self.writer.held -= 1
        return 0

    def acquire(self, bint blocking=True, timeout=-1):
        cdef long long us = -1 if blocking else 0
        if timeout != -1:
            if not blocking:
                raise ValueError("can't specify a timeout for a non-blocking call")
            if timeout < 0:
                raise ValueError("timeout value must be a non-negative number")
            us = <long long>min(<double>timeout * 1e6, 1e15)
        if not self.take(us):
            return False
        self.entered()
        return True

    def release(self):
        self.leave()

    def locked(self):  # Python 3.14's Condition needs it
        return self.holds > 0

    def __enter__(self):
        self.enter()
        return True

    def __exit__(self, kind, error, trace):
        self.leave()

    def _is_owned(self):
        return self.owned()

    def _release_save(self):
        cdef Py_ssize_t holds = self.holds
        if holds == 0:
            raise RuntimeError("cannot release un-acquired lock")
        self.waiting += 1
        self.release_holds(holds)
        self.writer.held -= holds
        return holds

    def _acquire_restore(self, Py_ssize_t holds):
        self.take_uninterruptibly()  # the caller of Condition.wait releases the lock next, even after ^C
        self.waiting -= 1
        self.holds = holds
        self.writer.held += <int>holds - 1
        self.writer.entered()


cdef class GCounterBase(HandleState):
    """Base class of counter handles whose increments can take the fast path."""
    cdef object step_verb  # `_STEP`, once it has been looked up
    cdef _OpenCell cell  # of its last step without the lock

    cdef inline object step_operation(self):
        if self.step_verb is None:
            self.step_verb = self._STEP
        return self.step_verb

    @cython.binding(False)
    def increment(self, n=1):
        """Add `n`, whose magnitude may be up to 2^63 - 1. 0 changes nothing, and a gcounter rejects negative steps.

        A node's increments can total 2^63 - 1, and so can its decrements. A reset frees that capacity only once the
        node's cell is garbage-collected, which requires that every member has the reset and that this node has added
        nothing since. Raises NegativeStep, CounterOverflow or InvalidValue.
        """
        cdef uint64_t step = simple(n)
        if (
            step and self._hot is not None and self._hot.unbatched()
            and self._hot.step_unlocked(self, step, 0)
        ):
            return
        if step:
            self.put(self.step_operation(), self.place(), n)
        else:
            self._increment(n)


cdef class PNCounterBase(GCounterBase):
    """Base class of counter handles whose increments and decrements can take the fast path."""
    @cython.binding(False)
    def decrement(self, n=1):
        """Subtract `n`. Limits and errors are those of `increment`."""
        cdef uint64_t step = simple(n)
        if (
            step and self._hot is not None and self._hot.unbatched()
            and self._hot.step_unlocked(self, 0, step)
        ):
            return
        if step:
            self.put(self.step_operation(), self.place(), -n)
        else:
            self._decrement(n)


cdef inline uint64_t simple(object n) noexcept:
    """Return `n` if it is an exact int from 1 to 2^63 - 1, or 0 if it needs full validation."""
    cdef int beyond = 0
    cdef long long step
    if type(n) is not int:
        return 0
    step = PyLong_AsLongLongAndOverflow(n, &beyond)
    return 0 if beyond or step < 0 else <uint64_t>step
