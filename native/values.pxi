# Canonical encoding and decoding of scalars. crdtsync/rows/values.py defines the rules and handles other values.


def value_pack(value, Py_ssize_t most, unsigned char depth=0):
    """Encode None, a bool, a signed 64-bit int, a float, a str, bytes, a datetime, a date, a Decimal or a UUID.

    It also encodes lists and dicts of those, which may nest up to `depth` deep.

    Returns None for anything that needs the full encoder: other types, subclasses, NaN, lone surrogates, values of more
    than `most` bytes, a time zone that raises, and a Decimal that is infinite or beyond the limits in extensions.pxi.
    """
    cdef Buffer out
    if depth == 0:
        return packed_value(value, most)
    open_buffer(&out)
    try:
        return taken(&out) if put_canonical(&out, value, depth, most) else None
    finally:
        close_buffer(&out)


def values_pack(values, Py_ssize_t most, encode):
    """Return the encoding of each value. `encode` gets all but the scalars that `value_pack` takes."""
    return [packed_value(value, most) or encode(value) for value in values]


def values_load(list payloads not None, load):
    """Return the value of each encoding. `load` is rows.values.load, which the common scalars do not need."""
    cdef list found = []
    cdef bytes payload
    for payload in payloads:
        if payload is None:
            raise TypeError("an encoding is bytes")
        found.append(unpacked_value(load, text_of(payload), PyBytes_GET_SIZE(payload)))
    return found


cdef bytes packed_value(object value, Py_ssize_t most):
    cdef unsigned char[9] head
    cdef const char* data = NULL
    cdef Py_ssize_t size = 0
    cdef int width
    cdef bytes packed
    kind = type(value)
    if kind is str:
        try:
            data = PyUnicode_AsUTF8AndSize(value, &size)
        except UnicodeEncodeError:
            return None
        width = text_head(head, size)
    elif kind is int:
        width = int_head(head, value)
    elif kind is bytes:
        data = PyBytes_AS_STRING(<bytes>value)
        size = PyBytes_GET_SIZE(<bytes>value)
        width = sized_head(head, 0xC4, size)
    elif kind is float:
        width = float_head(head, <double>value)
    elif value is None or kind is bool:
        head[0] = 0xC0 if value is None else 0xC3 if value is True else 0xC2
        width = 1
    else:
        packed = packed_extension(value)
        return None if packed is None or PyBytes_GET_SIZE(packed) > most else packed
    if width == 0 or size > most - width:
        return None
    packed = PyBytes_FromStringAndSize(NULL, width + size)
    memcpy(PyBytes_AS_STRING(packed), head, width)
    if size:
        memcpy(PyBytes_AS_STRING(packed) + width, data, size)
    return packed


cdef inline int text_head(unsigned char* head, Py_ssize_t size) noexcept:
    if size < 32:
        head[0] = <unsigned char>(0xA0 | size)
        return 1
    return sized_head(head, 0xD9, size)


cdef int sized_head(unsigned char* head, unsigned char lead, Py_ssize_t size) noexcept:
    """Write a lead byte and a length of 1, 2 or 4 bytes. Returns their size, or 0 if the length is too large."""
    if size <= 0xFF:
        return put_lead(head, lead, <uint64_t>size, 1)
    if size <= 0xFFFF:
        return put_lead(head, lead + 1, <uint64_t>size, 2)
    if size <= <Py_ssize_t>0xFFFFFFFF:
        return put_lead(head, lead + 2, <uint64_t>size, 4)
    return 0


cdef int int_head(unsigned char* head, object value) except -1:
    """Write the shortest form of a signed 64-bit int. Returns its size, or 0 for a larger int."""
    cdef int beyond = 0
    cdef long long number = PyLong_AsLongLongAndOverflow(value, &beyond)
    if beyond:
        return 0
    if -32 <= number <= 0x7F:
        head[0] = <unsigned char>(number & 0xFF)
        return 1
    if number >= 0:
        if number <= 0xFF:
            return put_lead(head, 0xCC, <uint64_t>number, 1)
        if number <= 0xFFFF:
            return put_lead(head, 0xCD, <uint64_t>number, 2)
        return put_lead(head, 0xCE, number, 4) if number <= 0xFFFFFFFFLL else put_lead(head, 0xCF, number, 8)
    if number >= -0x80:
        return put_lead(head, 0xD0, <uint64_t>number, 1)
    if number >= -0x8000:
        return put_lead(head, 0xD1, <uint64_t>number, 2)
    return put_lead(head, 0xD2, number, 4) if number >= -0x80000000LL else put_lead(head, 0xD3, number, 8)


cdef int float_head(unsigned char* head, double value) noexcept:
    """Write a float, with -0.0 as 0.0. Returns its size, or 0 for NaN."""
    cdef uint64_t bits
    if value != value:
        return 0
    value += 0.0
    memcpy(&bits, &value, 8)
    return put_lead(head, 0xCB, bits, 8)


cdef inline int put_lead(unsigned char* head, unsigned char lead, uint64_t value, int width) noexcept:
    """Write a lead byte and the low `width` bytes of `value`, big-endian. Returns their size."""
    cdef int at
    head[0] = lead
    for at in range(width, 0, -1):
        head[at] = value & 0xFF
        value >>= 8
    return 1 + width


def registers_read(list images not None, load):
    """Return the values of encoded lwwregister rows, with None for a missing or deleted one.

    `load` is rows.values.load. It is not needed for the common scalars.
    """
    cdef list values = []
    cdef bytes image
    cdef Image row
    for image in images:
        if image is None:
            values.append(None)
            continue
        parse_kind_of(image, LATEST, &row)
        values.append(None if row.latest.deleted else unpacked_value(load, row.latest.payload, row.latest.length))
    return values


cdef object unpacked_value(load, const unsigned char* data, Py_ssize_t size):
    """Decode a payload like values.load, which is called for all but the most common types."""
    cdef unsigned char lead = data[0] if size else 0xC1
    cdef uint64_t bits
    cdef double number
    if 0xA0 <= lead <= 0xBF and size == 1 + (lead & 31):
        return PyUnicode_DecodeUTF8(<const char*>data + 1, size - 1, NULL)
    if lead == 0xD9 and size >= 2 and size == 2 + data[1]:
        return PyUnicode_DecodeUTF8(<const char*>data + 2, size - 2, NULL)
    if lead == 0xDA and size >= 3 and size == 3 + <Py_ssize_t>big(data + 1, 2):
        return PyUnicode_DecodeUTF8(<const char*>data + 3, size - 3, NULL)
    if size == 1:
        if lead < 0x80 or lead >= 0xE0:
            return <signed char>lead
        if lead == 0xC0:
            return None
        if lead == 0xC2 or lead == 0xC3:
            return lead == 0xC3
    if 0xCC <= lead <= 0xCF and size == 1 + (1 << (lead - 0xCC)):
        return big(data + 1, <int>size - 1)
    if lead == 0xCB and size == 9:
        bits = big(data + 1, 8)
        memcpy(&number, &bits, 8)
        return number
    if lead == 0xC4 and size >= 2 and size == 2 + data[1]:
        return PyBytes_FromStringAndSize(<const char*>data + 2, size - 2)
    if lead == 0xC5 and size >= 3 and size == 3 + <Py_ssize_t>big(data + 1, 2):
        return PyBytes_FromStringAndSize(<const char*>data + 3, size - 3)
    value = None
    if 0xD4 <= lead <= 0xD8 and size == 2 + (1 << (lead - 0xD4)):
        value = unpacked_extension(data[1], data + 2, size - 2)
    elif lead == 0xC7 and size >= 3 and size == 3 + data[1]:
        value = unpacked_extension(data[2], data + 3, size - 3)
    return value if value is not None else load(PyBytes_FromStringAndSize(<const char*>data, size))
