# Reading varints. `take` checks bounds; `skim` does not, and is only for validated bytes.

from cpython.exc cimport PyErr_Format
from libc.stdint cimport uint64_t

cdef extern from "Python.h":
    void* PyExc_ValueError
    void* set_error "PyErr_Format"(void* kind, const char* format, ...) noexcept


cdef struct Cursor:
    const unsigned char* data
    Py_ssize_t at
    Py_ssize_t end


cdef inline int fail(const char* what, Py_ssize_t offset) except -1 with gil:
    PyErr_Format(ValueError, b"%s at offset %zd", what, offset)
    return -1


cdef inline int fail_varint(const char* problem, Py_ssize_t offset) noexcept with gil:
    """Like `fail`, but the callers must pass the -1 on up to `take`.

    If Cython checked it on the way, its code for taking the GIL would keep `take` from being inlined.
    """
    set_error(PyExc_ValueError, b"varint is %s at offset %zd", problem, offset)
    return -1


cdef inline int take_long(Cursor* cursor, uint64_t* value) noexcept nogil:
    """Read a varint of any length. Only for `take`; see `fail_varint`."""
    cdef Py_ssize_t start = cursor.at
    cdef uint64_t result = 0
    cdef unsigned char byte
    cdef int shift = 0
    while shift < 70:
        if cursor.at < 0 or cursor.at >= cursor.end:
            return fail_varint(b"cut off", start)
        byte = cursor.data[cursor.at]
        cursor.at += 1
        if shift == 63 and byte > 1:
            return fail_varint(b"too large", start)
        result |= <uint64_t>(byte & 0x7F) << shift
        if byte < 0x80:
            if byte == 0 and shift:
                return fail_varint(b"not minimal", start)
            value[0] = result
            return 0
        shift += 7
    return fail_varint(b"too large", start)


cdef inline int take(Cursor* cursor, uint64_t* value) except -1 nogil:
    """Read a varint and advance the cursor. Raises ValueError if it is truncated, not minimal or too large."""
    if 0 <= cursor.at < cursor.end and cursor.data[cursor.at] < 0x80:
        value[0] = cursor.data[cursor.at]
        cursor.at += 1
        return 0
    return take_long(cursor, value)


cdef inline uint64_t skim(const unsigned char** at) noexcept nogil:
    """Read a varint from validated bytes and advance `at`."""
    cdef uint64_t value = at[0][0]
    cdef int shift = 7
    at[0] += 1
    if value < 0x80:
        return value
    value &= 0x7F
    while at[0][0] >= 0x80:
        value |= <uint64_t>(at[0][0] & 0x7F) << shift
        shift += 7
        at[0] += 1
    value |= <uint64_t>at[0][0] << shift
    at[0] += 1
    return value
