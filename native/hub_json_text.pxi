# Reads a packed `JsonText` without making one. crdtsync/hub/store/codec.py defines its payload: ["the text", true].

from crdtsync.hub.kit import json_null as _json_null, jsontext as _jsontext

cdef object parsed_json = _json_null.parsed, load_json = _jsontext.loads
cdef bytes JSON_TEXT_START = b'["', JSON_TEXT_END = b'", true]'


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


cdef object document_of(Row row, Span value):
    """`json_null.parsed` of a packed `JSON_NULL` or `JsonText`, unless that is nested deeply."""
    cdef unsigned char code
    cdef Span payload
    cdef Buffer text
    open_buffer(&text)
    try:
        if find_extension(value, &code, &payload) and code == JSON_TEXT_CODE and put_json_source(&text, payload):
            return load_json(taken(&text))
    except ValueError:
        pass
    finally:
        close_buffer(&text)
    return parsed_json(row.decoded(value))
