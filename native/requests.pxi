# A parser for write requests that avoids a protobuf message object per operation.
#
# An ApplyRequest is split into its operations and its other fields (see `proto/data.proto`). The head of an operation,
# its place and verb, repeats often, so its parsed form is cached by its bytes. Anything not in the usual encoding that
# every protobuf encoder produces is left to protobuf's own parser: the entire request, or one of its operations.

cdef enum:
    TAKES_NOTHING = 0
    TAKES_GROWTH = 1
    TAKES_STEP = 2
    TAKES_VALUE = 3
    TAG_OPERATIONS = 0x12
    TAG_PLACE = 0x0A
    TAG_KEY = 0x0A
    TAG_VERB = 0x12
    TAG_ARGUMENT = 0x1A
    TAG_INTEGER = 0x18
    TAG_TEXT = 0x32
    TAG_PACKED = 0x7A
    TEXT_HEAD_MAX = 5
    WIRE_VARINT = 0
    WIRE_FIXED64 = 1
    WIRE_LENGTH = 2
    WIRE_FIXED32 = 5

cdef object UNUSUAL = object()  # marks an argument that is not simple


cdef struct Span:
    const unsigned char* at
    const unsigned char* end


cdef inline bint take_number(Span* span, uint64_t* value) noexcept:
    """Read a varint of up to nine bytes (63 bits). Returns False if there is none."""
    cdef int shift = 0
    cdef unsigned char byte
    value[0] = 0
    while span.at < span.end and shift < 63:
        byte = span.at[0]
        span.at += 1
        value[0] |= <uint64_t>(byte & 0x7F) << shift
        if byte < 0x80:
            return True
        shift += 7
    return False


cdef inline bint take_size(Span* span, Py_ssize_t* size) noexcept:
    """Read a length prefix. Returns False if fewer bytes follow."""
    cdef uint64_t value
    if not take_number(span, &value) or value > <uint64_t>(span.end - span.at):
        return False
    size[0] = <Py_ssize_t>value
    return True


cdef inline bint take_tag(Span* span, unsigned char tag) noexcept:
    if span.at == span.end or span.at[0] != tag:
        return False
    span.at += 1
    return True


def operations_read(
    bytes data not None, dict heads not None, other, Py_ssize_t most, Py_ssize_t bytes_max, Places places=None
):
    """Split an ApplyRequest into (its other fields, its operations as (verb, place, argument)).

    `heads` maps encoded heads to parsed ones. An operation with an unknown head, or an argument that is not simple, is
    passed to `other(message, head)`, which returns the same triple, or None for a no-op. `head` is None unless the
    message is exactly one place, one verb and at most one argument, in this order: only then may it be cached by
    `head`. Simple values are strings and packed scalars of up to `bytes_max` bytes.

    `heads` may also map (the encoded type of a top-level place, the encoded verb) to a parsed head. That then serves
    for any key, with a place from `places`, which is a `Places`.

    Returns None if the request is not in the usual encoding, or has more than `most` operations.
    """
    cdef Span span
    cdef const unsigned char* begin
    cdef Py_ssize_t size = 0, number = 0
    cdef uint64_t ignored
    cdef unsigned char tag
    cdef list found = []
    cdef Buffer rest
    span.at = <const unsigned char*>PyBytes_AS_STRING(data)
    span.end = span.at + PyBytes_GET_SIZE(data)
    open_buffer(&rest)
    try:
        while span.at < span.end:
            begin = span.at
            tag = begin[0]
            span.at += 1
            if tag >= 0x80 or tag < 8:
                return None
            if tag & 7 == WIRE_VARINT:
                if not take_number(&span, &ignored):
                    return None
            elif tag & 7 == WIRE_LENGTH:
                if not take_size(&span, &size):
                    return None
                if tag == TAG_OPERATIONS:
                    if number == most:
                        return None
                    operation = operation_read(span.at, span.at + size, heads, other, bytes_max, places)
                    number += 1
                    if operation is not None:
                        found.append(operation)
                    span.at += size
                    continue
                span.at += size
            elif tag & 7 == WIRE_FIXED64 or tag & 7 == WIRE_FIXED32:
                size = 8 if tag & 7 == WIRE_FIXED64 else 4
                if size > span.end - span.at:
                    return None
                span.at += size
            else:
                return None
            reserve(&rest, span.at - begin)
            put_bytes(&rest, begin, span.at - begin)
        return taken(&rest), found
    finally:
        close_buffer(&rest)


cdef inline bint is_only_argument(const unsigned char* at, const unsigned char* end) noexcept:
    """Return whether the rest is empty or one argument. A second place or verb would override the head."""
    cdef Span span
    cdef Py_ssize_t size = 0
    span.at, span.end = at, end
    return at == end or (take_tag(&span, TAG_ARGUMENT) and take_size(&span, &size) and span.at + size == end)


cdef object operation_read(
    const unsigned char* at, const unsigned char* end, dict heads, other, Py_ssize_t bytes_max, Places places
):
    cdef Span span
    cdef const unsigned char* place_end
    cdef Py_ssize_t size = 0
    cdef PyObject* known
    cdef tuple meant
    cdef bytes head = None
    span.at, span.end = at, end
    if take_tag(&span, TAG_PLACE) and take_size(&span, &size):
        span.at += size
        place_end = span.at
        if take_tag(&span, TAG_VERB) and take_size(&span, &size) and is_only_argument(span.at + size, end):
            span.at += size
            head = PyBytes_FromStringAndSize(<const char*>at, span.at - at)
            known = PyDict_GetItemWithError(heads, head)
            meant = <tuple?><object>known if known != NULL else None
            if meant is None and places is not None:
                meant = head_with_new_key(at, place_end, span.at, heads, places)
            if meant is not None:
                argument = argument_read(&span, meant[2], bytes_max)
                if argument is not UNUSUAL:
                    return meant[0], meant[1], argument
    return other(PyBytes_FromStringAndSize(<const char*>at, end - at), head)


cdef tuple head_with_new_key(
    const unsigned char* at, const unsigned char* place_end, const unsigned char* end, dict heads, Places places
):
    """Parse a head that differs from a known one only in its key, or return None."""
    cdef Span span
    cdef Py_ssize_t size = 0
    span.at, span.end = at, place_end
    take_tag(&span, TAG_PLACE)
    take_size(&span, &size)
    if not take_tag(&span, TAG_KEY) or not take_size(&span, &size) or not is_utf8(span.at, span.at + size):
        return None
    cdef const char* type_field = <const char*>span.at + size
    cdef const char* verb_field = <const char*>place_end
    known = heads.get((type_field[: verb_field - type_field], verb_field[: end - place_end]))
    if known is None:
        return None
    verb, like, takes = <tuple?>known
    place = places.of(PyUnicode_DecodeUTF8(<const char*>span.at, size, NULL), (<PlaceState?>like).code)
    return None if place is None else (verb, place, takes)


cdef object argument_read(Span* span, int takes, Py_ssize_t bytes_max):
    """Return the next argument, or UNUSUAL if it is not simple."""
    cdef Py_ssize_t size = 0
    cdef uint64_t zigzag
    cdef int64_t step
    cdef unsigned char tag
    cdef Buffer out
    if takes == TAKES_NOTHING:
        return None if span.at == span.end else UNUSUAL
    if not take_tag(span, TAG_ARGUMENT) or not take_size(span, &size) or size == 0 or span.at + size != span.end:
        return UNUSUAL
    tag = span.at[0]
    span.at += 1
    if takes != TAKES_VALUE:
        if tag != TAG_INTEGER or not take_number(span, &zigzag) or span.at != span.end:
            return UNUSUAL
        step = <int64_t>(zigzag >> 1) ^ -<int64_t>(zigzag & 1)
        if step == 0 or (step < 0 and takes == TAKES_GROWTH):
            return UNUSUAL
        return step
    if (tag != TAG_TEXT and tag != TAG_PACKED) or not take_size(span, &size) or span.at + size != span.end:
        return UNUSUAL
    if tag == TAG_PACKED:
        return PyBytes_FromStringAndSize(<const char*>span.at, size) if is_plain(span.at, size, bytes_max) else UNUSUAL
    if size == 0 or size + TEXT_HEAD_MAX > bytes_max or not is_utf8(span.at, span.end):
        return UNUSUAL
    open_buffer(&out)
    try:
        reserve(&out, size + TEXT_HEAD_MAX)
        put_text_head(&out, size)
        put_bytes(&out, span.at, size)
        return taken(&out)
    finally:
        close_buffer(&out)
