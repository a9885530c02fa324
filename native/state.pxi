# Base classes with the attributes of memtables, buckets, places and handles that the fast paths use.
#
# Higher layers subclass them. They are C structures whose fields Python can access.


cdef class LayerState:
    """The dirty rows of a bucket; see crdtsync.storage.memtable.Memtable."""
    cdef public dict loose
    cdef public dict records
    cdef public list slices
    cdef public Py_ssize_t packed_rows
    cdef public bint is_shared
    cdef public dict origin
    cdef public dict pending
    cdef readonly dict logged  # `log` without the events in `recent`
    cdef public list arrived
    cdef public list runs
    cdef public Py_ssize_t size
    cdef public object _folded
    cdef public list _fresh
    cdef public object _order
    cdef public Py_ssize_t _sorted
    cdef public set _ragged
    cdef _NameIndex names
    # Row keys of consecutive local events that are not in `logged` yet; None for an event that a later one superseded.
    # A memtable's log is often never read, and a list costs a tenth of a dict.
    cdef list recent
    cdef uint64_t recent_actor
    cdef uint64_t recent_first

    @property
    def rows(self):
        """All rows. This unpacks every packed record and slice, and returns `loose`."""
        self.unpack_slices()
        if self.records:
            for prefix in list(self.records):
                self.unpack(prefix)
        return self.loose

    def rows_for(self, bytes rowkey not None):
        """Like `rows`, but complete only for the map or other object at the top level that a row key belongs to."""
        return self.rows_of(rowkey)

    cdef inline dict rows_of(self, bytes rowkey):
        if self.records and rowkey is not None:
            self.unpack_row(rowkey)
        if self.slices and rowkey is not None:
            unpack_slices_of(self, rowkey)
        return self.loose

    def unpack_slices(self, bytes start not None=b"", bytes stop=None):
        """Move to `loose` at least those rows of the packed slices with start <= key < stop."""
        if self.slices:
            unpack_slices_between(self, start, stop)

    cdef int unshare(self) except -1:
        """Call before unpacking, which must not change the dicts that a checkpoint reads."""
        if self.is_shared:
            self.loose, self.records, self.is_shared = self.loose.copy(), self.records.copy(), False
        return 0

    cdef int unpack_row(self, bytes rowkey) except -1:
        cdef Py_ssize_t size = name_size(rowkey)
        if size < PyBytes_GET_SIZE(rowkey) and text_of(rowkey)[size] == c"m":
            self.unpack(PyBytes_FromStringAndSize(PyBytes_AS_STRING(rowkey), size + 1))
        return 0

    cdef inline int unpack_key(self, bytes head) except -1:
        """Unpack the rows of the key whose name with its NUL is `head`."""
        if self.slices:
            unpack_slices_of(self, head)
        return self.unpack(head + b"m") if self.records else 0

    cdef int unpack(self, bytes prefix) except -1:
        cdef Fields walk
        cdef bytes rowkey
        cdef Py_ssize_t count = 0
        record = self.records.get(prefix)
        if record is None:
            return 0
        self.unshare()
        fields_of(prefix, record, &walk)
        while next_field(&walk):
            rowkey = field_key(&walk)
            if self.pending is not None:
                PyDict_SetDefault(self.pending, rowkey, None)
            self.loose[rowkey] = field_row(&walk)
            self._fresh.append(rowkey)
            count += 1
        del self.records[prefix]
        self.packed_rows -= count
        return 0

    @property
    def log(self):
        return self.complete_log()

    @log.setter
    def log(self, dict log):
        self.logged, self.recent = log, None

    def logged_between(self, uint64_t actor, uint64_t after, uint64_t until):
        """Return the part of an actor's `log` with after < seq <= until, in no particular order.

        The latest events are in a list, which this reads without moving them into `log`.
        """
        cdef dict found = {}, log = self.logged.get(actor)
        cdef uint64_t seq
        if log:
            for seq in range(after + 1, until + 1):
                if (rowkey := log.get(seq)) is not None:
                    found[seq] = rowkey
        if self.recent is not None and actor == self.recent_actor:
            for seq in range(max(after + 1, self.recent_first), min(until + 1, self.recent_first + len(self.recent))):
                if (rowkey := self.recent[seq - self.recent_first]) is not None:
                    found[seq] = rowkey
        return found

    def latest_beyond(self, uint64_t actor, uint64_t seq, Py_ssize_t most):
        """Return the row keys of up to `most` of an actor's events after `seq` that `logged` lacks, newest first."""
        cdef list found = untracked([])
        cdef Py_ssize_t at = 0 if self.recent is None or actor != self.recent_actor else PyList_GET_SIZE(self.recent)
        while at and self.recent_first + <uint64_t>(at - 1) > seq and PyList_GET_SIZE(found) < most:
            at -= 1
            if at >= DICT_PROBES:
                hint(PyList_GET_ITEM(self.recent, at - DICT_PROBES))
            if (rowkey := self.recent[at]) is not None:
                found.append(rowkey)
        return found

    cdef dict complete_log(self):
        cdef dict log
        cdef uint64_t seq = self.recent_first
        if self.recent is not None:
            log = self.logged.setdefault(self.recent_actor, {})
            for rowkey in self.recent:
                if rowkey is not None:
                    log[seq] = rowkey
                seq += 1
            self.recent = None
        return self.logged

    cdef int log_event(self, uint64_t actor, uint64_t seq, bytes rowkey) except -1:
        if (
            self.recent is None or actor != self.recent_actor
            or seq != self.recent_first + <uint64_t>PyList_GET_SIZE(self.recent)
        ):
            self.complete_log()
            self.recent, self.recent_actor, self.recent_first = [], actor, seq
            PyObject_GC_UnTrack(<void*>self.recent)  # bytes only, and it grows long
        self.recent.append(rowkey)
        return 0

    cdef void unlog_event(self, uint64_t seq, bytes rowkey) noexcept:
        """Drop the entry of an earlier event of the actor that was logged last."""
        cdef dict log
        try:
            if seq >= self.recent_first:
                self.recent[seq - self.recent_first] = None
            elif PyDict_GET_SIZE(self.logged):
                log, number = self.logged.get(self.recent_actor), <object>seq
                if log is not None and log.get(number) == rowkey:
                    del log[number]
        except BaseException:  # out of memory; readers of the log skip superseded entries
            pass


cdef class CacheState:
    """A bucket's cache of clean rows; see crdtsync.storage.cache.Cache."""
    cdef public tuple generations


cdef class BucketState:
    """A bucket's memtables and version vectors, and the lookup of a row; see crdtsync.storage.bucket.Bucket."""
    cdef public uint64_t number
    cdef public int state
    cdef public LayerState active
    cdef public object frozen
    cdef public dict clock
    cdef public dict unsynced
    cdef public object outward
    cdef public object stamp_floor
    cdef public bint table_dirty
    cdef public dict expiring  # by name, the keys that have a deadline
    cdef public dict damaged
    cdef public CacheState cache
    cdef public ObjectCache objects
    cdef public StoreLock lock
    cdef public object summaries

    def get(self, bytes rowkey not None):
        """Return the encoded row, or None. Raises RowDamaged if the row is quarantined."""
        self.lock.enter()
        try:
            return self.row(rowkey, True)
        finally:
            self.lock.leave()

    def below(self, bytes rowkey not None):
        """Like `get`, for a row that is not in the active memtable. The caller holds the lock."""
        return None if self.objects.lacks(self, rowkey) else self.stored_row(rowkey, True)

    cdef inline bytes row(self, bytes rowkey, bint keep):
        """Like `get`, under the lock. `keep` adds the row to the row cache, which is useless before a write."""
        cdef PyObject* found = PyDict_GetItemWithError(self.active.rows_of(rowkey), rowkey)
        if found != NULL:
            return <object>found
        return None if self.objects.lacks(self, rowkey) else self.stored_row(rowkey, keep)

    cdef bytes stored_row(self, bytes rowkey, bint keep):
        """Look in the frozen memtable, the two caches and the row table."""
        cdef bytes image
        cdef PyObject* found
        if self.frozen is not None:
            found = PyDict_GetItemWithError((<LayerState?>self.frozen).rows_of(rowkey), rowkey)
            if found != NULL:
                return <object>found
        if not self.table_dirty:
            return None
        young, old = self.cache.generations
        found = PyDict_GetItemWithError(<dict?>young, rowkey)
        if found != NULL:
            return <object>found
        found = PyDict_GetItemWithError(<dict?>old, rowkey)
        if found == NULL and (packed := self.objects.cached_key(self, rowkey)) is not None:
            return row_in(packed, rowkey)
        image = self.lock.writer.in_table(self, rowkey) if found == NULL else <object>found
        if keep:
            (<object>self.cache).put(rowkey, image)
        return image

    cpdef install_events(self, actor, first, events, list keys, list images, list before, dict records=None):
        """Install the rows changed by consecutive local events, starting at seq `first`.

        `events` has the row key of each event. `before` has each row's previous encoding, or may have None for a row
        that is in the active memtable. `records` has the packed records of new keys, whose rows are not in `keys`.
        """
        active = <object>self.active
        is_indexed = keys_named(keys, self.summaries.by_name)
        updated = (<object>self)._index(keys, images, before, is_local=True) if is_indexed else None
        active.replaced += layer_put(self.active, keys, images, before, self.objects)
        if records:
            active.add_records(records, self.objects)
        if updated:
            self.summaries.attach(updated)
        run = (actor, first, events)
        PyObject_GC_UnTrack(<void*>run)  # it is part of no cycle, and a memtable has thousands
        self.active.runs.append(run)  # they enter the event log lazily
        self.clock[actor] = self.unsynced[actor] = first + len(events) - 1
        self.outward = None


cdef class PlaceState:
    """The location of one object; see crdtsync.rows.keys.Place."""
    cdef public str name  # key
    cdef public tuple fields  # path inside the key's map; () for a top-level object
    cdef public bytes code  # type byte
    cdef public bytes prefix  # all row keys of the object start with this; it ends with the type byte
    cdef public tuple levels  # prefixes of the object's field and of the enclosing fields, innermost first
    cdef public long long _actor
    cdef public bytes _cell

    def __init__(self, str name, tuple fields, bytes code, bytes prefix, tuple levels):
        self.name = name
        self.fields = fields
        self.code = code
        self.prefix = prefix
        self.levels = levels
        self._actor = -1
        self._cell = b""

    def _inside(self, field, bytes code not None, Py_ssize_t depth_max, Py_ssize_t most):
        """Like `Place.inside`, but return None unless the field is a valid name of type str."""
        return place_inside(self, field, code, depth_max, most)

    cpdef bytes cell(self, uint32_t actor):
        """Return the row key of a counter's cell. The last result is cached, since the actor rarely changes.

        Call it under the store's lock: the two cached attributes must change together.
        """
        cdef unsigned char* at
        cdef Py_ssize_t size
        if self._actor != actor:
            size = PyBytes_GET_SIZE(self.prefix)
            self._cell = PyBytes_FromStringAndSize(NULL, size + 4)
            at = <unsigned char*>PyBytes_AS_STRING(self._cell)
            memcpy(at, PyBytes_AS_STRING(self.prefix), size)
            at[size] = actor >> 24
            at[size + 1] = actor >> 16 & 0xFF
            at[size + 2] = actor >> 8 & 0xFF
            at[size + 3] = actor & 0xFF
            self._actor = actor
        return self._cell


cdef class HandleState:
    """The attributes of every handle; see crdtsync.handles.base.Handle."""
    cdef public object _backend
    cdef PlaceState located  # created lazily, because reading a register by its key needs no place
    cdef Places places  # this and the next two fields create it
    cdef str key_name
    cdef bytes code
    cdef public Writer _hot
    cdef str bucket  # with `_hot`: the name of the bucket
    cdef object read  # the cached value as of `read_epoch`
    cdef uint64_t read_epoch  # see Writer.epoch; 0: none

    def __init__(self, backend, PlaceState place not None):
        self._backend = backend
        self.located = place
        self._hot = backend.writer
        if self._hot is not None:
            self.bucket = backend.name

    cdef inline PlaceState place(self):
        if self.located is None:
            if self.places is None:
                raise AttributeError("_place")
            self.located = self.places.of(self.key_name, self.code)
        return self.located

    @property
    def _place(self):
        return self.place()

    @_place.setter
    def _place(self, PlaceState place not None):
        self.located, self.code = place, None

    @cython.binding(False)
    def _write(self, verb, PlaceState place not None, argument):
        """Run an operation on the fast path, or else through the backend."""
        self.put(verb, place, argument)

    @cython.binding(False)
    def _set(self, verb, value):
        """Call `_write` with the encoded value. Anything but a scalar is encoded by `_encode`."""
        cdef bytes payload = self.simple(value)
        self.put(verb, self.place(), self._encode(value) if payload is None else payload)

    @cython.binding(False)
    def _add(self, verb, element):
        """Like `_set`, for a set element encoded by `_element`."""
        cdef bytes payload = self.simple(element)  # scalars are hashable
        self.put(verb, self.place(), self._element(element) if payload is None else payload)

    cdef bytes simple(self, value):
        """Return the canonical encoding of a scalar, or None if the value needs the full encoder."""
        return packed_value(value, self._backend.value_bytes_max if self._hot is None else self._hot.value_max)

    cdef int put(self, verb, PlaceState place, argument) except -1:
        if self._hot is None or not self._hot.direct(self.bucket, verb, place, argument):
            self._backend.write(verb, place, argument)
        return 0
