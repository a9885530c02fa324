# An output buffer that starts on the stack and grows on the heap. Call `reserve` before any `put`.

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint64_t
from libc.string cimport memcpy, memmove

cdef extern from "Python.h":  # unlike PyMem_Malloc, these do not need the GIL
    void* PyMem_RawMalloc(size_t size) nogil
    void* PyMem_RawRealloc(void* held, size_t size) nogil
    void PyMem_RawFree(void* held) nogil

cdef extern from *:
    int leading_zeros "__builtin_clzll"(uint64_t value) nogil

cdef enum:
    VARINT_MAX = 10  # bytes of the longest varint
    STACK_ROOM = 2048  # most rows and records fit without touching the heap


cdef struct Buffer:
    unsigned char* data
    Py_ssize_t size
    Py_ssize_t room
    unsigned char stack[2048]


cdef inline int out_of_memory() except -1 with gil:
    raise MemoryError


cdef inline void open_buffer(Buffer* out) noexcept nogil:
    out.data = out.stack
    out.size = 0
    out.room = STACK_ROOM


cdef inline void close_buffer(Buffer* out) noexcept nogil:
    if out.data != out.stack:
        PyMem_RawFree(out.data)


cdef inline int reserve(Buffer* out, Py_ssize_t more) except -1 nogil:
    """Make room for `more` bytes."""
    cdef Py_ssize_t room
    cdef unsigned char* data
    if more <= out.room - out.size:
        return 0
    room = 2 * out.room if 2 * out.room > out.size + more else out.size + more
    if out.data == out.stack:
        data = <unsigned char*>PyMem_RawMalloc(room)
        if data != NULL:
            memcpy(data, out.stack, out.size)
    else:
        data = <unsigned char*>PyMem_RawRealloc(out.data, room)
    if data == NULL:
        return out_of_memory()
    out.data = data
    out.room = room
    return 0


cdef inline void put_byte(Buffer* out, unsigned char byte) noexcept nogil:
    out.data[out.size] = byte
    out.size += 1


cdef inline void put(Buffer* out, uint64_t value) noexcept nogil:
    """Write a varint."""
    cdef unsigned char* data = out.data
    out.size = set_varint(data + out.size, value) - data


cdef inline unsigned char* set_varint(unsigned char* at, uint64_t value) noexcept nogil:
    """Write a varint, and return where it ends."""
    while value >= 0x80:
        at[0] = <unsigned char>(value | 0x80)
        at += 1
        value >>= 7
    at[0] = <unsigned char>value
    return at + 1


cdef inline void put_bytes(Buffer* out, const unsigned char* data, Py_ssize_t size) noexcept nogil:
    if size:  # an empty payload has no address
        memcpy(out.data + out.size, data, size)
        out.size += size


cdef inline int varint_size(uint64_t value) noexcept nogil:
    return 1 if value < 0x80 else (70 - leading_zeros(value)) // 7


cdef inline void set_count(Buffer* out, Py_ssize_t at, int width, uint64_t count) noexcept nogil:
    """Write a count into the `width` bytes reserved at `at`. If it is shorter, move the following bytes back."""
    cdef int size = varint_size(count)
    cdef Py_ssize_t end = out.size
    if size < width:
        memmove(out.data + at + size, out.data + at + width, end - at - width)
    out.size = at
    put(out, count)
    out.size = end - (width - size)


cdef inline bytes taken(Buffer* out):
    """Return the buffer's content as bytes."""
    return PyBytes_FromStringAndSize(<char*>out.data, out.size)
