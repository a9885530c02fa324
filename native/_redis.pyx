# cython: language_level=3, wraparound=False, cdivision=True, auto_pickle=False
"""The Redis listener's compiled routines. Each docstring names the Python code that is its reference."""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.dict cimport PyDict_GetItemWithError, PyDict_SetDefault
from cpython.list cimport PyList_GET_SIZE
from cpython.object cimport PyObject
from cpython.unicode cimport PyUnicode_DecodeUTF8
from libc.stdint cimport int64_t, uint64_t
from libc.string cimport memchr, memcpy, strlen

cdef enum:
    DIGITS_MAX = 18  # any number of so many digits fits in 64 bits


cdef inline const unsigned char* text_of(bytes data) noexcept:
    return <const unsigned char*>PyBytes_AS_STRING(data)


cdef int64_t natural_at(const unsigned char* text, Py_ssize_t size) noexcept:
    """Return the number that these digits spell without a leading zero, or -1."""
    cdef int64_t number = 0
    cdef Py_ssize_t at
    if not 0 < size <= DIGITS_MAX or (size > 1 and text[0] == c"0"):
        return -1
    for at in range(size):
        if not c"0" <= text[at] <= c"9":
            return -1
        number = 10 * number + (text[at] - c"0")
    return number


include "redis_requests.pxi"
include "redis_commands.pxi"
