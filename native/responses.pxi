# The values in responses: a node writes them from an object's rows, and a client reads them into Python values.

cdef enum:
    TAG_ENTRY_VALUE = 0x12  # of an entry of Fields
    TAG_ITEM_TYPE = 0x12
    TAG_ITEM_VALUE = 0x1A
    TAG_ITEM_OMITTED = 0x20
    TAG_RESULT_VALUE = 0x0A
    TAG_RESULT_TRUTH = 0x10
    TAG_RESULT_COUNT = 0x18
    TAG_RESULT_ELEMENTS = 0x22
    TAG_RESULT_OBJECTS = 0x32
    TAG_ELEMENTS_CURSOR = 0x12
    TAG_APPLY_RESULT = 0x22
    VALUE_KINDS = 19  # the greatest field number of Value
    NESTING_MAX = 200  # of the values in a response, which bounds the recursion


cdef Py_ssize_t run_end(list rows, Py_ssize_t first, Py_ssize_t end, Py_ssize_t size) except -1:
    """Return the end of the rows from `first` on whose row keys share their first `size` bytes."""
    cdef bytes head = row_part(rows, first, 0), rowkey
    if not 0 < size <= PyBytes_GET_SIZE(head):
        raise ValueError("row key has no type")
    first += 1
    while first < end:
        rowkey = row_part(rows, first, 0)
        if not starts_with(text_of(rowkey), PyBytes_GET_SIZE(rowkey), text_of(head), size):
            break
        first += 1
    return first


@cython.final
cdef class ValueWriter:
    """Encodes objects as Value messages. `skip` is always the length of the prefix of their row keys."""
    cdef dict type_names
    cdef object stored
    cdef object other

    def __cinit__(self, dict type_names not None, stored, other):
        """Both functions return an encoded Value.

        `stored(payload)` is for canonical bytes, and None sends those as they are. `other(code, rows, skip)` is for the
        types that are neither a map, a set, an lwwregister nor a counter within 64 bits.
        """
        self.type_names, self.stored, self.other = type_names, stored, other

    cpdef bytes value(self, bytes code, list rows, size_t skip):
        """Encode the Value of one object."""
        cdef Buffer out
        if code is None or rows is None:
            raise TypeError("an object has a type byte and rows")
        if code == b"m":
            rows = rows_live(rows)
        open_buffer(&out)
        try:
            self.put_object(&out, code, rows, 0, len(rows), skip)
            return taken(&out)
        finally:
            close_buffer(&out)

    cpdef bytes value_within(self, bytes code, list rows, size_t skip, Py_ssize_t bytes_max):
        """Like `value`, but return None if that exceeds `bytes_max`."""
        cdef bytes value = None if rows_size(rows) > bytes_max else self.value(code, rows, skip)
        return None if value is None or PyBytes_GET_SIZE(value) > bytes_max else value

    def page(self, entries, Py_ssize_t room, uint64_t most, Py_ssize_t value_bytes_max):
        """Encode the `items` of a ScanResponse until they fill `room`, or number `most`.

        An entry is an encoded key, or the prefix of an object's row keys and its rows. If `value_bytes_max` is 0, the
        values are left out. Returns the encoded items, their number, and the last entry.
        """
        cdef Buffer out
        cdef Py_ssize_t start
        cdef uint64_t count = 0
        entry = None
        open_buffer(&out)
        try:
            for entry in entries:
                start = open_field(&out, TAG_EACH)
                if type(entry) is bytes:
                    put_content(&out, TAG_KEY, entry)
                else:
                    head, rows = entry
                    self.put_item(&out, head, rows, value_bytes_max)
                close_field(&out, start)
                count += 1
                if out.size >= room or count == most:
                    break
            return taken(&out), count, entry
        finally:
            close_buffer(&out)

    cdef int put_item(self, Buffer* out, bytes head, list rows, Py_ssize_t bytes_max) except -1:
        cdef Py_ssize_t size = len(head)
        if size < 2:
            raise ValueError("row key has no type")
        cdef bytes code = head[size - 1 :]
        put_field(out, TAG_KEY, text_of(head), size - 2)
        put_content(out, TAG_ITEM_TYPE, self.type_names[code])
        if bytes_max == 0:
            return 0
        value = self.value_within(code, rows, size, bytes_max)
        return put_if_true(out, TAG_ITEM_OMITTED, True) if value is None else put_content(out, TAG_ITEM_VALUE, value)

    def result(self, PlaceState place not None, list rows not None):
        """Encode the value of a place as one of the `results` of a ReadResponse."""
        cdef Buffer out
        cdef Py_ssize_t result, what, skip = len(place.prefix)
        if not place.code or place.code == b"m":
            rows = rows_live(rows)
        open_buffer(&out)
        try:
            result = open_field(&out, TAG_EACH)
            what = open_field(&out, TAG_RESULT_VALUE if place.code else TAG_RESULT_OBJECTS)
            if place.code:
                self.put_object(&out, place.code, rows, 0, len(rows), skip)
            else:
                self.put_items(&out, place.name, rows, skip)
            close_field(&out, what)
            close_field(&out, result)
            return taken(&out)
        finally:
            close_buffer(&out)

    def values(self, list payloads not None):
        """Encode the Values that have these canonical bytes."""
        cdef Buffer out
        open_buffer(&out)
        try:
            for payload in payloads:
                self.put_each(&out, payload)
            return taken(&out)
        finally:
            close_buffer(&out)

    def texts(self, list names not None):
        """Encode the Values that have these texts."""
        cdef Buffer out
        cdef Py_ssize_t start
        open_buffer(&out)
        try:
            for name in names:
                start = open_field(&out, TAG_EACH)
                put_content(&out, TAG_TEXT, name)
                close_field(&out, start)
            return taken(&out)
        finally:
            close_buffer(&out)

    cdef int put_items(self, Buffer* out, str key, list rows, Py_ssize_t skip) except -1:
        """Write the objects of a key or a field, whose row keys have their type bytes after the prefix."""
        cdef Py_ssize_t start, value
        for code, (first, end) in self.by_type(rows, 0, len(rows), skip).items():
            start = open_field(out, TAG_EACH)
            put_content(out, TAG_KEY, key)
            put_content(out, TAG_ITEM_TYPE, self.type_names[code])
            value = open_field(out, TAG_ITEM_VALUE)
            self.put_object(out, code, rows, first, end, skip + 1)
            close_field(out, value)
            close_field(out, start)
        return 0

    cdef int put_each(self, Buffer* out, payload) except -1:
        cdef Py_ssize_t start = open_field(out, TAG_EACH)
        self.put_stored(out, payload)
        return close_field(out, start)

    cdef int put_stored(self, Buffer* out, payload) except -1:
        return put_content(out, TAG_PACKED, payload) if self.stored is None else put_encoded(out, self.stored(payload))

    cdef int put_object(
        self, Buffer* out, bytes code, list rows, Py_ssize_t first, Py_ssize_t end, Py_ssize_t skip
    ) except -1:
        cdef Py_ssize_t at, start
        cdef int overflow = 0
        cdef long long number
        if code == b"m":
            return self.put_map(out, rows, first, end, skip)
        if code == b"l":
            payload = register_payload(row_part(rows, first, 1)) if first < end else None
            return put_encoded(out, b"\x08\x01") if payload is None else self.put_stored(out, payload)
        if code == b"s" or code == b"o":
            start = open_field(out, TAG_SET)
            for at in range(first, end):
                if is_live(row_part(rows, at, 1)):
                    self.put_each(out, row_part(rows, at, 0)[skip:])
            return close_field(out, start)
        if code == b"p" or code == b"g":
            total = 0
            for at in range(first, end):
                total += row_cell_value(row_part(rows, at, 1))
            number = PyLong_AsLongLongAndOverflow(total, &overflow)
            if not overflow:
                return put_integer(out, number)
        return put_encoded(out, self.other(code, rows[first:end], skip))

    cdef int put_map(self, Buffer* out, list rows, Py_ssize_t first, Py_ssize_t end, Py_ssize_t skip) except -1:
        """The rows are live."""
        cdef Py_ssize_t start = open_field(out, TAG_DICT), entry, value, size, last
        cdef bytes rowkey
        while first < end:
            rowkey = row_part(rows, first, 0)
            size = strlen(PyBytes_AS_STRING(rowkey) + min(skip, PyBytes_GET_SIZE(rowkey)))
            last = run_end(rows, first, end, skip + size + 1)
            entry = open_field(out, TAG_EACH)
            put_field(out, TAG_KEY, text_of(rowkey) + skip, size)
            value = open_field(out, TAG_ENTRY_VALUE)
            self.put_field_value(out, rows, self.by_type(rows, first, last, skip + size + 1), skip + size + 2)
            close_field(out, value)
            close_field(out, entry)
            first = last
        return close_field(out, start)

    cdef int put_field_value(self, Buffer* out, list rows, dict objects, Py_ssize_t skip) except -1:
        """Write what `record.single` makes of a field's objects."""
        cdef Py_ssize_t start, entry, value
        if b"m" in objects and b"l" in objects and register_payload(row_part(rows, objects[b"l"][0], 1)) == b"\x80":
            del objects[b"l"]
        if len(objects) == 1:
            for code, (first, end) in objects.items():
                return self.put_object(out, code, rows, first, end, skip)
        start = open_field(out, TAG_DICT)
        for code, (first, end) in objects.items():
            entry = open_field(out, TAG_EACH)
            put_content(out, TAG_KEY, self.type_names[code])
            value = open_field(out, TAG_ENTRY_VALUE)
            self.put_object(out, code, rows, first, end, skip)
            close_field(out, value)
            close_field(out, entry)
        return close_field(out, start)

    cdef dict by_type(self, list rows, Py_ssize_t first, Py_ssize_t end, Py_ssize_t at):
        """Return {type byte: (first row, end)} for rows that have their type byte at this offset."""
        cdef dict found = {}
        cdef Py_ssize_t last
        while first < end:
            last = run_end(rows, first, end, at + 1)
            found[row_part(rows, first, 0)[at : at + 1]] = first, last
            first = last
        return found


def outcome_pack(result, other):
    """Encode the `result` of an ApplyResponse. `other(result)` makes the Value unless it is a bool or fits 64 bits."""
    cdef Buffer out
    cdef int overflow = type(result) is not int
    cdef long long number = 0 if overflow else PyLong_AsLongLongAndOverflow(result, &overflow)
    cdef Py_ssize_t start
    open_buffer(&out)
    try:
        start = open_field(&out, TAG_APPLY_RESULT)
        if type(result) is bool:
            put_byte(&out, TAG_BOOLEAN)
            put_byte(&out, result is True)
        elif overflow:
            put_encoded(&out, other(result).SerializeToString())
        else:
            put_integer(&out, number)
        close_field(&out, start)
        return taken(&out)
    finally:
        close_buffer(&out)


cdef bytes register_payload(bytes image):
    cdef Image row
    parse_kind_of(image, LATEST, &row)
    return None if row.latest.deleted else PyBytes_FromStringAndSize(<const char*>row.latest.payload, row.latest.length)


cdef inline bint next_wire_field(Span* span, uint64_t* tag, uint64_t* number, Span* content) except -1:
    """Like `take_wire_field`, but return False at the end, and raise ValueError for a malformed field."""
    if span.at == span.end:
        return False
    if not take_wire_field(span, tag, number, content):
        raise ValueError("a field is malformed")
    return True


cdef Span content_of(Span span, uint64_t wanted) except *:
    """Return the content of a message's field, which is empty if that is absent."""
    cdef Span content, found
    cdef uint64_t tag, number
    found.at = found.end = span.at
    while next_wire_field(&span, &tag, &number, &content):
        if tag == wanted:
            found = content
    return found


cdef list elements_in(Span span):
    cdef Span value, content
    cdef uint64_t tag, number
    cdef list found = []
    while next_wire_field(&span, &tag, &number, &value):
        if tag != TAG_EACH:
            continue
        if take_content(&value, TAG_TEXT, &content):
            found.append(span_text(content))
        else:
            found.append(span_bytes(content_of(value, TAG_PACKED)))
    return found


@cython.final
cdef class ValueReader:
    """Decodes the Value messages in responses. Its methods raise ValueError for malformed ones."""
    cdef object load
    cdef object nested_set
    cdef object other

    def __cinit__(self, load, nested_set, other):
        """`load` decodes canonical bytes, and `nested_set` converts a list of elements.

        `other` decodes an encoded Value of a kind that a node sends only for large numbers, or in errors.
        """
        self.load, self.nested_set, self.other = load, nested_set, other

    def value(self, bytes message not None):
        """Decode one Value."""
        return self.read(span_over(message), self.nested_set, 0)

    def outcome(self, bytes response not None):
        """Decode the `result` of an ApplyResponse, which may have none."""
        cdef Span value = content_of(span_over(response), TAG_APPLY_RESULT)
        return None if value.at == value.end else self.read(value, self.nested_set, 0)

    def results(self, bytes response not None, list places not None, as_set):
        """Return the value in a ReadResponse for each typed place, and {type name: value} for each other one.

        `as_set` converts the elements of a place that is a set.
        """
        cdef Span span = span_over(response), result
        cdef uint64_t tag, number
        cdef list found = []
        while next_wire_field(&span, &tag, &number, &result):
            if tag != TAG_EACH:
                continue
            if len(found) == len(places):
                raise ValueError("it has more results than there were queries")
            if places[len(found)].code:
                found.append(self.read(content_of(result, TAG_RESULT_VALUE), as_set, 0))
            else:
                found.append(self.by_type(content_of(result, TAG_RESULT_OBJECTS)))
        if len(found) < len(places):
            raise ValueError("it has fewer results than there were queries")
        return found

    def answer(self, bytes response not None, uint64_t wanted):
        """Decode the only Result of a ReadResponse, which must have the field with this tag.

        A page of elements gives a list of their canonical bytes or texts, and the cursor.
        """
        cdef Span span = span_over(response), result = span, content
        cdef uint64_t tag, number
        cdef Py_ssize_t count = 0
        while next_wire_field(&span, &tag, &number, &content):
            if tag == TAG_EACH:
                result = content
                count += 1
        if count != 1:
            raise ValueError(f"it has {count} results for one query")
        while next_wire_field(&result, &tag, &number, &content):
            if tag != wanted:
                continue
            if tag == TAG_RESULT_TRUTH:
                return number != 0
            if tag == TAG_RESULT_COUNT:
                return number
            if tag == TAG_RESULT_ELEMENTS:
                return elements_in(content), span_bytes(content_of(content, TAG_ELEMENTS_CURSOR))
            return self.read(content, self.nested_set, 0)
        raise ValueError("its result is of another kind")

    def items(self, bytes response not None, make, omitted):
        """Return `make((key, type name, value))` for each item of a ScanResponse, or `omitted(key, type name)`."""
        cdef Span span = span_over(response), item, value
        cdef uint64_t tag, number
        cdef list found = []
        while next_wire_field(&span, &tag, &number, &item):
            if tag == TAG_EACH:
                key, name = span_text(content_of(item, TAG_KEY)), span_text(content_of(item, TAG_ITEM_TYPE))
                value = content_of(item, TAG_ITEM_VALUE)
                if value.at == value.end:
                    found.append(omitted(key, name))
                else:
                    found.append(make((key, name, self.read(value, self.nested_set, 0))))
        return found

    cdef dict by_type(self, Span span):
        cdef Span item
        cdef uint64_t tag, number
        cdef dict found = {}
        while next_wire_field(&span, &tag, &number, &item):
            if tag == TAG_EACH:
                name = span_text(content_of(item, TAG_ITEM_TYPE))
                found[name] = self.read(content_of(item, TAG_ITEM_VALUE), self.nested_set, 0)
        return found

    cdef object read(self, Span message, as_set, int depth):
        cdef Span span = message, content, each
        cdef uint64_t tag = 0, number = 0, next_tag, next_number
        content = span
        if depth > NESTING_MAX:
            raise ValueError("a value nests too deep")
        while next_wire_field(&span, &next_tag, &next_number, &each):
            if next_tag >> 3 <= VALUE_KINDS:
                tag, number, content = next_tag, next_number, each
        if tag == TAG_PACKED:
            return unpacked_value(self.load, content.at, content.end - content.at)
        if tag == TAG_INTEGER:
            return unzigzagged(number)
        if tag == TAG_NONE:
            return None
        if tag == TAG_BOOLEAN:
            return number != 0
        if tag == TAG_DICT:
            return self.fields(content, depth + 1)
        if tag == TAG_SET:
            return as_set(self.each(content, depth + 1))
        if tag == TAG_LIST:
            return self.each(content, depth + 1)
        if tag == TAG_TUPLE:
            return tuple(self.each(content, depth + 1))
        return self.other(span_bytes(message))

    cdef list each(self, Span span, int depth):
        cdef Span value
        cdef uint64_t tag, number
        cdef list found = []
        while next_wire_field(&span, &tag, &number, &value):
            if tag == TAG_EACH:
                found.append(self.read(value, self.nested_set, depth))
        return found

    cdef dict fields(self, Span span, int depth):
        """Return a dict in the order of its names, as an embedded node does. Protobuf's maps have no order."""
        cdef Span entry
        cdef uint64_t tag, number
        cdef dict found = {}
        cdef str name, last = ""
        cdef bint is_sorted = True
        while next_wire_field(&span, &tag, &number, &entry):
            if tag == TAG_EACH:
                name = span_text(content_of(entry, TAG_KEY))
                found[name] = self.read(content_of(entry, TAG_ENTRY_VALUE), self.nested_set, depth)
                is_sorted, last = is_sorted and last <= name, name
        return found if is_sorted else dict(sorted(found.items()))
