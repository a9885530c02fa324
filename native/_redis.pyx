# cython: language_level=3, wraparound=False, cdivision=True, auto_pickle=False
"""The Redis listener's compiled routines. Each names as its reference the Python code that takes what it declines."""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.dict cimport PyDict_GetItemWithError, PyDict_Next, PyDict_SetDefault
from cpython.exc cimport PyErr_Format
from cpython.list cimport PyList_GET_SIZE
from cpython.long cimport PyLong_AsUnsignedLongLong, PyLong_FromUnsignedLongLong
from cpython.object cimport PyObject
from cpython.unicode cimport PyUnicode_DecodeUTF8
from libc.math cimport NAN, isnan
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport memchr, memcmp, memcpy, strlen

from buffer cimport Buffer, VARINT_MAX, close_buffer, open_buffer, put, put_byte, put_bytes, reserve, taken
from cursor cimport Cursor, fail, skim, take
from dicts cimport hint_hash

__all__ = ["Bridge", "Shortcuts", "other_rows", "requests_parse", "use_huge_pages"]

# The store's own routines for one row.
include "varint.pxi"
include "row_codec.pxi"
include "rows.pxi"
include "operations.pxi"
include "crc.pxi"

include "hub_arenas.pxi"
include "redis_text.pxi"
include "redis_requests.pxi"
include "redis_rows.pxi"
include "redis_commands.pxi"
include "redis_scripts.pxi"
