# Batches of writes to distinct registers and flat records. See `Draft.run_page` in drafts.pxi.


@cython.final
@cython.internal
cdef class _Page:
    # Each object is written once, so no operation reads another's rows, and they go straight into columns.
    cdef Draft draft
    cdef BucketState bucket
    cdef BulkRows rows
    cdef list events  # their row keys; a packed record's prefix stands for those of its fields
    cdef uint64_t seq  # of the next event
    cdef Py_hash_t* written  # the hashes of the objects' row key prefixes, by open addressing; 0: a free slot
    cdef size_t written_mask
    cdef NewRecord record
    cdef bint caches  # see `Draft.is_page`
    cdef bint was_new  # whether the key taken last has never had a row; the next ones probably have none either
    cdef uint64_t stamp  # of every row that has no later one already; 0 until the clock has been read

    def __cinit__(self, Draft draft):
        open_buffer(&self.record.fields)
        self.draft, self.bucket, self.rows = draft, draft.bucket, BulkRows.__new__(BulkRows)
        self.events, self.seq = [], draft.first

    def __dealloc__(self):
        close_buffer(&self.record.fields)
        PyMem_Free(self.written)

    cdef int expect(self, Py_ssize_t count) except -1:
        """Prepare for up to `count` objects, which cannot be among those that were taken before."""
        self.written_mask = 15
        while self.written_mask < 2 * <size_t>count:
            self.written_mask = 2 * self.written_mask + 1
        PyMem_Free(self.written)
        self.written = <Py_hash_t*>PyMem_Calloc(self.written_mask + 1, sizeof(Py_hash_t))
        if self.written == NULL:
            raise MemoryError
        return 0

    cdef Py_ssize_t run(self, list operations) except -1:
        """Return the index of the first operation that does not belong in a page. It has added no row."""
        cdef object last = None
        cdef int fast_path = SLOW_PATH
        cdef Py_ssize_t at, count, events
        cdef PlaceState place
        cdef bint done
        self.expect(len(operations))
        for at in range(len(operations)):
            if at % DICT_PROBES == 0 and not self.was_new and len(operations) - at > FEW_OPERATIONS:
                self.draft.hint_registers(operations, at)
            self.hint_ahead(operations, at)
            verb, place, argument = <tuple?>operations[at]
            if verb is not last:
                last, fast_path = verb, verb.fast_path
            if (fast_path != BY_FIELDS and fast_path != BY_VALUE) or not self.take(place):
                return at
            count, events = PyList_GET_SIZE(self.rows.keys), PyList_GET_SIZE(self.events)
            try:
                if fast_path == BY_FIELDS:
                    done = self.assign(place.name, place.prefix, walk_rows(argument))
                else:
                    done = self.set(place.prefix, argument)
            except (ValueError, TypeError, OverflowError):  # the slow path raises the error
                done = False
            if not done:
                del self.rows.keys[count:], self.rows.images[count:], self.rows.before[count:], self.events[events:]
                return at
        return len(operations)

    cdef inline int hint_ahead(self, list operations, Py_ssize_t at) except -1:
        """Prefetch what the next operations read. Each of these objects is found through the one before."""
        cdef PlaceState place
        cdef tuple operation
        if at + 4 * AHEAD >= len(operations):
            return 0
        hint_object(PyList_GET_ITEM(operations, at + 4 * AHEAD))
        operation = <tuple?>operations[at + 3 * AHEAD]
        if len(operation) == 3:
            hint_object(PyTuple_GET_ITEM(operation, 1))
            hint_object(PyTuple_GET_ITEM(operation, 2))
        if (place := (<tuple?>operations[at + 2 * AHEAD])[1]) is not None:
            hint_object(<PyObject*>place.prefix)
        if (place := (<tuple?>operations[at + AHEAD])[1]) is not None:
            self.bucket.objects.hint_name(place.prefix)
        return 0

    cdef int put_into_draft(self) except -1:
        """Hand the rows over to an ordinary transaction."""
        cdef Py_ssize_t at = 0
        cdef Fields walk
        for key in self.events:
            record = self.rows.records.get(key)
            if record is None:
                self.draft.put(key, self.rows.before[at], self.rows.images[at])
                at += 1
                continue
            fields_of(key, record, &walk)
            while next_field(&walk):
                self.draft.put(field_key(&walk), None, field_row(&walk))
        return 0

    cdef inline bint take(self, PlaceState place) except -1:
        """Return whether a place is at the top level, has no deadline, and has not been taken before."""
        if place is None or place.levels or (self.bucket.expiring and place.name in self.bucket.expiring):
            return False
        return self.take_prefix(place.prefix)

    cdef inline bint take_prefix(self, bytes prefix) except -1:
        """Two objects with one hash only cost the slow path. The memtable needs that hash anyway."""
        cdef Py_hash_t hashed = hash(prefix) | 1
        cdef size_t at = <size_t>hashed >> 1 & self.written_mask
        while self.written[at]:
            if self.written[at] == hashed:
                return False
            at = (at + 1) & self.written_mask
        self.written[at] = hashed
        self.was_new = self.bucket.objects.is_new(self.bucket, prefix)
        return True

    cdef bint set(self, bytes rowkey, bytes payload) except -1:
        """Set a register. False: the slow path is needed."""
        if payload is None:
            return False
        return self.add(rowkey, None if self.was_new else self.draft.get(rowkey), text_of(payload), len(payload))

    cdef bint assign(self, str name, bytes prefix, Rows each) except -1:
        """Assign a flat record's fields, like `Draft.assign_fields`. False: the slow path is needed."""
        cdef Rows found
        cdef Image row
        cdef bytes rowkey, before, packed = b""
        if not self.was_new:
            packed = self.bucket.objects.get(self.bucket, name, False, not self.caches)
            if packed is None:
                return False
        if (self.was_new or (not packed and self.is_unlisted(prefix))) and self.add_record(prefix, each):
            return True
        while next_row(&each):
            rowkey, before = joined(prefix, each.tail, each.tail_size), None
            if PyBytes_GET_SIZE(packed):
                if not fits_field(packed, rowkey, &found):
                    return False
                if found.image != NULL:
                    before = PyBytes_FromStringAndSize(<const char*>found.image, found.image_size)
                    parse_kind_of(before, LATEST, &row)
                    if holds_payload(&row, each.image, each.image_size):
                        continue
            self.add(rowkey, before, each.image, each.image_size)
        return True

    cdef bint is_unlisted(self, bytes prefix) except -1:
        """Return whether the active memtable has nothing of a key's map, not even a row that has been collected."""
        cdef uint32_t hashed = <uint32_t>bytes_hash(text_of(prefix), name_size(prefix))
        return names_of(self.bucket.active).collect(prefix, hashed, 0, None)

    cdef bint add_record(self, bytes prefix, Rows each) except -1:
        """Add the fields of a new key as a packed record. False: they cannot be packed."""
        if not self.begin_record(prefix):
            return False
        while next_row(&each):
            if not pack_field(&self.record, text_from(each.tail, each.tail_size - 2), text_from(each.image, each.image_size)):
                return False
        return self.finish_record(prefix)

    cdef inline bint begin_record(self, bytes prefix) except -1:
        return begin_record(&self.record, prefix, self.draft.actor, self.seq, self.first_stamp())

    cdef inline bint finish_record(self, bytes prefix) except -1:
        self.rows.records[prefix] = finish_record(&self.record, &self.rows.packing)
        self.events.append(prefix)
        self.seq += self.record.count
        return True

    cdef inline uint64_t first_stamp(self) except? 0:
        if self.stamp == 0:
            self.stamp = stamp_after(self.draft.hybrid, self.bucket.stamp_floor)
        return self.stamp

    cdef bint add(self, bytes rowkey, bytes before, const unsigned char* payload, Py_ssize_t size) except -1:
        """Add the row that `register_set` would make if the clock stood still."""
        cdef Image row
        cdef Latest latest
        latest.actor, latest.seq = self.draft.actor, self.seq
        before_event(before, LATEST, latest.actor, latest.seq, &row)
        latest.stamp = self.first_stamp()
        if before is not None and row.latest.stamp >= self.stamp:
            latest.stamp = stamp_after(self.draft.hybrid, row.latest.stamp)
        latest.expiry, latest.deleted, latest.payload, latest.length = 0, False, payload, size
        self.rows.images.append(with_latest(&row, &latest))
        self.rows.keys.append(rowkey)
        self.rows.before.append(before)
        self.events.append(rowkey)
        self.seq += 1
        return True
