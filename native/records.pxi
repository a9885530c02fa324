# The fast path for writing records.
#
# It turns a plain dict into operations, and passes them to `write_operations` unless a batch is open. It leaves other
# mappings, empty dicts, dicts that replace a nested map, and invalid input to the slow path.
#
# On an embedded node, a *flat* record (one without nested maps) becomes a single *record operation* instead of an
# assignment for each field. Only drafts can run it; any other code must pass the operations through `expanded` first.
#
# The argument of a record operation has the layout of a packed key (see objects.pxi). Each tail is the rest of a field's
# row key, and the payload stands in place of the encoded row.


@cython.final
cdef class _RecordVerb:
    cdef readonly int fast_path

    def __init__(self):
        self.fast_path = BY_FIELDS


cdef object RECORD_VERB = _RecordVerb()


@cython.final
cdef class FastRecords:
    """Decorators for the methods of a map's handle, and the conversion that they share."""
    cdef object assign
    cdef object encode

    def __init__(self, assign, encode):
        """`assign` is the operation for a field. `encode(backend, value)` returns a payload, or None to decline."""
        self.assign = assign
        self.encode = encode

    cpdef list operations(self, backend, PlaceState place, record):
        """Convert a record like handles.records.record_operations. Returns None if the slow path is needed."""
        cdef list found = []
        cdef Limits limits
        if type(record) is not dict or place is None:
            return None
        read_limits(backend, &limits)
        return found if self.add_record(found, backend, &limits, place, <dict>record) else None

    def assignment(self, backend, PlaceState place not None, field, value):
        """Return the operation that stores a value in a field as one register, or None if the slow path is needed."""
        cdef list found = []
        cdef Limits limits
        read_limits(backend, &limits)
        return found[0] if self.add_field(found, backend, &limits, place, field, value) else None

    def record_operation(self, backend, key, record, bint nested):
        """Return the record operation for the map under `key`, or None if the slow path is needed.

        `nested` is as in `update_many`.
        """
        cdef Handles handles = handles_of(backend)
        cdef PlaceState place = None if handles is None or handles.writer is None else handles.recent.of(key, b"m")
        cdef Py_ssize_t weight
        cdef Limits limits
        if place is None:
            return None
        read_limits(backend, &limits, nested)
        fields = packed_fields(backend, &limits, place, record, &weight, self.encode)
        return None if fields is None else (RECORD_VERB, place, fields)

    def record_operations(self, backend, records, bint nested):
        """Return the `record_operation` of each item of a dict, or None unless all have one."""
        cdef Handles handles = handles_of(backend)
        cdef list found = []
        cdef PlaceState place
        cdef Py_ssize_t weight
        cdef Limits limits
        if handles is None or handles.writer is None or type(records) is not dict:
            return None
        read_limits(backend, &limits, nested)
        for key, record in (<dict>records).items():
            place = handles.recent.make(key, b"m")
            fields = None if place is None else packed_fields(backend, &limits, place, record, &weight, self.encode)
            if fields is None:
                return None
            found.append(operation_of(RECORD_VERB, place, fields))
        return found

    def expanded(self, list operations not None):
        """Return the operations, with the assignments of each record operation in its place."""
        cdef list found = []
        cdef Rows each
        for operation in operations:
            verb, place, argument = operation
            if verb is not RECORD_VERB:
                found.append(operation)
                continue
            each = walk_rows(argument)
            while next_row(&each):
                field = PyUnicode_DecodeUTF8(<const char*>each.tail, each.tail_size - 2, NULL)
                register = place_inside(place, field, b"l", len(place.fields) + 1, each.tail_size)
                found.append((self.assign, register, PyBytes_FromStringAndSize(<const char*>each.image, each.image_size)))
        return found

    def update(self, method):
        """Decorate `Map.update(record, *, ttl=None)`."""
        def update(HandleState handle not None, record, *, ttl=None):
            if ttl is None and write_flat(handle, record):
                return
            cdef list operations = None if ttl is not None else self.operations(handle._backend, handle.place(), record)
            if operations is None:
                method(handle, record, ttl=ttl)
            else:
                write_through(handle, operations)

        return _update_wrapper(update, method)

    def set_item(self, method):
        """Decorate `Map.__setitem__(field, value)`."""
        def __setitem__(HandleState handle not None, field, value):
            cdef list operations = []
            cdef Limits limits
            read_limits(handle._backend, &limits)
            if self.add_field(operations, handle._backend, &limits, handle.place(), field, value):
                write_through(handle, operations)
            else:
                method(handle, field, value)

        return _update_wrapper(__setitem__, method)

    cdef int add_record(self, list found, backend, const Limits* limits, PlaceState place, dict record) except -1:
        """Append a record's operations to `found`. Returns False if the slow path is needed."""
        cdef PlaceState inner
        for field, value in record.items():
            if type(value) is dict:
                inner = place_inside(place, field, b"m", limits.depth, limits.key_bytes)
                if inner is None or not value or not self.add_record(found, backend, limits, inner, <dict>value):
                    return False
            elif not self.add_field(found, backend, limits, place, field, value):
                return False
        return True

    cdef int add_field(self, list found, backend, const Limits* limits, PlaceState place, field, value) except -1:
        cdef PlaceState register = place_inside(place, field, b"l", limits.depth, limits.key_bytes)
        cdef bytes payload = packed_value(value, limits.value_bytes)
        if payload is None:
            payload = self.encode(backend, value)
        if register is None or payload is None:
            return False
        found.append(operation_of(self.assign, register, payload))
        return True


cdef struct Limits:
    Py_ssize_t depth
    Py_ssize_t key_bytes
    Py_ssize_t value_bytes
    bint nested  # whether a dict in a record is a nested map, rather than the value of a register


cdef inline int read_limits(backend, Limits* limits, bint nested=True) except -1:
    limits.nested = nested
    limits.depth = backend.depth_max
    limits.key_bytes = backend.key_bytes_max
    limits.value_bytes = backend.value_bytes_max
    return 0


cdef bytes packed_fields(backend, const Limits* limits, PlaceState place, record, Py_ssize_t* weight, encode=None):
    """Return the argument of a record operation, or None. `weight` receives what its assignments count in a batch.

    `encode`, if given, is that of FastRecords, for values of the rarer types. Only `update_many` gives it, and only
    that takes an encoded record.
    """
    cdef Buffer out
    cdef const char* name
    cdef Py_ssize_t size = 0, head, start
    cdef bytes payload
    if len(place.fields) >= limits.depth:
        return None
    if type(record) is bytes and encode is not None:
        return encoded_fields(limits, record, weight)
    if type(record) is not dict or not <dict>record:
        return None
    weight[0] = 0
    open_buffer(&out)
    try:
        for field, value in (<dict>record).items():
            if type(field) is not str or (limits.nested and type(value) is dict):
                return None
            name = utf8_of(field, &size)
            if size > limits.key_bytes or <Py_ssize_t>strlen(name) != size:
                return None
            reserve(&out, ROW_HEAD + size + 2)
            head = out.size
            out.size += ROW_HEAD
            put_short(&out, <const unsigned char*>name, size + 1)  # with the NUL that ends the text
            put_byte(&out, c"l")
            start = out.size
            if not put_canonical(&out, value, limits.depth, start + limits.value_bytes):
                payload = None if encode is None else encode(backend, value)
                out.size = start
                if payload is None or not put_within(&out, text_of(payload), len(payload), start + limits.value_bytes):
                    return None
            set32(out.data + head, <uint32_t>(size + 2))
            set32(out.data + head + 4, <uint32_t>(out.size - start))
            weight[0] += OPERATION_BYTES + out.size - start
        return taken(&out)
    except UnicodeEncodeError:
        return None
    finally:
        close_buffer(&out)


cdef int write_flat(HandleState handle, record) except -1:
    """Write a flat record on an embedded node, or add it to the open batch. False: nothing was done."""
    cdef Writer writer = handle._hot
    cdef Py_ssize_t weight = 0
    cdef Limits limits
    cdef bytes fields
    if writer is None:
        return False
    read_limits(handle._backend, &limits)
    fields = packed_fields(handle._backend, &limits, handle.place(), record, &weight)
    if fields is None:
        return False
    if writer.unbatched():
        write_through(handle, [(RECORD_VERB, handle.place(), fields)])
        return True
    return note_operation(writer, handle.bucket, RECORD_VERB, handle.place(), fields, weight)


cdef int write_through(HandleState handle, list operations) except -1:
    """Like HandleState.put, for several operations."""
    cdef Writer writer = handle._hot
    if writer is None or writer.refuses_writes or writer.each or not writer.unbatched():
        handle._backend.write_all(operations)
    elif not write_operations(writer, handle.bucket, operations):
        handle._backend.write_all(operations)
    elif writer.after_write is not None:
        writer.after_write()
    return 0


# -- saving objects. The walks of handles/conversion.py and handles/merging.py visit only the fields that these name.


cdef inline bint is_scalar(value) noexcept:
    """Like `type(value) in SCALARS` of handles.conversion."""
    return type(value) is str or type(value) is int or type(value) is bool or type(value) is bytes or value is None


def fields_not_scalar(fields):
    """Return the names in a mapping whose values are not scalars."""
    return [name for name, value in fields.items() if not is_scalar(value)]


def fields_unlike(old, new):
    """Return the names in the mapping `new`, except where `old` has that very object, or an equal scalar of its type."""
    cdef list names = []
    get = old.get
    for name, value in new.items():
        other = get(name, DECLINED)
        if other is not value and not (type(other) is type(value) and is_scalar(value) and other == value):
            names.append(name)
    return names


def fields_retain(txn, PlaceState place not None, list names not None):
    """Remove every field of a map except those with these names, which are in UTF-8."""
    cdef set kept = set(names)
    cdef Py_ssize_t skip = len(place.prefix), at
    cdef list rows
    cdef bytes after = b"", rowkey, field
    while after is not None:
        rows = txn.scan(place.prefix, after, SCAN_SLICE)
        for at in range(len(rows)):
            rowkey = row_part(rows, at, 0)
            field = <bytes>(PyBytes_AS_STRING(rowkey) + min(skip, len(rowkey)))  # up to its NUL
            if field not in kept and is_live(row_part(rows, at, 1)):
                remove_below(txn, place.prefix + field + b"\0")
                kept.add(field)
        after = rowkey if len(rows) >= SCAN_SLICE else None


def has_only_registers(txn, bytes prefix not None):
    """Return whether all live rows under a prefix are those of LWW registers."""
    cdef Py_ssize_t at
    cdef list rows
    cdef bytes after = b"", image
    while after is not None:
        rows = txn.scan(prefix, after, SCAN_SLICE)
        for at in range(len(rows)):
            image = row_part(rows, at, 1)
            if text_of(image)[0] != LATEST and is_live(image):
                return False
        after = row_part(rows, len(rows) - 1, 0) if len(rows) >= SCAN_SLICE else None
    return True


def key_fingerprint(Writer writer not None, str bucket not None, str key not None):
    """Return a hash of a key's rows that holds within this process, or None for a large key or one that may be hidden."""
    cdef bytes packed = read_key(writer, bucket, key)
    return None if packed is None else hash(packed)
