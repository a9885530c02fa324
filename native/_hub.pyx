# cython: language_level=3, wraparound=False, cdivision=True, auto_pickle=False
"""The hub's compiled routines. A shortcut names as its reference the Python code that takes what it declines."""

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_GET_SIZE
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.datetime cimport (
    datetime_day, datetime_hour, datetime_microsecond, datetime_minute, datetime_month, datetime_second, datetime_year,
    import_datetime,
)
from cpython.float cimport PyFloat_AS_DOUBLE
from cpython.list cimport PyList_GET_ITEM
from cpython.long cimport PyLong_AsLongLongAndOverflow
from cpython.mem cimport PyMem_Calloc, PyMem_Free, PyMem_Realloc
from cpython.object cimport PyObject, PyObject_GenericSetAttr, PyObject_TypeCheck, PyTypeObject
from cpython.ref cimport Py_INCREF, Py_XDECREF, Py_XINCREF
from cpython.tuple cimport PyTuple_GET_ITEM
from cpython.unicode cimport PyUnicode_DecodeASCII, PyUnicode_DecodeUTF8
from libc.math cimport INFINITY, isfinite
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.stdio cimport snprintf
from libc.string cimport memchr, memcmp, memcpy, memmove

from buffer cimport Buffer, close_buffer, open_buffer, put_byte, put_bytes, reserve, taken

cdef extern from "Python.h":
    const char* PyUnicode_AsUTF8AndSize(object text, Py_ssize_t* size) except NULL
    bint PyUnicode_IS_ASCII(object text)

cdef extern from "datetime.h":
    PyObject* PyDateTime_DATE_GET_TZINFO(object moment)

import dataclasses as _dataclasses
import datetime as _datetime
import decimal as _decimal
import types as _types
import uuid as _uuid

import msgspec as _msgspec

from crdtsync.hub.kit import equality as _equality

import_datetime()

cdef object equal_values = _equality.equal
cdef object Datetime = _datetime.datetime
cdef object Decimal = _decimal.Decimal
cdef object Struct = _msgspec.Struct
cdef object UNSET = _msgspec.UNSET
cdef object UTC = _datetime.UTC
cdef object UUID = _uuid.UUID
cdef object UNKNOWN_SAFETY = _uuid.SafeUUID.unknown
cdef object astuple = _msgspec.structs.astuple

include "hub_arenas.pxi"
include "hub_codec.pxi"
include "hub_objects.pxi"
include "hub_spans.pxi"
include "hub_postgres.pxi"
include "hub_postgres_packed.pxi"
include "hub_settled_row.pxi"
include "hub_json.pxi"
include "hub_json_text.pxi"
include "hub_canonical.pxi"
include "hub_created.pxi"
include "hub_shared_links.pxi"
include "hub_link_rows.pxi"
include "hub_settled_rows.pxi"
include "hub_settled_edits.pxi"
include "hub_mapping.pxi"
include "hub_express.pxi"
include "hub_items.pxi"
include "hub_new_rows.pxi"
include "hub_movements.pxi"
include "hub_settled_writes.pxi"
include "hub_postgres_arrays.pxi"
include "hub_redis.pxi"
include "hub_mysql.pxi"
include "hub_ids.pxi"
include "hub_verification.pxi"
