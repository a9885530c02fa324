# The frames on a directory's socket. crdtsync/sharing/frames.py has their format and kinds.

cdef enum:
    SOCKET_HEAD_SIZE = 5  # of a frame: the length of its payload, and its kind
    CALL_HEAD_SIZE = 5  # of a call's payload: its timeout, and the length of its method's name
    CALL_KIND = 2
    CALL_SECONDS_MAX = 4_000_000  # a longer timeout is sent as none


cdef bytes new_socket_frame(unsigned char kind, Py_ssize_t size):
    """Return a frame whose payload is still to be written."""
    if <uint64_t>size >> 32:
        raise OverflowError("a frame's payload has 4 GiB or more")
    cdef bytes made = PyBytes_FromStringAndSize(NULL, SOCKET_HEAD_SIZE + size)
    cdef unsigned char* at = <unsigned char*>PyBytes_AS_STRING(made)
    set32(at, size)
    at[4] = kind
    return made


def socket_frame(unsigned char kind, bytes payload not None=b""):
    """Encode a frame."""
    cdef bytes made = new_socket_frame(kind, PyBytes_GET_SIZE(payload))
    memcpy(PyBytes_AS_STRING(made) + SOCKET_HEAD_SIZE, text_of(payload), PyBytes_GET_SIZE(payload))
    return made


def call_frame(str method not None, bytes request not None, timeout=None):
    """Encode the frame that begins a call. `method` is a name in the Data service, or a full gRPC path."""
    cdef Py_ssize_t size = 0
    cdef const char* name = PyUnicode_AsUTF8AndSize(method, &size)
    cdef double seconds = CALL_SECONDS_MAX if timeout is None else timeout
    if size > 255:
        raise OverflowError("a method's name has more than 255 bytes")
    cdef bytes made = new_socket_frame(CALL_KIND, CALL_HEAD_SIZE + size + PyBytes_GET_SIZE(request))
    cdef unsigned char* at = <unsigned char*>PyBytes_AS_STRING(made) + SOCKET_HEAD_SIZE
    set32(at, <uint32_t>(max(seconds, 0.0) * 1000) + 1 if seconds < CALL_SECONDS_MAX else 0)
    at[4] = size
    memcpy(at + CALL_HEAD_SIZE, name, size)
    memcpy(at + CALL_HEAD_SIZE + size, text_of(request), PyBytes_GET_SIZE(request))
    return made


def call_in(bytes payload not None):
    """Return the method, the request and the milliseconds or 0 in the payload of a call; or None if it is cut off."""
    cdef const unsigned char* at = text_of(payload)
    if PyBytes_GET_SIZE(payload) < CALL_HEAD_SIZE:
        return None
    return payload[CALL_HEAD_SIZE : CALL_HEAD_SIZE + at[4]], payload[CALL_HEAD_SIZE + at[4] :], get32(at)


@cython.final
cdef class SocketFrames:
    """Cuts the bytes of a connection into frames."""
    cdef uint64_t bytes_max
    cdef object too_large
    cdef bytearray held  # the beginning of a frame

    def __cinit__(self, uint64_t bytes_max, too_large):
        """`too_large(size, bytes_max)` returns the error for a frame whose payload exceeds `bytes_max`."""
        self.bytes_max, self.too_large, self.held = bytes_max, too_large, bytearray()

    def feed(self, bytes data not None):
        """Return the (kind, payload) of each frame that `data` completes. Raises as soon as a length is too large."""
        cdef Span span = span_over(data)
        cdef list frames = []
        cdef uint64_t size
        cdef bint continues = len(self.held) > 0
        if continues:
            self.held += data
            span.at = <const unsigned char*>PyByteArray_AS_STRING(self.held)
            span.end = span.at + len(self.held)
        while span.end - span.at >= SOCKET_HEAD_SIZE:
            size = get32(span.at)
            if size > self.bytes_max:
                raise self.too_large(size, self.bytes_max)
            if size > <uint64_t>(span.end - span.at - SOCKET_HEAD_SIZE):
                break
            frames.append((span.at[4], PyBytes_FromStringAndSize(<const char*>span.at + SOCKET_HEAD_SIZE, size)))
            span.at += SOCKET_HEAD_SIZE + size
        if (continues and frames) or (not continues and span.at < span.end):  # else `held` has the rest already
            self.held = bytearray(span_bytes(span))
        return frames
