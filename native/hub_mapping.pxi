# The map stage for a flow whose key and fields are plain columns. The reference is `FlowMapping.read`.

cdef enum:
    SMALL_VALUE_BYTES = 64  # more than any date or time takes
    KEY_BYTES_MAX = 180


@cython.final
cdef class ColumnReader:
    """`columns` has the column of each field, or is None for all but the key's. `finish` says if a record is valid."""

    cdef object flow, key_column, reading_type, finish
    cdef dict columns
    cdef bint is_typed
    cdef Py_ssize_t bytes_max
    cdef set names  # of the last record that `finish` accepted

    def __cinit__(self, flow, key_column, dict columns, bint is_typed, Py_ssize_t bytes_max, finish, reading_type):
        self.flow, self.key_column, self.columns, self.is_typed = flow, key_column, columns, is_typed
        self.bytes_max, self.finish, self.reading_type, self.names = bytes_max, finish, reading_type, set()

    def read(self, arrival):
        """Return the reading of an ordinary change, or None."""
        cdef dict values
        event = arrival.event
        data = event.data
        if type(data) is not dict or arrival.duplicate or event.deleted or event.erase or event.error or event.previous:
            return None
        key = plain_key((<dict>data).get(self.key_column))
        if key is None:
            return None
        if self.columns is None:
            values = (<dict>data).copy()
            del values[self.key_column]
        else:
            values = {name: (<dict>data)[column] for name, column in self.columns.items() if column in <dict>data}
        if self.is_typed or not self.is_plain(values):
            if not self.finish(values):
                return None
            self.names = set(values)
        return self.reading_type(arrival, self.flow, key, values)

    cdef bint is_plain(self, dict values) except -1:
        """Whether a record certainly has valid names, needs no conversion, and is small enough."""
        cdef Py_ssize_t size = HEAD_MAX
        cdef int overflow
        for name, value in values.items():
            if name not in self.names:
                return False
            size += 2 * HEAD_MAX + 4 * len(name)
            if type(value) is str and PyUnicode_IS_ASCII(value):
                size += len(<str>value)
            elif value is None or type(value) is bool or type(value) is Datetime:
                size += SMALL_VALUE_BYTES
            elif type(value) is int:
                PyLong_AsLongLongAndOverflow(value, &overflow)
                if overflow:
                    return False
            elif type(value) is Decimal and value.is_finite():
                size += 3 * <Py_ssize_t>value.__sizeof__()  # it holds fewer than three digits in a byte
            elif type(value) is not float or value != value:
                return False
        return size <= self.bytes_max


cdef object plain_key(part):
    """A key that is a small int or printable ASCII text, as text; otherwise None."""
    cdef int overflow
    if type(part) is int:
        PyLong_AsLongLongAndOverflow(part, &overflow)
        return None if overflow else str(part)
    if type(part) is str and 0 < len(<str>part) <= KEY_BYTES_MAX and PyUnicode_IS_ASCII(part) and part.isprintable():
        return part
    return None
