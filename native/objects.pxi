# The object cache of one bucket: all rows of small keys, and the sizes of large sets.
#
# The cache is write-through. Any code that puts a row into the active memtable updates the cache in the same call, so
# an entry always equals what a scan would find. Checkpoints move rows without changing them and do not affect it. The
# store's lock guards it.
#
# The cache holds keys of up to 512 rows and 64 KiB. It evicts by the CLOCK algorithm, and drops a key that is written
# often and not read. It also keeps the decoded value of a key's register, if that is small and immutable.
#
# The cache also has the *name filter*, a Bloom filter of the key names of all rows that have entered the bucket's
# memtables. It shows that a key is new without a lookup, so it is valid only for a bucket that began empty. A deadline
# counts there as a row of the key that it is for. The *element filter* does the same for the row keys of set elements.
# It is separate so that large sets do not crowd out the names.
#
# Rows change in only four functions, which all update the caches and the filters with no Python code in between:
# `Writer.install_logged` for compiled writes, `layer_put_records` and `layer_put_slice` for packed records and slices,
# and `layer_put` for all others.
# A batch of 500 operations or more caches only those of its records that were also written recently.
#
# A *packed key* is one bytes object with all rows of one key in order, tombstones included. Each row is the length of
# its tail (the row key without the name and its NUL), the length of the encoded row, the tail and the encoded row.

cdef enum:
    OBJECT_ROWS_MAX = 512
    OBJECT_BYTES_MAX = 65536
    LOOK_AHEAD_FROM = 24  # rows of a key after which the next blocks are asked whether it is too large
    ROW_HEAD = 8  # two lengths
    ENTRY_OVERHEAD = 200  # approximate bytes that Python needs for an entry besides its name and rows
    VALUE_OVERHEAD = 60
    UNREAD_WRITES_MAX = 32  # an entry is dropped after this many writes without a read
    ORDERED_KEY_MAX = 495  # PREFIX + STEM of storage.table.encoding: longer keys are not in row key order

cdef str UNCACHED_NAME = ""  # stands for the name of a key that is known to have no entry; no key has this name
# A dict that has a key other than a str stores the hashes. A lookup then reads no other key, and `dict_probe` works.
cdef object NOT_A_NAME = object()


cdef struct Rows:
    # A walk over packed rows.
    const unsigned char* at  # the row after the current one
    const unsigned char* end
    const unsigned char* tail
    Py_ssize_t tail_size
    const unsigned char* image
    Py_ssize_t image_size


cdef inline Rows walk_rows(bytes packed) noexcept:
    cdef Rows rows
    rows.at = text_of(packed)
    rows.end = rows.at + PyBytes_GET_SIZE(packed)
    rows.tail = rows.image = NULL
    rows.tail_size = rows.image_size = 0
    return rows


cdef inline bint next_row(Rows* rows) noexcept nogil:
    if rows.at >= rows.end:
        return False
    rows.tail_size = get32(rows.at)
    rows.image_size = get32(rows.at + 4)
    rows.tail = rows.at + ROW_HEAD
    rows.image = rows.tail + rows.tail_size
    rows.at = rows.image + rows.image_size
    return True


cdef Rows rows_under(bytes packed, const unsigned char* prefix, Py_ssize_t size) noexcept:
    """Return a walk over the rows whose tails start with `prefix`."""
    cdef Rows rows = walk_rows(packed), found = rows
    cdef bint inside = False
    if size == 0:
        return found
    while next_row(&rows):
        if starts_with(rows.tail, rows.tail_size, prefix, size):
            inside = True
        elif inside:
            found.end = rows.tail - ROW_HEAD
            break
        else:
            found.at = rows.at
    return found


cdef inline int compare_spans(
    const unsigned char* one, Py_ssize_t size, const unsigned char* other, Py_ssize_t length
) noexcept nogil:
    cdef int order = memcmp(one, other, min(size, length))
    return order if order else (size > length) - (size < length)


cdef inline void set_row(
    unsigned char* at, const unsigned char* tail, Py_ssize_t tail_size, const unsigned char* image,
    Py_ssize_t image_size,
) noexcept nogil:
    set32(at, <uint32_t>tail_size)
    set32(at + 4, <uint32_t>image_size)
    memcpy(at + ROW_HEAD, tail, tail_size)
    memcpy(at + ROW_HEAD + tail_size, image, image_size)


cdef bytes with_row(bytes packed, bytes rowkey, bytes image):
    """Return a packed key with one row added, replaced or (image None) removed, or None if it gets too large."""
    cdef Rows rows = walk_rows(packed)
    cdef Py_ssize_t skip = name_size(rowkey)
    cdef const unsigned char* start = rows.at
    cdef const unsigned char* tail = text_of(rowkey) + skip
    cdef Py_ssize_t tail_size = PyBytes_GET_SIZE(rowkey) - skip, size = PyBytes_GET_SIZE(packed)
    cdef Py_ssize_t cut = size, rest = size, added = 0
    cdef int order
    cdef bytes changed
    cdef unsigned char* out
    while next_row(&rows):
        order = compare_spans(rows.tail, rows.tail_size, tail, tail_size)
        if order >= 0:
            cut = rows.tail - ROW_HEAD - start
            rest = rows.at - start if order == 0 else cut
            break
    if image is not None:
        added = ROW_HEAD + tail_size + PyBytes_GET_SIZE(image)
    if cut + added + size - rest > OBJECT_BYTES_MAX or (cut == rest and row_count(packed) >= OBJECT_ROWS_MAX):
        return None
    changed = PyBytes_FromStringAndSize(NULL, cut + added + size - rest)
    out = <unsigned char*>PyBytes_AS_STRING(changed)
    memcpy(out, start, cut)
    if image is not None:
        set_row(out + cut, tail, tail_size, text_of(image), PyBytes_GET_SIZE(image))
    memcpy(out + cut + added, start + rest, size - rest)
    return changed


cdef Py_ssize_t row_count(bytes packed) noexcept:
    cdef Rows rows = walk_rows(packed)
    cdef Py_ssize_t count = 0
    while next_row(&rows):
        count += 1
    return count


cdef inline Rows rows_of(bytes packed, bytes prefix) noexcept:
    """Return a walk over the rows whose row keys start with `prefix`."""
    cdef Py_ssize_t skip = name_size(prefix)
    return rows_under(packed, text_of(prefix) + skip, PyBytes_GET_SIZE(prefix) - skip)


cdef list unpacked(bytes packed, bytes prefix, bytes after, Py_ssize_t limit):
    """Return up to `limit` rows that start with `prefix` and sort after `after`."""
    cdef bytes head = name_head(text_of(prefix))
    cdef Rows rows = rows_of(packed, prefix)
    cdef list found = []
    cdef bytes rowkey
    while PyList_GET_SIZE(found) < limit and next_row(&rows):
        rowkey = joined(head, rows.tail, rows.tail_size)
        if compare_keys(rowkey, after) > 0:
            found.append(row_pair(rowkey, PyBytes_FromStringAndSize(<const char*>rows.image, rows.image_size)))
    return found


cdef bytes row_in(bytes packed, bytes rowkey):
    """Return one encoded row of a packed key, or None."""
    cdef Rows rows = rows_of(packed, rowkey)
    if next_row(&rows) and name_size(rowkey) + rows.tail_size == PyBytes_GET_SIZE(rowkey):
        return PyBytes_FromStringAndSize(<const char*>rows.image, rows.image_size)
    return None


cdef inline bytes joined(bytes head, const unsigned char* tail, Py_ssize_t size):
    cdef bytes both = PyBytes_FromStringAndSize(NULL, PyBytes_GET_SIZE(head) + size)
    memcpy(PyBytes_AS_STRING(both), text_of(head), PyBytes_GET_SIZE(head))
    memcpy(PyBytes_AS_STRING(both) + PyBytes_GET_SIZE(head), tail, size)
    return both


cdef inline bytes name_head(const unsigned char* rowkey):
    """Return the key name, with its NUL, that a row key in a bytes object starts with."""
    return PyBytes_FromStringAndSize(<const char*>rowkey, strlen(<const char*>rowkey) + 1)


cdef str name_of(bytes rowkey):
    """Return the key name that a row key or prefix starts with; None for a system row or an unterminated name."""
    cdef Py_ssize_t size = name_size(rowkey)
    if size == 1 or size > PyBytes_GET_SIZE(rowkey):
        return None
    return PyUnicode_DecodeUTF8(PyBytes_AS_STRING(rowkey), size - 1, "surrogateescape")


cdef inline bint has_name_of(bytes rowkey, bytes other) noexcept:
    return rowkey is not None and strcmp(PyBytes_AS_STRING(rowkey), PyBytes_AS_STRING(other)) == 0


cdef inline bint has_ascii_name(bytes rowkey) noexcept:
    cdef const unsigned char* at = text_of(rowkey)
    while 0 < at[0] < 0x80:
        at += 1
    return at[0] == 0


cdef Py_ssize_t type_offset(bytes rowkey) noexcept:
    """Return the offset of the innermost object's type byte, or the key's length if there is none."""
    cdef Py_ssize_t at = name_size(rowkey), size = PyBytes_GET_SIZE(rowkey)
    while at < size and text_of(rowkey)[at] == c"m":
        at += strlen(PyBytes_AS_STRING(rowkey) + at) + 1
    return min(at, size)


cdef inline int is_live(bytes image) except -1:
    return image is not None and is_live_at(text_of(image), PyBytes_GET_SIZE(image))


cdef inline int is_live_at(const unsigned char* image, Py_ssize_t size) except -1:
    cdef Image row
    parse_at(image, size, &row)
    return not dead(&row)


@cython.final
@cython.no_gc
cdef class SetSize:
    """The number of elements of a set, counted slice by slice during concurrent writes."""
    cdef public Py_ssize_t live  # live rows before `start`
    cdef public bytes start  # row key at which counting resumes; None once `live` covers the entire set

    def __init__(self, Py_ssize_t live, bytes start):
        self.live = live
        self.start = start


@cython.final
@cython.no_gc
cdef class _Cached:
    cdef str name
    cdef bytes packed  # None: too large; remembering that saves reading it again
    cdef Py_ssize_t position  # in ObjectCache.ring
    cdef bint used  # since the CLOCK hand last passed
    cdef int writes  # since it was last read
    cdef int value_bytes  # approximate size of `value`; 0: no value is cached
    cdef object value  # the decoded, immutable value of the key's lwwregister

    cdef inline Py_ssize_t weight(self) noexcept:
        cdef Py_ssize_t rows = 0 if self.packed is None else PyBytes_GET_SIZE(self.packed)
        return ENTRY_OVERHEAD + PyUnicode_GET_LENGTH(self.name) + rows + self.value_bytes


@cython.final
cdef class ObjectCache:
    """The object cache of one bucket, as described at the top of this file."""
    cdef readonly Py_ssize_t size  # approximate bytes held
    cdef readonly Py_ssize_t bytes_max
    cdef readonly dict set_sizes  # by the set's prefix; callers limit the number of entries
    cdef public bint may_grow  # whether to call `bucket.cache.grow_objects()` before evicting anything
    cdef dict entries  # key name -> _Cached
    cdef list ring  # the same entries, for CLOCK eviction
    cdef Py_ssize_t hand
    cdef object open_cursor
    cdef object table_error
    cdef object snapshot  # the snapshot that `cursor` belongs to
    cdef object cursor
    cdef bint loading  # the cursor is in use: a finalizer that reads meanwhile must not move it
    cdef _NameFilter names  # None: the bucket may have any key
    cdef _NameFilter elements  # None: its sets may have any element

    def __init__(self, open_cursor, table_error):
        """`open_cursor(snapshot)` returns a cursor over the row table, whose methods may raise `table_error`."""
        self.open_cursor = open_cursor
        self.table_error = table_error
        self.entries, self.ring, self.set_sizes = {}, [], {}
        self.names, self.elements = _NameFilter.__new__(_NameFilter), _NameFilter.__new__(_NameFilter)

    def scan(self, BucketState bucket not None, bytes prefix not None, bytes after not None, Py_ssize_t limit):
        """Scan a prefix within a small key like `Bucket.scan`, and cache the key. None: the caller must scan."""
        cdef str name = name_of(prefix)
        cdef bytes packed = None if name is None else self.get(bucket, name, True)
        return None if packed is None else unpacked(packed, prefix, after, limit)

    def resize(self, Py_ssize_t bytes_max):
        """Set the size limit, and evict what exceeds it."""
        self.bytes_max = bytes_max
        self.evict(0)

    cpdef void clear(self) noexcept:
        """Remove all entries. The filters stay."""
        PyDict_Clear(self.entries)
        PyDict_Clear(self.set_sizes)
        del self.ring[:]
        self.size = 0

    # -- the filters

    def limit_names(self, Py_ssize_t bytes_max):
        """Set the size limit of the name filter, and half of it for the element filter.

        A limit of 0, or one below a filter's size, disables that filter for good.
        """
        self.names, self.elements = limited(self.names, bytes_max), limited(self.elements, bytes_max // 2)

    def possible(self, BucketState bucket not None, list rowkeys not None):
        """Return the row keys in order, except for some or all of those that the bucket has never had."""
        if self.names is None and self.elements is None:
            return rowkeys
        return [rowkey for rowkey in rowkeys if not self.lacks(bucket, <bytes?>rowkey)]

    def possible_names(self, BucketState bucket not None, offsets, data, Py_ssize_t first, Py_ssize_t last):
        """Like `possible`, for a part of a column of key names. Return their indexes if they are few, or else None."""
        cdef _Column names = _Column(offsets, data)
        cdef const unsigned char* text
        cdef Py_ssize_t number, size
        cdef list found = []
        names.check(first, last)
        if self.names is None or bucket.damaged:
            return None
        for number in range(first, last):
            if number + AHEAD < last:
                text_at(&names.texts, number + AHEAD, &text, &size)
                self.names.prefetch(hash_of_name(text, size))
            text_at(&names.texts, number, &text, &size)
            if self.names.holds(hash_of_name(text, size)):
                found.append(number)
                if 4 * len(found) > number - first + DICT_PROBES:
                    return None
        return found

    cdef inline void hint_name(self, bytes rowkey) noexcept:
        """Prefetch what `is_new` and `note_name` read."""
        if self.names is not None:
            self.names.prefetch(name_hash(rowkey))

    cdef inline void hint_row(self, bytes rowkey) noexcept:
        """Prefetch what `lacks` reads."""
        if self.elements is not None and is_element(rowkey):
            self.elements.prefetch(element_hash(rowkey))
        else:
            self.hint_name(rowkey)

    cdef inline bint is_new(self, BucketState bucket, bytes rowkey) noexcept:
        """Return True only if the bucket has never had a row of this key."""
        if self.names is None or self.names.holds(name_hash(rowkey)):
            return False
        return bucket.damaged is None or PyDict_GET_SIZE(bucket.damaged) == 0

    cdef inline bint lacks(self, BucketState bucket, bytes rowkey) noexcept:
        """Return True only if the bucket has never had this row."""
        if self.elements is None or not is_element(rowkey):
            return self.is_new(bucket, rowkey)
        if self.elements.holds(element_hash(rowkey)):
            return False
        return bucket.damaged is None or PyDict_GET_SIZE(bucket.damaged) == 0

    cdef inline void note_element(self, bytes rowkey) noexcept:
        """Must be called before a row that did not exist enters the active memtable, whatever its type."""
        if self.elements is not None and is_element(rowkey) and not self.elements.add(element_hash(rowkey)):
            self.elements = None

    cdef inline void note_name(self, bytes rowkey) noexcept:
        """Like `note_element`, but one call is enough for all rows of a key."""
        if self.names is not None and not self.names.add(name_hash(rowkey)):
            self.names = None

    # -- reading

    cdef inline _Cached lookup(self, BucketState bucket, str name):
        cdef PyObject* found = NULL if bucket.damaged else PyDict_GetItemWithError(self.entries, name)
        if found == NULL:
            return None
        (<_Cached>found).used = True
        (<_Cached>found).writes = 0
        return <_Cached>found

    cdef bytes cached_key(self, BucketState bucket, bytes rowkey):
        """Return the packed key that a row belongs to if it is cached, or else None. That is no use of it."""
        cdef str name = name_of(rowkey) if self.size and not bucket.damaged else None
        cdef _Cached entry = None if name is None else self.entries.get(name)
        return None if entry is None else entry.packed

    cdef int hint_names(self, list names, Py_ssize_t first) except -1:
        """Prefetch the entries of the next keys that will be read."""
        cdef Py_hash_t hashes[DICT_PROBES]
        cdef unsigned char which[DICT_PROBES]
        cdef const dict_entry* entries[DICT_PROBES]
        cdef Py_ssize_t at, count = min(<Py_ssize_t>DICT_PROBES, PyList_GET_SIZE(names) - first)
        if count <= 0:
            return 0
        for at in range(count):
            hashes[at], which[at] = hash(<str?>names[first + at]), <unsigned char>at
        if dict_probe(<PyObject*>self.entries, hashes, which, count, entries):
            for at in range(count):
                if entries[at] != NULL and type(<object>entries[at].value) is _Cached:
                    hint_object(<PyObject*>(<_Cached>entries[at].value).packed)
        return 0

    cdef int keep_value(self, _Cached entry, value, Py_ssize_t size) except -1:
        """Cache `value`, the decoded value of the entry's register."""
        if entry.value_bytes or self.entries.get(entry.name) is not entry:  # a finalizer has read meanwhile
            return 0
        entry.value, entry.value_bytes = value, VALUE_OVERHEAD + <int>size
        self.size += entry.value_bytes
        return self.evict(0)

    cdef bytes get(self, BucketState bucket, str name, bint reading, bint in_passing=False):
        """Return the packed rows of a key, or None if the slow path is needed. Needs the store's lock.

        Without `reading`, the key is about to be written and may well be new, so its absence is not cached. `in_passing`
        marks one of many keys that are written in turn. It is cached only if a memtable shows that it is written often.
        """
        cdef _Cached entry = self.lookup(bucket, name)
        cdef bytes packed, head
        cdef bint large = False, recent = False
        if entry is not None:
            return entry.packed
        head = name_prefix(name, b"", NAME_MAX)
        if head is None or self.loading or bucket.damaged:
            return None
        if self.is_new(bucket, head):  # the filter answers about as fast as an entry would
            return b""
        self.loading = True
        try:
            packed = self.load(bucket, head, &large, &recent)
            if large or (packed is not None and (reading or PyBytes_GET_SIZE(packed)) and (recent or not in_passing)):
                self.add(bucket, name, packed)
        except self.table_error:  # the slow path hits the error again and reports it
            return None
        finally:
            self.loading = False
        return packed

    cdef bytes load(self, BucketState bucket, bytes head, bint* large, bint* recent, bint positioned=False):
        """Merge a key's rows from the memtables and the table. None: too large, a long row key, or corruption.

        `recent` receives whether the memtables have any of them. With `positioned`, see `first_head`.
        """
        if self.is_new(bucket, head):
            return b""
        cdef list keys = []
        cdef uint32_t hashed = <uint32_t>bytes_hash(text_of(head), name_size(head))
        cdef Merge merge
        if not collect_rows(bucket.active, head, hashed, keys) or (
            bucket.frozen is not None and not collect_rows(<LayerState?>bucket.frozen, head, hashed, keys)
        ):
            large[0] = True
            return None
        recent[0] = PyList_GET_SIZE(keys) > 0
        if PyList_GET_SIZE(keys) > 1:
            keys.sort()
        open_buffer(&merge.out)
        merge.skip = PyBytes_GET_SIZE(head)
        merge.taken = merge.count = 0
        merge.large = False
        try:
            if bucket.table_dirty and not self.merge_table(bucket, head, keys, &merge, positioned):
                large[0] = merge.large
                return None
            merge_layers(bucket, keys, NULL, 0, &merge)
            large[0] = merge.large
            return None if merge.large else taken(&merge.out)
        finally:
            close_buffer(&merge.out)

    cdef int merge_table(self, BucketState bucket, bytes head, list keys, Merge* merge, bint positioned) except -1:
        """Merge the table's rows with the memtables' `keys`, up to the table's last row. False: cannot be cached."""
        cdef bytes start = table_key(bucket.number, head), key, value
        cdef Py_ssize_t skip = PREFIX + merge.skip
        if not (positioned and type(self.cursor) is BlockCursor) and not self.seek(bucket, start):
            return True
        if type(self.cursor) is BlockCursor:
            return merge_blocks(bucket, <BlockCursor>self.cursor, start, keys, merge)
        for key, value in self.cursor.iternext():
            if not starts_with(text_of(key), PyBytes_GET_SIZE(key), text_of(start), skip):
                break
            if not merge_stored(bucket, block_text(key), block_text(value), keys, merge):
                return False
        return True

    cdef bint seek(self, BucketState bucket, bytes start) except -1:
        """Move the cursor to the table's first entry from `start` on, and return whether there is one."""
        return self.table_cursor(bucket).set_range(start)

    cdef object table_cursor(self, BucketState bucket):
        """Return `cursor`, which is opened again for each snapshot."""
        snapshot = (<object>bucket)._snapshot()
        if snapshot is not self.snapshot:
            self.cursor = self.open_cursor(snapshot)
            self.snapshot = snapshot
        return self.cursor

    cdef bytes first_head(self, BucketState bucket, bytes low, bint positioned):
        """Return the name, with its NUL, of the bucket's first key in the table from `low` on; or None.

        It leaves a BlockCursor at that key, and `load` leaves it after the key that it has read. So a listing that keeps
        `loading` set passes `positioned` to both, and seeks only once.
        """
        cdef unsigned char[PREFIX] number
        cdef bytes key
        if not bucket.table_dirty:
            return None
        big32(number, <uint32_t>bucket.number)
        if not (positioned and type(self.cursor) is BlockCursor):
            if not self.seek(bucket, PyBytes_FromStringAndSize(<const char*>number, PREFIX) + low):
                return None
        if type(self.cursor) is not BlockCursor:
            key = next(iter(self.cursor.iternext()))[0]
        elif (<BlockCursor>self.cursor).current():
            key = (<BlockCursor>self.cursor).full_key()
        else:
            return None
        if not starts_with(text_of(key), PyBytes_GET_SIZE(key), number, PREFIX):
            return None
        return name_head(text_of(key) + PREFIX)

    # -- eviction

    cdef int add(self, BucketState bucket, str name, bytes packed) except -1:
        cdef _Cached entry = _Cached.__new__(_Cached)
        entry.name, entry.packed = name, packed
        if self.may_grow and self.size + entry.weight() > self.bytes_max:
            (<object>bucket.cache).grow_objects()
        if entry.weight() > self.bytes_max:
            return 0
        self.evict(entry.weight())
        entry.position = PyList_GET_SIZE(self.ring)
        try:
            if PyDict_GET_SIZE(self.entries) == 0:
                self.entries[NOT_A_NAME] = None
            self.ring.append(entry)
            self.entries[name] = entry
        except MemoryError:
            self.clear()
            raise
        self.size += entry.weight()
        return 0

    cdef int evict(self, Py_ssize_t room) except -1:
        cdef _Cached entry
        while self.size + room > self.bytes_max and PyList_GET_SIZE(self.ring):
            self.hand = self.hand + 1 if self.hand + 1 < PyList_GET_SIZE(self.ring) else 0
            entry = <_Cached>PyList_GET_ITEM(self.ring, self.hand)
            if entry.used:
                entry.used = False
            else:
                self.remove(entry)
        return 0

    cdef int remove(self, _Cached entry) except -1:
        cdef _Cached last = <_Cached>self.ring.pop()
        del self.entries[entry.name]
        if last is not entry:
            last.position = entry.position
            self.ring[entry.position] = last
        self.size -= entry.weight()
        return 0

    # -- write-through

    cdef inline bint is_empty(self) noexcept:
        return self.size == 0 and PyDict_GET_SIZE(self.set_sizes) == 0

    cdef int find_uncached(self, list rowkeys, Py_ssize_t first, Py_ssize_t last, bint* uncached) except -1:
        """Set `uncached[i]` only if the key of row `first + i` has no entry. Takes up to DICT_PROBES rows.

        It looks for the hash of each key's name, which for ASCII equals that of its bytes, and so needs no str.
        """
        cdef Py_hash_t hashes[DICT_PROBES]
        cdef unsigned char which[DICT_PROBES]
        cdef const dict_entry* entries[DICT_PROBES]
        cdef Py_ssize_t at, count = 0
        cdef bytes rowkey, previous = None
        for at in range(last - first):
            rowkey, uncached[at] = rowkeys[first + at], False
            if rowkey is not None and (previous is None or not has_name_of(rowkey, previous)) and has_ascii_name(rowkey):
                hashes[at], which[count] = bytes_hash(text_of(rowkey), name_size(rowkey) - 1), <unsigned char>at
                count += 1
            previous = rowkey
        if count and dict_probe(<PyObject*>self.entries, hashes, which, count, entries):
            for at in range(count):
                uncached[which[at]] = entries[at] == NULL
        return 0

    cdef int note_record(self, bytes prefix, bint is_uncached) except -1:
        """Must be called before a packed record enters the active memtable."""
        self.note_name(prefix)
        if not is_uncached and (entry := self.entries.get(name_of(prefix))) is not None:
            self.remove(entry)
        return 0

    cdef bint forget_absent(self, str name) except -1:
        """Drop a key's entry if it has no rows. Adding a new record's rows one by one would copy it for each."""
        cdef _Cached entry = self.entries.get(name)
        if entry is None or entry.packed is None or PyBytes_GET_SIZE(entry.packed):
            return False
        self.remove(entry)
        return True

    cdef void installed(self, str name, bytes rowkey, bytes before, bytes image) noexcept:
        """Update the cache for a row that changed in the active memtable. `name` is its key name, or None if unknown.

        No Python code may run between that change and this call.
        """
        try:
            if self.size:
                self.update_rows(name_of(rowkey) if name is None else name, rowkey, image)
            if PyDict_GET_SIZE(self.set_sizes):
                self.update_size(rowkey, before, image)
        except BaseException:  # out of memory: an empty cache is consistent too
            self.clear()

    cdef int update_rows(self, str name, bytes rowkey, bytes image) except -1:
        cdef PyObject* found = PyDict_GetItemWithError(self.entries, name)
        cdef _Cached entry
        cdef bytes packed
        if found == NULL:
            return 0
        entry = <_Cached>found
        if entry.packed is None:
            return self.remove(entry) if image is None else 0  # garbage collection may have made it small
        entry.writes += 1
        if entry.writes > UNREAD_WRITES_MAX:
            return self.remove(entry)
        packed = with_row(entry.packed, rowkey, image)
        self.size -= entry.weight()
        entry.packed, entry.value, entry.value_bytes = packed, None, 0
        self.size += entry.weight()
        return self.evict(0)

    cdef int update_size(self, bytes rowkey, bytes before, bytes image) except -1:
        cdef Py_ssize_t at = type_offset(rowkey)
        cdef unsigned char code = text_of(rowkey)[at]
        cdef SetSize size
        if code == c"s" or code == c"o":
            size = self.set_sizes.get(rowkey[: at + 1])
            if size is not None and (size.start is None or compare_keys(rowkey, size.start) < 0):
                size.live += is_live(image) - is_live(before)
        return 0


cdef _NameFilter limited(_NameFilter names, Py_ssize_t bytes_max):
    """Set a filter's size limit and return the filter, or None if it has to be given up."""
    if names is None or bytes_max == 0 or names.size > bytes_max:
        return None
    names.bytes_max = bytes_max
    return names


cdef struct Merge:
    # The state of ObjectCache.load.
    Buffer out
    Py_ssize_t skip  # length of the key's name with its NUL
    Py_ssize_t taken  # row keys of the memtables that have been merged
    Py_ssize_t count  # rows in `out`
    bint large


cdef int merge_blocks(BucketState bucket, BlockCursor cursor, bytes start, list keys, Merge* merge) except -1:
    """The loop of `merge_table` for a cursor whose entries can be read in place."""
    cdef unsigned char[BLOCK_KEY_MAX] room
    cdef BlockItem item
    cdef bint has_looked_ahead = False
    while cursor.current():
        if merge.count >= LOOK_AHEAD_FROM and not has_looked_ahead:
            has_looked_ahead = True
            if cursor.has_more_than(OBJECT_ROWS_MAX + PyList_GET_SIZE(keys), start):  # `keys` may remove rows
                merge.large = True
                return False
        if not cursor.read_stored(room, &item):
            return False
        if not starts_with(room, item.key.size, text_of(start), PyBytes_GET_SIZE(start)):  # a packed entry has one name
            break
        if item.shape.size:
            if not merge_packed(bucket, cursor, keys, merge):
                return False
        elif merge_stored(bucket, item.key, item.value, keys, merge):
            cursor.advance()
        else:
            return False
    return True


cdef int merge_packed(BucketState bucket, BlockCursor cursor, list keys, Merge* merge) except -1:
    """Like `merge_stored`, for the rest of the cursor's packed entry, which it moves past."""
    cdef unsigned char[BLOCK_KEY_MAX] room
    cdef Py_ssize_t skip = PREFIX + merge.skip
    cdef size_t item = cursor.at
    cdef const Field* field
    cdef unsigned char* image
    cdef BlockText key
    while cursor.at == item:
        key, field = cursor.inner_key(room), &cursor.opened.fields[cursor.inner]
        if key.size >= ORDERED_KEY_MAX:
            merge.large = True
        if merge.large or <Py_ssize_t>key.size < skip or not has_intact_rows(&cursor.opened):
            return False
        if not merge_layers(bucket, keys, key.data + PREFIX, key.size - PREFIX, merge):
            image = merge_room(merge, key.data + skip, key.size - skip, register_size(cursor.opened.actor, field))
            if image != NULL:
                set_register(image, cursor.opened.actor, field)
        cursor.advance()
    return not merge.large


cdef int merge_stored(BucketState bucket, BlockText key, BlockText value, list keys, Merge* merge) except -1:
    """Merge one entry of the table, after the memtables' earlier rows. False: the key cannot be cached.

    It runs no Python code, so the entry may lie in LMDB's mapping.
    """
    cdef Py_ssize_t skip = PREFIX + merge.skip
    if key.size >= ORDERED_KEY_MAX:
        merge.large = True
        return False
    if not is_plain_row(key, value):
        return False
    if not merge_layers(bucket, keys, key.data + PREFIX, key.size - PREFIX, merge):
        merge_row(merge, key.data + skip, key.size - skip, value.data + 5, value.size - 5)
    return not merge.large


cdef int merge_layers(
    BucketState bucket, list keys, const unsigned char* until, Py_ssize_t size, Merge* merge
) except -1:
    """Merge the memtables' rows up to the row key `until` (NULL: all). Returns whether one has exactly that key."""
    cdef bytes rowkey, image
    cdef PyObject* found
    cdef int order = -1
    while merge.taken < PyList_GET_SIZE(keys) and order < 0:
        rowkey = keys[merge.taken]
        if until != NULL:
            order = compare_spans(text_of(rowkey), PyBytes_GET_SIZE(rowkey), until, size)
            if order > 0:
                break
        merge.taken += 1
        if merge.taken < PyList_GET_SIZE(keys) and compare_keys(keys[merge.taken], rowkey) == 0:  # in both memtables
            merge.taken += 1
        found = PyDict_GetItemWithError(bucket.active.loose, rowkey)
        image = (<LayerState>bucket.frozen).loose[rowkey] if found == NULL else <object>found
        if image is not None:
            merge_row(
                merge, text_of(rowkey) + merge.skip, PyBytes_GET_SIZE(rowkey) - merge.skip, text_of(image),
                PyBytes_GET_SIZE(image),
            )
    return order == 0


cdef inline int merge_row(
    Merge* merge, const unsigned char* tail, Py_ssize_t tail_size, const unsigned char* image, Py_ssize_t image_size
) except -1:
    cdef unsigned char* at = merge_room(merge, tail, tail_size, image_size)
    if at != NULL:
        memcpy(at, image, image_size)
    return 0


cdef inline unsigned char* merge_room(
    Merge* merge, const unsigned char* tail, Py_ssize_t tail_size, Py_ssize_t image_size
) except? NULL:
    """Add a row, and return where its encoding has to be written. NULL: the key is too large."""
    cdef Py_ssize_t size = ROW_HEAD + tail_size + image_size
    cdef unsigned char* at
    merge.count += 1
    if merge.count > OBJECT_ROWS_MAX or merge.out.size + size > OBJECT_BYTES_MAX:
        merge.large = True
        return NULL
    reserve(&merge.out, size)
    at = merge.out.data + merge.out.size
    set32(at, <uint32_t>tail_size)
    set32(at + 4, <uint32_t>image_size)
    copy_short(at + ROW_HEAD, tail, tail_size)
    merge.out.size += size
    return at + ROW_HEAD + tail_size
