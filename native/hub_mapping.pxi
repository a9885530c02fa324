# The map stage for a flow whose key and fields are plain columns. The reference is `FlowMapping.read`.

cdef enum:
    KEY_BYTES_MAX = 180


cdef frozenset SIMPLE = frozenset({type(None), bool, bytes, Datetime, _datetime.date, UUID})


@cython.final
cdef class ColumnReader:
    """`columns` has the column of each field, or is None for all but the key's. `finish` says if a record is valid."""

    cdef Codec codec
    cdef object flow, key_column, reading_type, finish
    cdef dict columns
    cdef bint is_typed
    cdef Py_ssize_t bytes_max
    cdef set names  # of the last record that `finish` accepted

    def __cinit__(self, Codec codec not None, flow, key_column, dict columns, bint is_typed, Py_ssize_t bytes_max, finish,
                  reading_type):
        self.codec = codec
        self.flow, self.key_column, self.columns, self.is_typed = flow, key_column, columns, is_typed
        self.bytes_max, self.finish, self.reading_type, self.names = bytes_max, finish, reading_type, set()

    def read(self, arrival):
        """Return the reading of an ordinary change, or None."""
        event = arrival.event
        data = event.data
        if type(data) is not dict or arrival.duplicate or event.deleted or event.erase or event.error or event.previous:
            return None
        key = plain_key((<dict>data).get(self.key_column))
        values = None if key is None else self.values_of(data)
        return None if values is None else self.reading_type(arrival, self.flow, key, values)

    cdef bint fill(self, Snapshot snapshot, dict data, bytes packed) except -1:
        """Give a snapshot the fields of some data that has its key, and is `packed` already."""
        if self.columns is None and len(packed) <= self.bytes_max and self.is_plain(data, self.key_column):
            snapshot.values, snapshot.packed, snapshot.key_column = data, packed, self.key_column
            return len(data) > 1
        snapshot.values, snapshot.key_column = self.values_of(data), None
        if not snapshot.values:
            return False
        snapshot.packed = self.codec.pack(snapshot.values)
        return True

    cdef dict values_of(self, dict data):
        """None if they are not valid."""
        cdef dict values
        if self.columns is None:
            values = data.copy()
            del values[self.key_column]
        else:
            values = {name: data[column] for name, column in self.columns.items() if column in data}
        if not (self.is_plain(values, None) and self.fits(values)):
            if not self.finish(values):
                return None
            self.names = set(values)
        return values

    cdef bint is_plain(self, dict values, left_out) except -1:
        """Whether a record, apart from one name, certainly has valid names and needs no conversion."""
        if self.is_typed:
            return False
        for name, value in values.items():
            kind = type(value)
            if name not in self.names:
                if left_out is None or name != left_out:
                    return False
            elif kind is float:
                if value != value:
                    return False
            elif kind is Decimal:
                if not value.is_finite():
                    return False
            elif not (kind is str or kind is int or kind in SIMPLE):
                return False
        return True

    cdef bint fits(self, dict values) except -1:
        try:
            return len(self.codec.pack(values)) <= self.bytes_max
        except ValueError:
            return False


cdef object plain_key(part):
    """A key that is a small int or printable ASCII text, as text; otherwise None."""
    cdef int overflow
    if type(part) is int:
        PyLong_AsLongLongAndOverflow(part, &overflow)
        return None if overflow else str(part)
    if type(part) is str and 0 < len(<str>part) <= KEY_BYTES_MAX and PyUnicode_IS_ASCII(part) and part.isprintable():
        return part
    return None
