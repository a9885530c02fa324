# The values of JSON columns, packed. The reference is crdtsync/hub/kit/json_null.py.
#
# crdtsync/hub/kit/codec.py defines the payload of a packed `JsonText`: ["the text", true].

from crdtsync.hub.kit import json_null as _json_null, jsontext as _jsontext

cdef object parsed_json = _json_null.parsed, load_json = _jsontext.loads
cdef object LOADS_EXACTLY = _json_null.loads_exactly, LOADS_WITH_DIGITS = _json_null.loads_with_digits
cdef object LOADS_WITH_NULL = _json_null.loads_with_null
cdef bytes JSON_TEXT_START = b'["', JSON_TEXT_END = b'", true]'


cdef bint put_json_column(Buffer* out, Span text, parser) except -1:
    """Pack what a parser makes of a text. Returns false, and writes nothing, if that is left to the parser."""
    if (parser is LOADS_EXACTLY or parser is LOADS_WITH_DIGITS) and text.size and text.data[0] in (c"t", c"f"):
        return put_json_text(out, text)
    if parser is LOADS_EXACTLY:
        return put_json_text(out, text) if is_spaced_object(text) else put_document(out, text, True)
    if parser is LOADS_WITH_DIGITS:
        return not has_trailing_zero(text) and put_document(out, text, False)
    return (parser is load_json or parser is LOADS_WITH_NULL) and put_document(out, text, False)


cdef bint is_spaced_object(Span rest) noexcept:
    """`json_null.SPACED_OBJECT`."""
    if not take_bytes(&rest, b'{"'):
        return False
    while rest.size and rest.data[0] != c'"' and rest.data[0] != c"\\":
        skip_bytes(&rest, 1)
    return take_bytes(&rest, b'": ')


cdef bint has_trailing_zero(Span text) noexcept:
    """Whether any point in the text is followed by digits that end with 0. That includes `json_null.TRAILING_ZERO`."""
    cdef Py_ssize_t index
    for index in range(text.size):
        if text.data[index] == c"." and text.data[index + digits_from(text, index + 1)] == c"0":
            return True
    return False


cdef bint put_json_text(Buffer* out, Span text) except -1:
    """Pack a `JsonText` of JSON. Returns false, and writes nothing, unless it is printable ASCII."""
    cdef Buffer payload
    if not is_ascii(text) or memchr(text.data, 0x7F, text.size) != NULL:
        return False
    open_buffer(&payload)
    try:
        put_span(&payload, span_of(b"["))
        if not put_json_string(&payload, text):
            return False
        put_span(&payload, span_of(b", true]"))
        put_extension(out, JSON_TEXT_CODE, <const char*>payload.data, payload.size)
        return True
    finally:
        close_buffer(&payload)


cdef bint put_json_source(Buffer* out, Span payload) except -1:
    """Write the text. Returns false unless that is JSON, and ASCII without control characters."""
    cdef Span end = span_of(JSON_TEXT_END)
    cdef Py_ssize_t index = 0, size = out.size
    if not take_bytes(&payload, JSON_TEXT_START) or payload.size < end.size:
        return False
    payload.size -= end.size
    if not equal_bytes(Span(payload.data + payload.size, end.size), end):
        return False
    reserve(out, payload.size)
    while index < payload.size:
        if payload.data[index] == c"\\":
            index += 1
            if payload.data[index] != c'"' and payload.data[index] != c"\\":
                out.size = size
                return False
        put_byte(out, payload.data[index])
        index += 1
    return True


cdef bytes packed_document(Row row, Span value):
    """`json_null.parsed` of a packed `JSON_NULL` or `JsonText`, packed again. Raises ValueError if it cannot be."""
    cdef unsigned char code
    cdef Span payload
    cdef Buffer text, out
    open_buffer(&text)
    open_buffer(&out)
    try:
        if find_extension(value, &code, &payload) and code == JSON_TEXT_CODE and put_json_source(&text, payload):
            if put_document(&out, Span(text.data, text.size), False):
                return taken(&out)
    finally:
        close_buffer(&text)
        close_buffer(&out)
    return row.codec.pack(parsed_json(row.decoded(value)))
