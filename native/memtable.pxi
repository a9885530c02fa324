# Batched lookups in, and inserts into, a bucket's memtables (`layer`).


cdef class _LookupBatch:
    # A batch of row keys that are looked up in the layers together.
    cdef Buffer data  # their keys
    cdef Py_ssize_t ends[DICT_PROBES + 1]
    cdef Py_hash_t hashes[DICT_PROBES]
    cdef PyObject* keys[DICT_PROBES]  # owned references; NULL: the row key has no Python object yet
    cdef PyObject* images[DICT_PROBES]  # owned references; NULL: no layer has the row
    cdef int levels[DICT_PROBES]  # which layer has it
    cdef Py_ssize_t count

    def __cinit__(self):
        open_buffer(&self.data)

    def __dealloc__(self):
        self.clear()
        close_buffer(&self.data)

    cdef void clear(self) noexcept:
        cdef Py_ssize_t number
        for number in range(self.count):
            Py_XDECREF(self.keys[number])
            Py_XDECREF(self.images[number])
        self.count = self.data.size = 0

    cdef inline int add(
        self, const unsigned char* name, Py_ssize_t size, bytes code, const unsigned char* tail, Py_ssize_t more
    ) except -1:
        """Add the row key (name, NUL, code, tail). The batch holds up to `DICT_PROBES` keys."""
        cdef Py_ssize_t start = self.data.size, middle = PyBytes_GET_SIZE(code), number = self.count
        reserve(&self.data, size + 1 + middle + more)
        put_bytes(&self.data, name, size)
        put_byte(&self.data, 0)
        put_bytes(&self.data, <const unsigned char*>PyBytes_AS_STRING(code), middle)
        put_bytes(&self.data, tail, more)
        self.hashes[number] = bytes_hash(self.data.data + start, self.data.size - start)
        self.ends[number] = start
        self.ends[number + 1] = self.data.size
        self.keys[number] = self.images[number] = NULL
        self.levels[number] = 0
        self.count += 1
        return 0

    cdef inline const unsigned char* text(self, Py_ssize_t number) noexcept:
        return self.data.data + self.ends[number]

    cdef inline Py_ssize_t size(self, Py_ssize_t number) noexcept:
        return self.ends[number + 1] - self.ends[number]

    cdef inline bytes key(self, Py_ssize_t number):
        """Return the row key as an object, reusing a layer's if there is one."""
        if self.keys[number] == NULL:
            key = PyBytes_FromStringAndSize(<const char*>self.text(number), self.size(number))
            Py_INCREF(key)
            self.keys[number] = <PyObject*>key
        return <bytes><object>self.keys[number]

    cdef inline bytes image(self, Py_ssize_t number):
        """Return the row that was found, or None if it is known to be absent or is in no layer."""
        cdef bytes found = None if self.images[number] == NULL else <object>self.images[number]
        return found

    cdef int find(self, tuple layers) except -1:
        """Look up all keys. The first layer that has a key wins."""
        cdef unsigned char left[DICT_PROBES]
        cdef const dict_entry* entries[DICT_PROBES]
        cdef const dict_entry* entry
        cdef Py_ssize_t each, number, rest, still = self.count
        cdef int level = 0
        cdef bint probed
        cdef PyObject* found
        cdef dict layer
        for each in range(still):
            left[each] = <unsigned char>each
        for layer in layers:
            if still and PyDict_Size(layer):
                probed = dict_probe(<PyObject*>layer, self.hashes, left, still, entries)
                rest = 0
                for each in range(still):
                    number = left[each]
                    entry = entries[each] if probed else NULL
                    if entry != NULL and self.same(number, entry.key):
                        self.take(number, entry.key, entry.value, level)
                        continue
                    if entry != NULL or not probed:
                        found = PyDict_GetItemWithError(layer, self.key(number))
                        if found != NULL:
                            self.take(number, NULL, found, level)
                            continue
                    left[rest] = <unsigned char>number
                    rest += 1
                still = rest
            level += 1
        return 0

    cdef inline bint same(self, Py_ssize_t number, PyObject* key) noexcept:
        return (
            type(<object>key) is bytes
            and PyBytes_GET_SIZE(<bytes><object>key) == self.size(number)
            and memcmp(PyBytes_AS_STRING(<bytes><object>key), self.text(number), self.size(number)) == 0
        )

    cdef inline void take(self, Py_ssize_t number, PyObject* key, PyObject* found, int level) noexcept:
        Py_INCREF(<object>found)
        self.images[number] = found
        self.levels[number] = level
        if key != NULL and self.keys[number] == NULL:
            Py_INCREF(<object>key)
            self.keys[number] = key


cpdef list layer_find(BucketState bucket, list keys):
    """Return a BucketState's encoded row, or None, for each key. Needs the store's lock. Raises RowDamaged."""
    if bucket is None or keys is None:
        raise TypeError("a bucket and a list of keys are needed")
    cdef dict rows = bucket.active.loose
    cdef Py_ssize_t number, count = PyList_GET_SIZE(keys)
    cdef PyObject* found
    cdef list images = untracked([None] * count), missing = [], places = []
    cdef ObjectCache objects = bucket.objects
    cdef bint has_below = bucket.frozen is not None or bucket.table_dirty, has_asked_filter = False
    cdef bytes key
    for number in range(count):
        if number % DICT_PROBES == 0:
            hint_rows(rows, keys, number, min(number + DICT_PROBES, count))
            if has_asked_filter:
                hint_filters(objects, keys, number, min(number + DICT_PROBES, count))
                has_asked_filter = False
        key = keys[number]
        found = PyDict_GetItemWithError(bucket.active.rows_of(key), key)
        if found != NULL:
            images[number] = <object>found
        elif has_below:
            has_asked_filter = True
            if objects is None or key is None or not objects.lacks(bucket, key):
                missing.append(key)
                places.append(number)
    if missing:
        for place, image in zip(places, (<object>bucket).below_many(missing)):
            images[place] = image
    return images


def layers_find(BucketState bucket not None, tuple layers not None, list keys not None):
    """Look up rows in dicts, of which the first with a key wins, unless the bucket's filters rule them out.

    Returns the encoded row or None for each key, and the indexes of the keys that may be in the table instead.
    """
    cdef Py_ssize_t number, first = 0, last, left, count = PyList_GET_SIZE(keys)
    cdef list images = untracked([None] * count), places = []
    cdef ObjectCache objects = bucket.objects
    cdef bint is_wanted[DICT_PROBES]
    cdef PyObject* found
    cdef dict layer
    while first < count:
        last, left = min(first + DICT_PROBES, count), 0
        for number in range(first, last):
            if type(keys[number]) is not bytes:
                raise TypeError("row key must be bytes")
            is_wanted[number - first] = objects is None or not objects.lacks(bucket, <bytes>keys[number])
            left += is_wanted[number - first]
        for layer in layers:
            if left and layer:
                hint_rows(layer, keys, first, last)
                for number in range(first, last):
                    found = PyDict_GetItemWithError(layer, keys[number]) if is_wanted[number - first] else NULL
                    if found != NULL:
                        images[number], is_wanted[number - first] = <object>found, False
                        left -= 1
        for number in range(first, last):
            if is_wanted[number - first]:
                places.append(number)
        first = last
    return images, places


def layer_rows(LayerState layer not None, list keys not None):
    """Return (key, row) pairs from a memtable that contains all of `keys`."""
    cdef dict rows = layer.loose
    cdef Py_ssize_t number, count = PyList_GET_SIZE(keys)
    cdef PyObject* found
    cdef bytes key
    cdef list out = []
    for number in range(count):
        if number % DICT_PROBES == 0:
            hint_rows(rows, keys, number, min(number + DICT_PROBES, count))
        key = keys[number]
        found = PyDict_GetItemWithError(layer.rows_of(key), key)
        if found == NULL:
            raise KeyError(key)
        out.append(row_pair(key, <object>found))
    return out


def layers_newer(BucketState bucket not None, list keys not None, dict clock not None, size_max):
    """Return as Entries the distinct rows of `keys` that `rows_newer` keeps, from a bucket's memtables, which have all.

    It omits garbage-collected rows, and stops once the keys and rows exceed `size_max` bytes.
    """
    cdef LayerState active = bucket.active, frozen = bucket.frozen
    cdef Py_ssize_t number, last, count = PyList_GET_SIZE(keys)
    cdef uint64_t most = min(size_max, COUNT_MAX)
    cdef PyObject* found
    cdef bytes key, image
    cdef Entries out = Entries()
    cdef bint was_frozen = False
    cdef Known known
    cdef size_t at, slots = 2
    while slots < 2 * <size_t>count:
        slots *= 2
    cdef uint32_t* seen = <uint32_t*>PyMem_Calloc(slots, sizeof(uint32_t))  # a hash table of 1 + indexes in `out`
    if seen == NULL:
        raise MemoryError
    open_known(&known, clock)
    try:
        for number in range(count):
            if number % DICT_PROBES == 0:
                last = min(number + DICT_PROBES, count)
                hint_rows(active.loose, keys, number, last)
                if was_frozen:
                    hint_rows(frozen.loose, keys, number, last)
                    was_frozen = False
            key = keys[number]
            found = PyDict_GetItemWithError(active.rows_of(key), key)
            if found == NULL and frozen is not None:
                found, was_frozen = PyDict_GetItemWithError(frozen.rows_of(key), key), True
            if found == NULL:
                raise KeyError(key)
            image = <object>found
            if image is None or not is_newer(&known, text_of(image), PyBytes_GET_SIZE(image)):
                continue
            at = <size_t>hash(key) & (slots - 1)
            while seen[at] and text_order(key_in(out, seen[at] - 1), block_text(key)):
                at = (at + 1) & (slots - 1)
            if not seen[at]:
                out.put(key, image)
                seen[at] = <uint32_t>out.size
                if out.used > most:
                    break
        return out
    finally:
        PyMem_Free(seen)


def layer_scan(dict rows not None, dict clock not None, Py_ssize_t most):
    """Yield the rows of a dict that `rows_newer` keeps, in lists of up to `most`. The dict must not change meanwhile.

    It omits garbage-collected rows. A list ends after PASSED_MAX times `most` examined rows, so it may be empty.
    """
    cdef _LayerScan scan = _LayerScan.__new__(_LayerScan)
    scan.rows, scan.clock, scan.most = rows, clock, most
    return scan


@cython.final
@cython.internal
cdef class _LayerScan:
    cdef dict rows, clock
    cdef Py_ssize_t most, position

    def __iter__(self):
        return self

    def __next__(self):
        cdef PyObject* key
        cdef PyObject* value
        cdef Py_ssize_t ahead = self.position, at, examined = 0
        cdef bytes image
        cdef list found = untracked([])
        cdef bint takes_all = PyDict_GET_SIZE(self.clock) == 0
        cdef Known known
        open_known(&known, self.clock)
        for at in range(-DICT_PROBES, self.most * PASSED_MAX):
            if PyDict_Next(self.rows, &ahead, &key, &value):  # so that the cache misses overlap
                hint_object(value)
                if PyList_GET_SIZE(found):
                    hint(key)
            if at < 0:
                continue
            if PyList_GET_SIZE(found) == self.most or not PyDict_Next(self.rows, &self.position, &key, &value):
                break
            examined += 1
            image = <object>value
            if image is not None and (takes_all or is_newer(&known, text_of(image), PyBytes_GET_SIZE(image))):
                found.append(row_pair(<object>key, image))
        if examined == 0:
            raise StopIteration
        return found


def layer_put(
    LayerState layer not None, list keys not None, list images not None, list before not None, ObjectCache objects=None
):
    """Install rows in a memtable, and update `objects`, the bucket's object cache, after each one.

    `images` are the new rows (None: garbage-collected). `before` are their previous versions, which may be None for
    rows that the memtable already has. Returns the bytes of the previous versions that the memtable now keeps.
    """
    cdef dict rows = layer.loose, origin = layer.origin, pending = layer.pending
    cdef list fresh = layer._fresh
    cdef PyObject* found
    cdef Py_ssize_t number, held, replaced = 0, count = PyList_GET_SIZE(keys)
    cdef bytes key = None, image, old
    cdef str name = None
    cdef bint same_name, noted = False, tracked = False, is_origin_growing = False
    cdef bint uncached[DICT_PROBES]
    cdef bint cached = objects is not None and not objects.is_empty()
    if PyList_GET_SIZE(images) != count or PyList_GET_SIZE(before) != count:
        raise ValueError("lists differ in length")
    for number in range(count):
        if number % DICT_PROBES == 0:
            hint_rows(rows, keys, number, min(number + DICT_PROBES, count))
            if is_origin_growing:
                hint_rows(origin, keys, number, min(number + DICT_PROBES, count))
                is_origin_growing = False
            if before[number] is None:
                hint_filters(objects, keys, number, min(number + DICT_PROBES, count))
            if cached:
                objects.find_uncached(keys, number, min(number + DICT_PROBES, count), uncached)
        same_name = key is not None and has_name_of(keys[number], key)  # a record's rows are adjacent
        key = keys[number]
        image = images[number]
        old = before[number]
        layer.rows_of(key)
        if not same_name:
            name, noted = UNCACHED_NAME if not cached or uncached[number % DICT_PROBES] else name_of(key), False
            if name and number + 1 < count and has_name_of(keys[number + 1], key) and objects.forget_absent(name):
                name = UNCACHED_NAME
            tracked = cached and (name is not UNCACHED_NAME or PyDict_GET_SIZE(objects.set_sizes) > 0)
        if pending is not None or tracked:
            found = PyDict_GetItemWithError(rows, key)
            if found != NULL:
                old = <object>found
            if pending is not None:
                PyDict_SetDefault(pending, key, old)
        if old is None and objects is not None:
            objects.note_element(key)
            if not noted:
                objects.note_name(key)
                noted = text_of(key)[0] != 0  # system rows share the empty name, but `name_hash` tells deadlines apart
        held = PyDict_Size(rows)
        rows[key] = image
        if PyDict_Size(rows) != held:
            try:
                if old is not None:
                    origin[key] = old
                    is_origin_growing = True
                    replaced += PyBytes_GET_SIZE(old)
                fresh.append(key)
            except BaseException:  # out of memory: the retry must see the row as new again
                del rows[key]
                raise
        if tracked:
            objects.installed(name, key, old, image)
    return replaced


def layer_put_records(LayerState layer not None, dict records not None, ObjectCache objects=None):
    """Install packed records in a memtable, and update `objects`.

    Their keys must have no row, and none in this memtable that has been collected. A repeated call changes nothing.
    """
    cdef Fields walk
    cdef Py_ssize_t held, number = 0, last
    cdef list prefixes = list(records)
    cdef bint uncached[DICT_PROBES]
    cdef bint cached = objects is not None and objects.size
    for prefix, record in records.items():
        fields_of(prefix, record, &walk)
        if number % DICT_PROBES == 0:
            last = min(number + DICT_PROBES, len(prefixes))
            hint_rows(layer.records, prefixes, number, last)
            hint_filters(objects, prefixes, number, last)
            if cached:
                objects.find_uncached(prefixes, number, last, uncached)
        if objects is not None:
            objects.note_record(prefix, not cached or uncached[number % DICT_PROBES])
        number += 1
        held = len(layer.records)
        PyDict_SetDefault(layer.records, prefix, record)
        if len(layer.records) > held:
            layer.packed_rows += <Py_ssize_t>walk.left


cdef int hint_filters(ObjectCache objects, list keys, Py_ssize_t first, Py_ssize_t last) except -1:
    """Prefetch the filters' words for row keys that are probably new."""
    cdef Py_ssize_t number
    for number in range(first, last if objects is not None else first):
        if type(keys[number]) is bytes:
            objects.hint_row(keys[number])
    return 0


cdef int hint_rows(dict rows, list keys, Py_ssize_t first, Py_ssize_t last) except -1:
    """Prefetch the dict entries of keys that are about to be looked up."""
    cdef Py_hash_t hashes[DICT_PROBES]
    cdef unsigned char which[DICT_PROBES]
    cdef const dict_entry* entries[DICT_PROBES]
    cdef Py_ssize_t number
    for number in range(first, last):
        hint_object(PyList_GET_ITEM(keys, number))
    for number in range(first, last):
        hashes[number - first] = hash(<object>PyList_GET_ITEM(keys, number))
        which[number - first] = <unsigned char>(number - first)
    dict_probe(<PyObject*>rows, hashes, which, last - first, entries)
    return 0


def layer_log(LayerState layer not None, list keys not None, list images not None, list before not None):
    """Add the rows' maximal events to the memtable's log, except those that the previous versions had."""
    cdef Py_ssize_t number, count = PyList_GET_SIZE(keys)
    cdef bytes image
    cdef LogEnd end
    if PyList_GET_SIZE(images) != count or PyList_GET_SIZE(before) != count:
        raise ValueError("lists differ in length")
    end.log = NULL
    end.actor = 0
    for number in range(count):
        image = images[number]
        if image is not None:
            note_dots(layer, &end, keys[number], image, before[number])


def layer_last(list images not None, dict last not None):
    """Raise the version vector `last` until it covers every event in the rows."""
    cdef Image row
    cdef Walk walk
    cdef Py_ssize_t number, count = PyList_GET_SIZE(images)
    cdef uint64_t actor = 0, seq = 0  # the highest event of the actor seen last, which is not in `last` yet
    cdef bytes image
    for number in range(count):
        if number + AHEAD < count:
            hint_object(PyList_GET_ITEM(images, number + AHEAD))
        image = images[number]
        if image is None:
            continue
        parse_context(image, &row)
        walk = walk_context(&row)
        while step(&walk):
            if walk.actor != actor:
                raise_entry(last, actor, seq)
                actor, seq = walk.actor, 0
            seq = max(seq, walk.seq)
    raise_entry(last, actor, seq)


cdef int raise_entry(dict clock, uint64_t actor, uint64_t seq) except -1:
    cdef uint64_t known = 0
    seq_at(clock, actor, &known)
    if seq > known:
        clock[actor] = seq
    return 0


cdef struct LogEnd:
    # The actor's log that received the last entry.
    PyObject* log  # a dict that the layer holds, or NULL
    uint64_t actor


cdef int note_dots(LayerState layer, LogEnd* end, bytes key, bytes image, bytes old) except -1:
    """Log the row's maximal events, except those that the old version had."""
    cdef Image row, known
    cdef Walk walk
    parse(image, &row)
    empty_image(&known, row.kind)
    if old is not None:
        parse(old, &known)
    if row.kind == LATEST:
        if log_seq(&known, row.latest.actor) != row.latest.seq:
            log_dot(layer, end, row.latest.actor, row.latest.seq, key)
        return 0
    walk = walk_context(&row)
    while step(&walk):
        if log_seq(&known, walk.actor) != walk.seq:
            log_dot(layer, end, walk.actor, walk.seq, key)
    return 0


cdef int log_dot(LayerState layer, LogEnd* end, uint64_t actor, uint64_t seq, bytes key) except -1:
    cdef object who, log
    if end.log == NULL or end.actor != actor:
        who = actor
        layer._ragged.add(who)
        log = (layer.complete_log() if actor == layer.recent_actor else layer.logged).setdefault(who, {})
        end.log = <PyObject*>log
        end.actor = actor
    (<dict><object>end.log)[seq] = key
    return 0
