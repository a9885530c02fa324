# cython: language_level=3, wraparound=False, cdivision=True, auto_pickle=False
# Bounds checks stay on. They affect only lists, where an actor index without an id must raise IndexError, not crash.
"""The compiled kernels. Each included file opens with its formats and rules.

Rows and merging:
    varint      unsigned LEB128, minimal length only
    vectors     join and comparison of version vectors
    row_codec   the row format (causal context and body): decoding, validation, encoding
    rows        accessors for one encoded row
    row_lists   loops over many rows
    operations  local operations: the new row after one event
    joins       the CRDT join of two versions of a row
    digest      the order-independent digest of live rows
    values      canonical encoding of scalar values

Replication:
    keys        the row key grammar, and the keys column of a chunk
    columns     packing rows into the columns of a chunk, and unpacking them
    chunks      validating, remapping and merging an incoming chunk
    frames      the frame of a small push, without protobuf objects

Storage:
    wal_tail    appending records to the write-ahead log
    wal_records appending a record and applying it, atomically
    sync_queue  the threads that wait for the disk
    memtable    batched memtable lookups and inserts
    objects     the object cache
    scans       the rows of a range, from the table and the memtables
    table       encoding and reading entries of the row table
    entries     key-value pairs without Python objects, for checkpoints and deltas
    blocks      adjacent entries packed into one LMDB value
    expiry      indexing deadlines, and removing expired keys
    tombstones  the loops of garbage collection
    sorting     sorting without the GIL

Packing:
    packed_records  the fields of a new record as one row, in the write-ahead log and the memtable
    packed_entries  the fields of a map as one entry of a block
    record_chunks   packed records in the chunks of a snapshot
    slices          the other rows of a snapshot, on their way to the row table

Fast paths and API:
    state       attributes that compiled code accesses as C fields
    handles     places and handles by key name
    fast_read   single reads
    fast_write  single writes, and the store's lock
    drafts      several operations in one transaction
    transactions  reading, writing and removing the rows of a transaction
    verbs       applying a batch, running its operations, and the verbs that write one row
    commits     beginning and committing a transaction
    request_ids the table of request ids
    expiry_rules  what an operation on a key with a deadline does
    movements   the loops over a ledger's movements
    records     dicts written to maps, and the loops of saving an object
    batches     opening a batch, adding an operation, and applying a small batch
    bulk        columnar reads and writes
    feed        the change feed's inner loops
    messages    protobuf's wire format, and a client's requests
    requests    a node's reader of requests
    responses   the values in responses
    socket_frames  the frames on a directory's socket
    tokens      the text form of tokens
"""

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBUF_WRITABLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytearray cimport PyByteArray_AS_STRING
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.dict cimport PyDict_Clear, PyDict_Contains, PyDict_GetItemWithError, PyDict_Next, PyDict_SetDefault, PyDict_Size
from cpython.exc cimport PyErr_Format
from cpython.list cimport PyList_GET_ITEM, PyList_GET_SIZE, PyList_New, PyList_SET_ITEM
from cpython.long cimport PyLong_AsLongLongAndOverflow, PyLong_AsUnsignedLongLong, PyLong_FromUnsignedLongLong
from cpython.mem cimport PyMem_Calloc, PyMem_Free, PyMem_Malloc, PyMem_Realloc
from cpython.memoryview cimport PyMemoryView_GET_BUFFER
from cpython.object cimport PyObject
from cpython.pyport cimport PY_SSIZE_T_MAX
from cpython.ref cimport Py_DECREF, Py_INCREF, Py_XDECREF
from cpython.time cimport PyTime_PerfCounterRaw, PyTime_TimeRaw
from cpython.tuple cimport PyTuple_GET_ITEM, PyTuple_GetItem
from cpython.unicode cimport PyUnicode_DATA, PyUnicode_DecodeUTF8, PyUnicode_GET_LENGTH
from libc.errno cimport errno
from libc.stdint cimport int32_t, int64_t, uint32_t, uint64_t
from libc.stdlib cimport free, malloc, qsort, strtoll
from libc.string cimport memchr, memcmp, memcpy, memmove, memset, strcmp, strlen

from buffer cimport (
    Buffer, PyMem_RawFree, PyMem_RawMalloc, PyMem_RawRealloc, VARINT_MAX, close_buffer, open_buffer, out_of_memory, put,
    put_byte, put_bytes, reserve, set_count, set_varint, taken, varint_size,
)
from cursor cimport Cursor, fail, skim, take
from dicts cimport DICT_PROBES, bytes_hash, dict_entry, dict_probe, hint, hint_object
from portable cimport on_fork_in_child, read_at, sync_data, write_at, yield_processor
from xxh3 cimport HASHED_LEAST, Hash, read64, xxh3_128

cdef extern from "Python.h":
    Py_ssize_t PyDict_GET_SIZE(object held)
    bint PyUnicode_IS_ASCII(object text)
    bint PyCFunction_CheckExact(object function)
    PyObject* PyCFunction_GET_SELF(object function)
    void PyObject_GC_UnTrack(void* held)
    int PyContextVar_Get(object variable, PyObject* default, PyObject** value) except -1
    const char* PyUnicode_AsUTF8AndSize(object text, Py_ssize_t* size) except NULL

cdef extern from "Python.h":
    ctypedef void* PyThread_type_lock
    ctypedef enum PyLockStatus:
        PY_LOCK_ACQUIRED
        PY_LOCK_INTR
    PyThread_type_lock PyThread_allocate_lock()
    void PyThread_free_lock(PyThread_type_lock lock)
    unsigned long PyThread_get_thread_ident()
    PyLockStatus PyThread_acquire_lock_timed(PyThread_type_lock lock, long long us, int interruptible) nogil
    void PyThread_release_lock(PyThread_type_lock lock) nogil
    int PyErr_CheckSignals() except -1

cdef extern from *:
    ctypedef long long int128 "__int128"
    int trailing_zeros "__builtin_ctzll"(uint64_t value) nogil

from functools import update_wrapper as _update_wrapper
from itertools import islice as _islice
from os import strerror as _strerror
from queue import Empty as _Empty, SimpleQueue as _SimpleQueue
from time import monotonic as _monotonic

from xxhash import xxh3_128_digest as _xxh3_128_digest

include "varint.pxi"
include "vectors.pxi"
include "row_codec.pxi"
include "rows.pxi"
include "row_lists.pxi"
include "operations.pxi"
include "joins.pxi"
include "keys.pxi"
include "columns.pxi"
include "digest.pxi"
include "crc.pxi"
include "wal_tail.pxi"
include "entries.pxi"
include "runs.pxi"
include "blocks.pxi"
include "packed_entries.pxi"
include "block_cursor.pxi"
include "block_merge.pxi"
include "block_writer.pxi"
include "table.pxi"
include "extensions.pxi"
include "values.pxi"
include "state.pxi"
include "names.pxi"
include "objects.pxi"
include "scans.pxi"
include "packed_records.pxi"
include "feed.pxi"
include "fast_write.pxi"
include "sync_queue.pxi"
include "handles.pxi"
include "fast_read.pxi"
include "drafts.pxi"
include "transactions.pxi"
include "containers.pxi"
include "records.pxi"
include "encoded_records.pxi"
include "batches.pxi"
include "record_chunks.pxi"
include "chunks.pxi"
include "memtable.pxi"
include "slices.pxi"
include "sorting.pxi"
include "bulk.pxi"
include "page_writes.pxi"
include "encoded_pages.pxi"
include "messages.pxi"
include "requests.pxi"
include "responses.pxi"
include "socket_frames.pxi"
include "tokens.pxi"
include "frames.pxi"
include "pages.pxi"
include "expiry.pxi"
include "expiry_rules.pxi"
include "movements.pxi"
include "request_ids.pxi"
include "wal_records.pxi"
include "commits.pxi"
include "verbs.pxi"
include "tombstones.pxi"
