# The fast path for reads.
#
# The decorators answer from the memtables, the row cache and the object cache without a Python frame. They call the
# decorated function for everything else: remote handles, closed nodes, keys with a passed deadline, buckets with corrupt rows,
# large objects, and fields that hold sets, mvregisters, extension types or several types.

cdef enum:
    FIELD_NAMES = 512  # slots; a power of two
    LISTED_MAX = 128  # keys of one `items_read`, which holds the lock
    LISTED_BYTES_MAX = 262144
    KEPT_VALUE_MAX = 1024  # largest register row, in bytes, whose decoded value is cached

cdef tuple IMMUTABLE = (str, int, float, bool, bytes, type(None))
cdef object DECLINED = object()  # the fast path has no answer
cdef object INVISIBLE = object()  # a key or field without a live row
cdef list field_names = [""] * FIELD_NAMES  # recently decoded ASCII names, so that records share them and their hashes


def fast_value(getter):
    """Decorate the getter of `value` of an lwwregister, a flag, a counter or a map."""
    def value(HandleState self not None):
        cdef Writer writer = self._hot
        cdef uint64_t epoch
        if writer is None:
            return getter(self)
        if self.read_epoch == writer.epoch and not writer.refuses_writes and writer.forks == FORKS:
            return self.read
        epoch = 0 if writer.held else writer.epoch
        found = DECLINED
        if self.code is not None and text_of(self.code)[0] == c"l":
            found = read_register(writer, self.bucket, self.key_name)
        if found is DECLINED:
            found = read_value(writer, self.bucket, self.place())
        if found is DECLINED:
            return getter(self)
        if epoch == writer.epoch and (type(found) is int or type(found) is bool):  # immutable, and small
            self.read, self.read_epoch = found, epoch
        return found

    return _update_wrapper(value, getter)


def fast_key(method):
    """Decorate `get(key, default=None)` of a bucket or a node."""
    def get(self, key, default=None):
        cdef Handles handles = handles_of(self)
        cdef bytes packed = None
        if handles is not None and handles.writer is not None and type(key) is str:
            packed = read_key(handles.writer, handles.bucket, <str>key)
        found = DECLINED if packed is None else field_value(handles.writer, walk_rows(packed), 0)
        if found is DECLINED:
            return method(self, key, default)
        return default if found is INVISIBLE else found

    return _update_wrapper(get, method)


def fast_field(method):
    """Decorate `Map.get(field, default=None)`."""
    def get(HandleState self not None, field, default=None):
        found = read_field(self, field)
        if found is DECLINED:
            return method(self, field, default)
        return default if found is INVISIBLE else found

    return _update_wrapper(get, method)


def fast_item(method):
    """Decorate `Map.__getitem__(field)`."""
    def __getitem__(HandleState self not None, field):
        found = read_field(self, field)
        return method(self, field) if found is DECLINED or found is INVISIBLE else found

    return _update_wrapper(__getitem__, method)


def maps_read(Writer writer not None, str bucket not None, list keys not None):
    """Return the value of the map under each key, or None for one that needs the slow path."""
    cdef list found = []
    cdef bytes packed
    cdef Py_ssize_t at
    for at, key in enumerate(keys):
        if at % DICT_PROBES == 0 and (rows := writer.named.get(bucket)) is not None:
            (<BucketState?>rows).objects.hint_names(keys, at)  # changes nothing, so it needs no lock
        packed = read_key(writer, bucket, <str?>key)
        value = DECLINED if packed is None else map_value(writer, rows_under(packed, <const unsigned char*>b"m", 1), 1)
        found.append(None if value is DECLINED else value)
    return found


def cached_rows(Writer writer not None, str name not None, bytes prefix not None, bytes after not None, Py_ssize_t limit):
    """Scan a prefix within a key of the bucket `name` like `Bucket.scan`, through the object cache; or return None.

    It declines a large key, one in which a deadline may hide something, and one that has a summary.
    """
    cdef BucketState bucket
    cdef bytes packed = None
    cdef str key = name_of(prefix)
    if writer.forks != FORKS or key is None:
        return None
    enter_to_read(writer)
    try:
        bucket = readable(writer, name, key)
        if bucket is not None:
            summarized = (<object>bucket).summaries.by_name
            if not summarized or prefix[: name_size(prefix) - 1] not in summarized:
                packed = bucket.objects.get(bucket, key, True)
    finally:
        writer.lock.leave()
    return None if packed is None else unpacked(packed, prefix, after, limit)


def items_read(
    Writer writer not None, BucketState bucket not None, bytes low not None, bytes high not None, list recent not None,
    type item not None, dict type_names not None,
):
    """Return the first objects with row keys from `low` to before `high`, and the row key at which the rest begins.

    Each is an `item` of its key, the name of its type byte, and its value. It stops at a key that needs the slow path,
    and so may return `low`. `recent` has the range's row keys in the memtables, in order. Needs the store's lock, and
    adds nothing to the object cache.
    """
    cdef ObjectCache objects = bucket.objects
    cdef list found = []
    cdef Py_ssize_t count, at = 0, room = LISTED_BYTES_MAX
    cdef bytes start = low.partition(b"\0")[0], head, packed, code, prefix
    cdef bint large = False, in_memory = False
    if not issubclass(item, tuple):
        raise TypeError("item must be a subclass of tuple")
    if objects.loading or bucket.damaged or writer.forks != FORKS:
        return found, low
    objects.loading = True
    try:
        for count in range(LISTED_MAX):
            while at < PyList_GET_SIZE(recent) and compare_keys(<bytes?>recent[at], start) < 0:
                at += 1
            head = objects.first_head(bucket, start, count > 0)
            if at < PyList_GET_SIZE(recent) and (head is None or compare_keys(<bytes>recent[at], head) < 0):
                head = name_head(text_of(<bytes>recent[at]))
            if head is None or compare_keys(head, high) >= 0:
                return found, high
            name = name_of(head)
            if name is None or compare_keys(head, start) < 0 or (bucket.expiring and name in bucket.expiring):
                break
            packed = objects.load(bucket, head, &large, &in_memory, True)
            value = DECLINED if packed is None else field_value(writer, walk_rows(packed), 0)
            if value is DECLINED:
                break
            if value is not INVISIBLE:
                code = first_live_code(walk_rows(packed))
                prefix = joined(head, text_of(code), PyBytes_GET_SIZE(code))
                if compare_keys(prefix, high) >= 0:
                    return found, high
                if compare_keys(prefix, low) >= 0:
                    found.append(tuple.__new__(item, (name, type_names[code], value)))
            start = after_head(head)
            room -= PyBytes_GET_SIZE(packed)
            if room <= 0:
                break
    except objects.table_error:  # the slow path hits the error again and reports it
        pass
    finally:
        objects.loading = False
    return found, max(low, start)


cdef inline bytes after_head(bytes head):
    """Return the first row key after all rows of a key, given its name with its NUL."""
    cdef Py_ssize_t size = PyBytes_GET_SIZE(head)
    cdef bytes after = PyBytes_FromStringAndSize(NULL, size)
    memcpy(PyBytes_AS_STRING(after), text_of(head), size)
    PyBytes_AS_STRING(after)[size - 1] = 1
    return after


cdef bytes first_live_code(Rows rows):
    """Return the type byte of the first live row of a key."""
    while next_row(&rows):
        if is_live_at(rows.image, rows.image_size):
            return PyBytes_FromStringAndSize(<const char*>rows.tail, 1)
    return b""


cdef object read_field(HandleState handle, field):
    """Return the value of a map's field, whatever its type; or INVISIBLE or DECLINED."""
    cdef bytes level = None if handle._hot is None else field_prefix(handle.place().prefix, field, NAME_MAX)
    cdef bytes packed = None if level is None else read_key(handle._hot, handle.bucket, handle.place().name)
    if packed is None:
        return DECLINED
    return field_value(handle._hot, rows_of(packed, level), PyBytes_GET_SIZE(level) - name_size(level))


cdef inline int enter_to_read(Writer writer) except -1:
    """Take the store's lock without changing the epoch, so that the values that handles have cached stay valid."""
    writer.lock.enter()
    writer.epoch -= 1
    return 0


cdef BucketState readable(Writer writer, str name, str key):
    """Return the bucket `name` if the fast path may read `key` in it, else None. Needs the store's lock."""
    cdef PyObject* found
    cdef BucketState bucket
    if writer.refuses_writes or writer.tail is None or writer.tail.segment is None:
        return None
    if writer.admits is not None and not writer.admits(name, False):
        return None
    found = PyDict_GetItemWithError(writer.named, name)
    if found == NULL:
        return None
    bucket = <BucketState?><object>found
    if not bucket.expiring or (scopes := bucket.expiring.get(key)) is None:
        return bucket
    writer.epoch += 1  # time alone can change this key's value, so no handle may keep it
    if type(scopes) is not _SoleDeadline or (<_SoleDeadline>scopes).scope in (<object>bucket).deadlines.listed:
        return None
    return bucket if (<_SoleDeadline>scopes).deadline.at > writer.core.hybrid.now_us() else None


cdef object read_value(Writer writer, str name, PlaceState place):
    """Return the value of a register, a flag, a counter or a map; or DECLINED."""
    cdef unsigned char code = text_of(place.code)[0]
    cdef bytes data
    cdef Rows rows
    if code == c"l" or code == c"f":
        found = read_row(writer, name, place)
        if found is DECLINED:
            return DECLINED
        data = <bytes>found
        if code == c"f":
            return <bint>is_live(data)
        return None if data is None else register_value(writer, text_of(data), PyBytes_GET_SIZE(data))
    data = read_key(writer, name, place.name)
    if data is None:
        return DECLINED
    rows = rows_of(data, place.prefix)
    if code == c"m":
        return map_value(writer, rows, PyBytes_GET_SIZE(place.prefix) - name_size(place.prefix))
    return counter_value(rows) if code == c"p" or code == c"g" else DECLINED


cdef object read_register(Writer writer, str name, str key):
    """Return the value of a top-level lwwregister, or DECLINED. The object cache keeps it from the second read on."""
    cdef BucketState bucket
    cdef _Cached entry
    cdef bytes packed
    cdef Rows rows
    if writer.forks != FORKS:
        return DECLINED
    enter_to_read(writer)
    try:
        bucket = readable(writer, name, key)
        if bucket is None:
            return DECLINED
        entry = bucket.objects.lookup(bucket, key)
        if entry is not None and entry.value_bytes:
            return entry.value
        packed = bucket.objects.get(bucket, key, True)
        if packed is None:
            return DECLINED
        rows = rows_under(packed, <const unsigned char*>b"l", 1)
        value = register_value(writer, rows.image, rows.image_size) if next_row(&rows) else None
        if entry is not None and rows.image_size <= KEPT_VALUE_MAX and type(value) in IMMUTABLE:
            bucket.objects.keep_value(entry, value, rows.image_size)
        return value
    finally:
        writer.lock.leave()


cdef object read_row(Writer writer, str name, PlaceState place):
    """Return the encoded row of a single-row object, None if it is absent, or DECLINED."""
    cdef BucketState bucket
    if writer.forks != FORKS:
        return DECLINED
    enter_to_read(writer)
    try:
        bucket = readable(writer, name, place.name)
        return DECLINED if bucket is None else writer.find(bucket, place.prefix, True)
    finally:
        writer.lock.leave()


cdef bytes read_key(Writer writer, str name, str key):
    """Return the packed rows of a key, or None. The caller decodes them without the lock."""
    cdef BucketState bucket
    if writer.forks != FORKS:
        return None
    enter_to_read(writer)
    try:
        bucket = readable(writer, name, key)
        return None if bucket is None else bucket.objects.get(bucket, key, True)
    finally:
        writer.lock.leave()


cdef object counter_value(Rows rows):
    cdef Image row
    cdef int128 total = 0
    while next_row(&rows):
        parse_at(rows.image, rows.image_size, &row)
        if row.kind != CELL:
            return DECLINED
        total += <int128>row.cell.p - <int128>row.cell.n - <int128>row.cell.base_p + <int128>row.cell.base_n
    return <long long>total if <long long>total == total else DECLINED


cdef object register_value(Writer writer, const unsigned char* image, Py_ssize_t size):
    cdef Image row
    parse_register(image, size, &row)
    if row.kind != LATEST:
        return DECLINED
    return None if row.latest.deleted else unpacked_value(writer.load, row.latest.payload, row.latest.length)


cdef object map_value(Writer writer, Rows rows, Py_ssize_t skip):
    """Like registry.map_value, for rows whose tails have a field name after `skip` bytes. May return DECLINED."""
    cdef dict found = {}
    cdef Rows field
    cdef Py_ssize_t size = 0
    if is_flat(rows, skip):
        return flat_value(writer, rows, skip)
    while rows.at < rows.end:
        field = take_field(&rows, skip, &size)
        value = field_value(writer, field, skip + size + 1)
        if value is DECLINED:
            return DECLINED
        if value is not INVISIBLE:
            found[field_name(field.at + ROW_HEAD + skip, size)] = value
    return found


cdef inline bint is_flat(Rows rows, Py_ssize_t skip) noexcept:
    """Return whether the rows are those of a map whose fields are all registers."""
    while next_row(&rows):
        if rows.tail_size < skip + 2 or rows.tail[skip - 1] != c"m" or rows.tail[rows.tail_size - 1] != c"l":
            return False
        if memchr(rows.tail + skip, 0, rows.tail_size - skip) != rows.tail + rows.tail_size - 2:
            return False
        if rows.image_size == 0 or rows.image[0] != LATEST:
            return False
    return True


cdef dict flat_value(Writer writer, Rows rows, Py_ssize_t skip):
    """`map_value` of such a map. It parses each row once."""
    cdef dict found = {}
    cdef Image row
    while next_row(&rows):
        parse_register(rows.image, rows.image_size, &row)
        if not dead(&row):
            name = field_name(rows.tail + skip, rows.tail_size - skip - 2)
            found[name] = unpacked_value(writer.load, row.latest.payload, row.latest.length)
    return found


cdef Rows take_field(Rows* rows, Py_ssize_t skip, Py_ssize_t* size) except *:
    """Split the rows of the next field off a walk; `size` receives the length of its name."""
    cdef Rows field = rows[0], ahead
    cdef const unsigned char* name
    cdef const unsigned char* end = NULL
    next_row(rows)
    name = rows.tail + skip
    if rows.tail_size > skip:
        end = <const unsigned char*>memchr(name, 0, rows.tail_size - skip - 1)
    if end == NULL:
        raise ValueError("row key has no type")
    size[0] = end - name
    ahead = rows[0]
    while next_row(&ahead) and starts_with(ahead.tail + skip, ahead.tail_size - skip - 1, name, size[0] + 1):
        rows[0] = ahead
    field.end = rows.at
    return field


cdef object field_value(Writer writer, Rows rows, Py_ssize_t at):
    """Return the value of a key or field whose rows have their type byte at `at`; or INVISIBLE or DECLINED."""
    cdef Rows live = rows
    cdef Image row, first
    cdef unsigned char code = 0
    cdef bint gap = False  # a tombstone lies between two live rows
    if is_flat(rows, at + 1):
        return flat_value(writer, rows, at + 1) or INVISIBLE
    while next_row(&rows):
        parse_register(rows.image, rows.image_size, &row)
        if dead(&row):
            continue
        if code == 0:
            code, first = rows.tail[at], row
            live.at = rows.tail - ROW_HEAD
        elif rows.tail[at] != code:
            return DECLINED
        elif live.end != rows.tail - ROW_HEAD:
            gap = True
        live.end = rows.at
    if code == 0:
        return INVISIBLE
    if code == c"l" and first.kind == LATEST:
        return unpacked_value(writer.load, first.latest.payload, first.latest.length)
    if code == c"m":
        return map_value(writer, live, at + 1)
    if (code == c"p" or code == c"g") and not gap:
        return counter_value(live)
    return True if code == c"f" else DECLINED


cdef str field_name(const unsigned char* name, Py_ssize_t size):
    cdef size_t slot = size
    cdef Py_ssize_t at
    cdef str text
    for at in range(size):
        slot = slot * 31 + name[at]
    slot &= FIELD_NAMES - 1
    text = <str>PyList_GET_ITEM(field_names, slot)
    if PyUnicode_GET_LENGTH(text) == size and memcmp(PyUnicode_DATA(text), name, size) == 0:
        return text
    text = PyUnicode_DecodeUTF8(<const char*>name, size, NULL)
    if PyUnicode_GET_LENGTH(text) == size:
        field_names[slot] = text
    return text
