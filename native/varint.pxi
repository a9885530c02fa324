# Varints: unsigned LEB128 below 2^64, in minimal length only, so that equal values are equal bytes.


def varint_encode(value):
    """Encode `value` (0..2^64-1) in 1 to 10 bytes. Raises TypeError or OverflowError."""
    cdef uint64_t number = u64(value)
    cdef Buffer out
    open_buffer(&out)
    put(&out, number)
    return taken(&out)


def varint_decode(bytes data not None, Py_ssize_t offset):
    """Return the varint at `offset`, and its end. Raises ValueError if it is truncated, not minimal or too large."""
    cdef Cursor cursor = over(data, offset)
    cdef uint64_t value
    take(&cursor, &value)
    return value, cursor.at


cdef inline uint64_t u64(object value) except? 0:
    """Convert an int argument. Raises TypeError for other types, and OverflowError outside 0..2^64-1."""
    if not isinstance(value, int):
        raise TypeError("an integer is required")
    return PyLong_AsUnsignedLongLong(value)


cdef inline Cursor over(bytes data, Py_ssize_t offset) noexcept:
    """Return a cursor over `data`, which the caller must keep alive."""
    cdef Cursor cursor
    cursor.data = <const unsigned char*>PyBytes_AS_STRING(data)
    cursor.at = offset
    cursor.end = PyBytes_GET_SIZE(data)
    return cursor
