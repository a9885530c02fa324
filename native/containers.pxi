# Canonical encoding of lists and dicts, such as the values of a JSON column. Reference: `encode` in rows/values.py.


cdef bint put_canonical(Buffer* out, value, Py_ssize_t depth, Py_ssize_t end) except -1:
    """Append a scalar, or lists and dicts that nest up to `depth` deep, without passing the offset `end`.

    False: the full encoder is needed, and `out` may have a part of the value.
    """
    cdef const char* text
    cdef Py_ssize_t size = 0
    cdef int width
    cdef bytes packed
    kind = type(value)
    reserve(out, 9)
    if kind is int:
        width = int_head(out.data + out.size, value)
        out.size += width
        return width > 0 and out.size <= end
    if kind is str:
        try:
            text = utf8_of(value, &size)
        except UnicodeEncodeError:
            return False
        out.size += text_head(out.data + out.size, size)
        return put_within(out, <const unsigned char*>text, size, end)
    if kind is list:
        return depth > 0 and put_items(out, tuple(<list>value), depth - 1, end)  # a copy keeps its length
    if kind is dict:
        return depth > 0 and put_fields(out, <dict>value, depth - 1, end)
    packed = packed_value(value, end - out.size)
    return packed is not None and put_within(out, text_of(packed), PyBytes_GET_SIZE(packed), end)


cdef inline bint put_within(Buffer* out, const unsigned char* data, Py_ssize_t size, Py_ssize_t end) except -1:
    if size > end - out.size:
        return False
    reserve(out, size)
    put_short(out, data, size)
    return True


cdef inline const char* utf8_of(text, Py_ssize_t* size) except NULL:
    """Like PyUnicode_AsUTF8AndSize, but without a call for ASCII."""
    if not PyUnicode_IS_ASCII(text):
        return PyUnicode_AsUTF8AndSize(text, size)
    size[0] = PyUnicode_GET_LENGTH(text)
    return <const char*>PyUnicode_DATA(text)


cdef bint put_items(Buffer* out, tuple items, Py_ssize_t depth, Py_ssize_t end) except -1:
    out.size += container_head(out.data + out.size, 0x90, 0xDC, len(items))
    for item in items:
        if not put_canonical(out, item, depth, end):
            return False
    return out.size <= end


cdef bint put_fields(Buffer* out, dict fields, Py_ssize_t depth, Py_ssize_t end) except -1:
    cdef list names = list(fields)
    for name in names:
        if type(name) is not str:
            return False
    names.sort()
    out.size += container_head(out.data + out.size, 0x80, 0xDE, len(names))
    for name in names:
        if not (put_canonical(out, name, depth, end) and put_canonical(out, fields.get(name, DECLINED), depth, end)):
            return False
    return out.size <= end


cdef inline int container_head(unsigned char* head, unsigned char fixed, unsigned char lead, Py_ssize_t count) noexcept:
    """Write the head of an array or a map. Returns its size."""
    if count < 16:
        head[0] = <unsigned char>(fixed | count)
        return 1
    return put_lead(head, lead, count, 2) if count <= 0xFFFF else put_lead(head, lead + 1, count, 4)
