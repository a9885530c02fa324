# The fast path for several operations in one transaction.
#
# A draft runs single-row operations, in map fields too, `lwwregister.assign` and record operations (see records.pxi).
# It checks the types of fields against the key's rows from the object cache, overlaid with the transaction's own rows.
# It stops at any other operation, at a key that has a deadline or is too large for the cache, and at anything that
# would raise an error. `ExpiryRules.run` gives it single operations on keys with a deadline.
# It may stop inside a record operation, whose completed assignments are safe to repeat.

cdef enum:
    BY_ASSIGNMENT = 100  # special case for lwwregister.assign, which may write no row
    BY_FIELDS = 101  # the assignments of a flat record; see records.pxi
    FEW_OPERATIONS = 8  # too few to be worth prefetching for
    PAGE_OPERATIONS = 500
    VIEW_BYTES_MAX = 16 << 20  # packed keys that one draft holds; further keys take the slow path


@cython.final
cdef class Draft:
    """Runs operations on a transaction's containers, which Python code may also add to between calls."""
    cdef BucketState bucket
    cdef object hybrid
    cdef uint64_t actor
    cdef uint64_t first
    cdef dict rows
    cdef dict before
    cdef list keys
    cdef bint is_page  # it has so many operations that caching their keys would cost more than it saves
    # Views: packed keys (see objects.pxi) that include the transaction's writes, updated lazily from `keys`.
    cdef str name  # the current key: the one requested last
    cdef bytes head  # a row key or prefix of the current key
    cdef bytes packed
    cdef dict views  # name -> packed key, for the other requested keys
    cdef dict waiting  # name -> row keys that were written but are not in its view yet
    cdef Py_ssize_t seen  # entries of `keys` that are in a view or in `waiting`
    cdef Py_ssize_t view_bytes
    # Entries of `keys` from `seen` up to this one are registers in top-level fields, or lie outside any map. They
    # cannot change the type of another such register's field, so flat records need no view of them.
    cdef Py_ssize_t flat_until
    cdef str timed_name  # a key with a deadline that `run` may write to, since expiry_rules.pxi sees to that
    cdef dict timed  # by name, the keys to which the transaction has given a deadline; or None

    cdef void begin(
        self, BucketState bucket, hybrid, uint64_t actor, uint64_t first, dict rows, dict before, list keys
    ) noexcept:
        self.bucket, self.hybrid, self.actor, self.first = bucket, hybrid, actor, first
        self.rows, self.before, self.keys = rows, before, keys
        PyObject_GC_UnTrack(<void*>keys)  # bytes only, and the memtable keeps it

    def scan(self, bytes prefix not None, bytes after not None, Py_ssize_t limit):
        """Scan a prefix within a small key like `Txn.scan`. Returns None if the slow path is needed."""
        cdef str name = name_of(prefix)
        cdef bytes packed = None if name is None else self.view(name, prefix)
        cdef list found
        if packed is None:
            return None
        found = unpacked(packed, prefix, after, limit)
        for rowkey, image in found:
            PyDict_SetDefault(self.before, rowkey, image)
        return found

    def run_page(self, list operations not None):
        """Begin a transaction with a batch, for as long as it sets distinct top-level registers and flat records.

        Returns the index at which `run` has to continue. If that is the end, it also returns the rows, which it has not
        put into the dicts: nothing else may then run in the transaction. It reads the clock once for all rows. The
        fields of a new key are then a packed record, whose prefix takes the place of their row keys in `keys`.
        """
        cdef _Page page
        cdef Py_ssize_t done
        if self.keys or len(operations) < 2:
            return 0, None
        page = _Page(self)
        page.caches = len(operations) < PAGE_OPERATIONS
        done = page.run(operations)
        if done == len(operations):
            self.keys.extend(page.events)
            return done, page.rows
        page.put_into_draft()
        self.flat_until = len(self.keys)
        return done, None

    def run_encoded(self, backend, bytes registers not None, bytes records not None):
        """Like `run_page` for a whole transaction, with the arguments of `write_encoded` and the limits of `backend`.

        Returns None, and has changed nothing, unless all is certainly valid and belongs in a page.
        """
        if self.keys:
            return None
        cdef _Page page = _Page(self)
        cdef _EncodedPage encoded = _EncodedPage(page, backend)
        try:
            if not (encoded.add_all(registers, c"l") and encoded.add_all(records, c"m")):
                return None
        except (ValueError, TypeError, OverflowError):  # the slow path raises the error
            return None
        self.keys.extend(page.events)
        return page.rows

    cpdef Py_ssize_t run(self, list operations, Py_ssize_t first) except -1:
        """Run operations from index `first` on. Returns the index of the first one that needs the slow path."""
        cdef object last = None
        cdef int fast_path = SLOW_PATH
        cdef PlaceState place
        cdef bint done
        self.is_page = len(operations) >= PAGE_OPERATIONS
        while first < len(operations):
            if first % DICT_PROBES == 0 and len(operations) - first > FEW_OPERATIONS:
                self.hint_registers(operations, first)
            verb, place, argument = <tuple?>operations[first]
            if verb is not last:
                last, fast_path = verb, verb.fast_path
                if fast_path == SLOW_PATH and verb.name == "lwwregister.assign":
                    fast_path = BY_ASSIGNMENT
            if fast_path == SLOW_PATH or place is None:
                break
            if self.is_timed(place.name) and (place.name is not self.timed_name or fast_path == BY_FIELDS):
                break
            try:
                if fast_path == BY_FIELDS:
                    done = self.assign_fields(place, argument)
                elif fast_path == BY_ASSIGNMENT:
                    done = argument is not None and self.assign(
                        place.name, place.prefix, len(place.levels) == 1, text_of(<bytes?>argument), len(argument)
                    )
                else:
                    done = self.write(fast_path, place, argument)
            except (ValueError, TypeError, OverflowError):  # the slow path raises the error
                break
            if not done:
                break
            first += 1
        return first

    cdef inline bint is_timed(self, str name) except -1:
        return (self.bucket.expiring and name in self.bucket.expiring) or (self.timed and name in self.timed)

    cdef int hint_registers(self, list operations, Py_ssize_t first) except -1:
        """Prefetch the entries of the top-level registers among the next operations."""
        cdef Py_hash_t hashes[DICT_PROBES]
        cdef unsigned char which[DICT_PROBES]
        cdef const dict_entry* entries[DICT_PROBES]
        cdef Py_ssize_t at, count = 0, missing = 0
        cdef dict below
        cdef PlaceState place
        for at in range(first, min(first + DICT_PROBES, len(operations))):
            place = (<tuple?>operations[at])[1]
            if place is not None and not place.levels and text_of(place.code)[0] == c"l":
                hashes[count], which[count] = hash(place.prefix), <unsigned char>count
                count += 1
        if count == 0 or not dict_probe(<PyObject*>self.bucket.active.loose, hashes, which, count, entries):
            return 0
        for at in range(count):
            if entries[at] == NULL:
                which[missing] = <unsigned char>at
                missing += 1
        below = self.bucket.cache.generations[0] if self.bucket.frozen is None else self.bucket.frozen.loose
        if below is not None:
            dict_probe(<PyObject*>below, hashes, which, missing, entries)
        return 0

    cdef int assign_fields(self, PlaceState place, bytes fields) except -1:
        """Assign a flat record's fields. False: only some are done, and repeating those will change nothing."""
        cdef Rows each = walk_rows(fields)
        while next_row(&each):
            rowkey = joined(place.prefix, each.tail, each.tail_size)
            if not self.assign(place.name, rowkey, len(place.levels) == 0, each.image, each.image_size):
                return False
        return True

    cdef int assign(
        self, str name, bytes rowkey, bint top_level, const unsigned char* payload, Py_ssize_t size
    ) except -1:
        """Like Records.assign, if no field on the path holds another type. False: nothing was done."""
        cdef Rows found
        cdef Image row
        cdef bytes before
        cdef uint64_t seq = self.first + PyList_GET_SIZE(self.keys)
        if top_level and self.flat_until == PyList_GET_SIZE(self.keys):
            self.select_key(name, rowkey)
        else:
            self.view(name, rowkey)
        if not fits_field(self.packed, rowkey, &found):
            return False
        before = self.rows.get(rowkey)
        if before is None and found.image != NULL:
            before = PyBytes_FromStringAndSize(<const char*>found.image, found.image_size)
        if before is not None:
            parse_kind_of(before, LATEST, &row)
            if holds_payload(&row, payload, size):
                return True
        self.put(rowkey, before, register_set(self.hybrid, self.floor(before), before, self.actor, seq, payload, size))
        self.flat_until += top_level
        return True

    cdef int write(self, int fast_path, PlaceState place, argument) except -1:
        """Run a single-row operation. False: nothing was done."""
        cdef bytes rowkey = row_of(fast_path, place, argument, self.actor), before = self.get(rowkey)
        cdef uint64_t seq = self.first + PyList_GET_SIZE(self.keys)
        if place.levels and not is_live(before):
            if not fits_field(self.view(place.name, place.prefix), place.prefix, NULL):
                return False
        cdef uint64_t floor = self.floor(before if fast_path == BY_VALUE else None)
        self.put(rowkey, before, written(fast_path, self.hybrid, floor, before, self.actor, seq, argument))
        if not place.levels and self.flat_until + 1 == PyList_GET_SIZE(self.keys):
            self.flat_until += 1
        return True

    cdef uint64_t floor(self, bytes register) except? 0:
        """Return the stamp that a register's write must exceed. With a deadline, it skips the one of an expiry."""
        if self.timed_name is None or register is None:
            return self.bucket.stamp_floor
        return max(<uint64_t>self.bucket.stamp_floor, stamp_in(register) + 1)

    cdef bytes get(self, bytes rowkey):
        cdef PyObject* found = PyDict_GetItemWithError(self.rows, rowkey)
        if found == NULL:
            found = PyDict_GetItemWithError(self.before, rowkey)
        if found != NULL:
            return <object>found
        if has_deadline_head(rowkey) and (indexed := indexed_deadline_row(self.bucket, rowkey)) is not None:
            return indexed
        return self.bucket.row(rowkey, False)

    cdef int put(self, bytes rowkey, bytes before, bytes image) except -1:
        PyDict_SetDefault(self.before, rowkey, before)
        self.rows[rowkey] = image
        self.keys.append(rowkey)
        return True

    cdef bytes view(self, str name, bytes head):
        """Return the packed rows of the key `name`, which `head` starts with, including earlier writes; or None."""
        cdef bytes rowkey
        self.select_key(name, head)
        while self.seen < PyList_GET_SIZE(self.keys):
            rowkey = self.keys[self.seen]
            if self.current_name(rowkey) is not None:
                self.apply(rowkey)
            else:
                if self.waiting is None:
                    self.waiting = {}
                self.waiting.setdefault(name_of(rowkey), []).append(rowkey)
            self.seen += 1
        self.flat_until = self.seen
        return self.packed

    cdef int select_key(self, str name, bytes head) except -1:
        if self.name is name or self.name == name:
            return 0
        packed = DECLINED
        if self.name is not None:
            if self.views is None:
                self.views = {}
            self.views[self.name] = self.packed
            self.view_bytes += 0 if self.packed is None else PyBytes_GET_SIZE(self.packed)
            self.name = None
        if self.views is not None:
            packed = self.views.get(name, DECLINED)
        if packed is DECLINED:
            packed = None
            if self.view_bytes < VIEW_BYTES_MAX:
                packed = self.bucket.objects.get(self.bucket, name, False, self.is_page)
        elif packed is not None:
            self.view_bytes -= len(<bytes>packed)
        self.name, self.head, self.packed = name, head, packed
        if self.waiting is not None:
            for rowkey in self.waiting.pop(name, EMPTY):
                self.apply(rowkey)
        return 0

    cdef inline str current_name(self, bytes rowkey):
        """Return the name of a row's key if it is the current key, else None."""
        if self.name is None:
            return None
        if starts_with(text_of(rowkey), PyBytes_GET_SIZE(rowkey), text_of(self.head), name_size(self.head)):
            return self.name
        return None

    cdef inline int apply(self, bytes rowkey) except -1:
        if self.packed is not None:
            self.packed = with_row(self.packed, rowkey, self.rows[rowkey])
        return 0


cdef inline bint holds_payload(const Image* row, const unsigned char* payload, Py_ssize_t size) noexcept:
    if row.latest.deleted:
        return False
    return compare_spans(row.latest.payload, row.latest.length, payload, size) == 0


cdef int fits_field(bytes packed, bytes prefix, Rows* found) except -1:
    """Return whether no field on the path to the object `prefix` has a live row of another type.

    Returns False if `packed` is None. `found`, if given, receives the row whose key is `prefix`, with a NULL image if
    there is none.
    """
    cdef Py_ssize_t skip = name_size(prefix), size = PyBytes_GET_SIZE(prefix) - skip, same, most
    cdef const unsigned char* tail = text_of(prefix) + skip
    cdef Rows rows
    if packed is None:
        return False
    if found != NULL:
        found.image = NULL
    rows = walk_rows(packed)
    while next_row(&rows):
        same, most = 0, min(size, rows.tail_size)
        while same < most and rows.tail[same] == tail[same]:
            same += 1
        if same == size:
            if found != NULL and rows.tail_size == size:
                found[0] = rows
        elif same and tail[same - 1] == 0 and is_live_at(rows.image, rows.image_size):  # they differ in a type byte
            return False
    return True


cdef long long write_operations(Writer writer, str name, list operations, uint64_t* dot=NULL) except -2:
    """Like `Writer.write`, for an atomic list of operations. Returns -1 if they changed nothing.

    `dot`, if given, receives the actor and the seqs of the last and first event.
    """
    cdef BucketState bucket
    cdef Draft draft
    cdef uint64_t first, record
    cdef Py_ssize_t journaled = 0
    if writer.forks != FORKS or writer.lock.owned():
        return 0
    writer.lock.enter()
    try:
        bucket = writer.writable(name)
        if bucket is None or writer.guard is not None:
            return 0
        try:
            first = clock_entry(bucket.clock, <uint64_t>writer.own) + 1
            draft = Draft.__new__(Draft)
            draft.begin(bucket, writer.hybrid, <uint64_t>writer.own, first, {}, {}, [])
            if first == 1 or draft.run(operations, 0) < len(operations):  # 1: a new actor may not fit in the vector
                return 0
            if not draft.keys:
                return -1
            if writer.validated is not None and writer.validated.matches(draft.keys):
                return 0
            if dot != NULL:
                dot[0], dot[1], dot[2] = draft.actor, first + len(draft.keys) - 1, first
            record = journal_draft(writer, draft, &journaled)
        except writer.core.FAULTS:
            return 0
        if record:
            install_draft(writer, draft, journaled)
        return <long long>record
    finally:
        writer.lock.leave()


cdef uint64_t journal_draft(Writer writer, Draft draft, Py_ssize_t* journaled) except? 0:
    """Append the record that Commits.commit would. Returns 0 if it is too large or does not fit in the segment."""
    cdef Buffer out
    cdef Py_ssize_t size = 0
    cdef bytes rowkey, image
    for rowkey, image in draft.rows.items():
        size += PyBytes_GET_SIZE(rowkey) + PyBytes_GET_SIZE(image) + 10
    open_buffer(&out)
    try:
        put_write_head(&out, draft.bucket, draft.actor, draft.first + len(draft.keys) - 1, len(draft.rows), None)
        reserve(&out, size)
        for rowkey, image in draft.rows.items():
            put_binary(&out, rowkey)
            put_binary(&out, image)
        journaled[0] = RECORD_SIZE + out.size
        if out.size > writer.batch_max or writer.tail.offset + journaled[0] > writer.tail.size:
            return 0
        return writer.tail.add(out.data, out.size, 0)
    except OSError as error:
        writer.core.wal.journal.fail(error)
        return 0
    finally:
        close_buffer(&out)


cdef int log_last_events(Draft draft) except -1:
    """Add a draft's events to the memtable's event log, which keeps only the last one of each row."""
    cdef LayerState layer = draft.bucket.active
    cdef dict last = {}
    cdef Py_ssize_t at
    for at, rowkey in enumerate(draft.keys):
        last[rowkey] = at
    for at, rowkey in enumerate(draft.keys):
        log_local_event(layer, draft.actor, draft.first + at, rowkey if <Py_ssize_t>last[rowkey] == at else None)
    return 0


cdef int install_draft(Writer writer, Draft draft, Py_ssize_t dirty) except -1:
    """Install logged rows in the active memtable, and notify the flusher and the listeners."""
    cdef BucketState bucket = draft.bucket
    cdef Py_ssize_t at = 0, count = len(draft.keys)
    cdef bint wanted = writer.interest is None or len(writer.listeners) > 1, repeats = count != len(draft.rows)
    cdef bytes rowkey, image
    try:
        who, last = <object>draft.actor, <object>(draft.first + count - 1)
        if repeats:
            log_last_events(draft)
            draft.keys = list(draft.rows)
            count = len(draft.keys)
        for rowkey, image in draft.rows.items():
            if count > 1 and at % DICT_PROBES == 0:
                hint_rows(bucket.active.loose, draft.keys, at, min(count, at + DICT_PROBES))
            key = draft.current_name(rowkey)
            if not repeats:
                log_local_event(bucket.active, draft.actor, draft.first + at, rowkey)
            dirty += writer.install_logged(bucket, key, draft.actor, rowkey, draft.before[rowkey], image)
            at += 1
        writer.advance(bucket, who, last, dirty)
    except BaseException:  # out of memory
        writer.core.wal.journal.fail_out_of_memory()
        raise
    if not writer.appended.up:
        writer.appended.set()
    if writer.listeners:
        for rowkey in draft.keys:
            wanted = wanted or writer.interest.wants(rowkey)
        if wanted:
            writer.notify_all(bucket, draft.keys)
    return 0
