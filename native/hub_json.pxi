# Converts ordinary JSON documents to MessagePack and back, without a Python object. The references are `jsontext.loads`
# with `codec.pack`, and `codec.unpack` with msgspec's encoder. Each function returns false for what it leaves to those.

cdef extern from "Python.h":
    double PyOS_string_to_double(const char* text, char** end, PyObject* overflow_exception) except? -1.0

cdef enum:
    JSON_DEPTH_MAX = 8
    JSON_NAMES_MAX = 64  # in one object
    JSON_FLOAT_MAX = 15  # characters of a number that `jsontext.loads` always makes a float


cdef struct JsonReader:
    Span rest
    Buffer* out
    bint is_compact  # so far, `jsontext.dumps` would certainly write the same text


cdef bint put_document(Buffer* out, Span text, bint only_compact) except -1:
    """Pack the text of an object or an array. Writes nothing if it returns false."""
    cdef JsonReader reader = JsonReader(text, out, True)
    cdef Py_ssize_t size = out.size
    if text.size and text.data[0] in b"{[" and take_json(&reader, 0) and not reader.rest.size:
        if reader.is_compact or not only_compact:
            return True
    out.size = size
    return False


cdef inline bint take_character(JsonReader* reader, unsigned char character) noexcept:
    """Pass over any white space, and then over the character if it is there."""
    while reader.rest.size and reader.rest.data[0] in b" \t\n\r":
        reader.is_compact = False
        skip_bytes(&reader.rest, 1)
    return reader.rest.size and reader.rest.data[0] == character and skip_bytes(&reader.rest, 1)


cdef bint take_json(JsonReader* reader, int depth) except -1:
    if take_character(reader, c'"'):
        return take_json_string(reader)
    if take_character(reader, c"{"):
        return depth < JSON_DEPTH_MAX and take_json_container(reader, MAP, depth + 1)
    if take_character(reader, c"["):
        return depth < JSON_DEPTH_MAX and take_json_container(reader, ARRAY, depth + 1)
    reserve(reader.out, 1)
    if take_bytes(&reader.rest, b"null"):
        put_byte(reader.out, NIL)
    elif take_bytes(&reader.rest, b"false"):
        put_byte(reader.out, 0xC2)
    elif take_bytes(&reader.rest, b"true"):
        put_byte(reader.out, 0xC3)
    else:
        return take_json_number(reader)
    return True


cdef bint take_json_container(JsonReader* reader, unsigned char kind, int depth) except -1:
    """Read a MAP or an ARRAY from after its opening bracket."""
    cdef Buffer* out = reader.out
    cdef Py_ssize_t start = out.size, count = 0
    cdef Py_ssize_t names[JSON_NAMES_MAX]  # where each is in `out`
    put_container(out, kind, 0)
    while not take_character(reader, c"}" if kind == MAP else c"]"):
        if count and not take_character(reader, c","):
            return False
        if kind == MAP and not (count < JSON_NAMES_MAX and take_json_name(reader, names, count)):
            return False
        if not take_json(reader, depth):
            return False
        count += 1
    if count < 16:
        out.data[start] = kind | count
    elif count <= 0xFFFF:
        reserve(out, 2)
        memmove(out.data + start + 3, out.data + start + 1, out.size - start - 1)
        out.data[start], out.data[start + 1], out.data[start + 2] = 0xDE if kind == MAP else 0xDC, count >> 8, count & 0xFF
        out.size += 2
    return count <= 0xFFFF


cdef bint take_json_name(JsonReader* reader, Py_ssize_t* names, Py_ssize_t count) except -1:
    """Read a member's name with its colon. Returns false if one of the `count` earlier members has that name too."""
    cdef Buffer* out = reader.out
    cdef Py_ssize_t index, start = out.size
    if not (take_character(reader, c'"') and take_json_string(reader) and take_character(reader, c":")):
        return False
    for index in range(count):
        if equal_bytes(Span(out.data + names[index], out.size - start), Span(out.data + start, out.size - start)):
            return False
    names[count] = start
    return True


cdef bint take_json_string(JsonReader* reader) except -1:
    """Read a string from after its opening quote."""
    cdef Span text = Span(reader.rest.data, 0)
    cdef bint has_escapes = False
    while text.size < reader.rest.size and text.data[text.size] != c'"':
        if text.data[text.size] < c" ":
            return False
        if text.data[text.size] == c"\\":
            has_escapes = True
            text.size += 1
        text.size += 1
    if not (skip_bytes(&reader.rest, text.size + 1) and is_utf8(text)):
        return False
    if has_escapes:
        reader.is_compact = False
        return put_unescaped(reader.out, text)
    put_utf8(reader.out, <const char*>text.data, text.size)
    return True


cdef bint put_unescaped(Buffer* out, Span text) except -1:
    """Pack a string whose escapes all have two characters."""
    cdef const char* letters = b'"\\/bfnrt'
    cdef const char* meanings = b'"\\/\b\f\n\r\t'
    cdef const char* letter
    cdef Py_ssize_t index = 0
    cdef Buffer plain
    open_buffer(&plain)
    try:
        reserve(&plain, text.size)
        while index < text.size:
            if text.data[index] != c"\\":
                put_byte(&plain, text.data[index])
                index += 1
                continue
            letter = <const char*>memchr(letters, text.data[index + 1], 8)
            if letter == NULL:
                return False
            put_byte(&plain, meanings[letter - letters])
            index += 2
        put_utf8(out, <const char*>plain.data, plain.size)
        return True
    finally:
        close_buffer(&plain)


cdef bint take_json_number(JsonReader* reader) except -1:
    """Read an integer of up to DIGITS_MAX digits, or a short fraction without an exponent."""
    cdef Span text = reader.rest
    cdef Py_ssize_t sign = text.size > 0 and text.data[0] == c"-", digits = digits_from(text, sign), size = sign + digits
    cdef char fraction[JSON_FLOAT_MAX + 1]
    cdef int64_t number
    if not 0 < digits <= DIGITS_MAX or (digits > 1 and text.data[sign] == c"0"):
        return False
    if size == text.size or text.data[size] != c".":
        number = number_at(text.data + sign, digits)
        put_whole(reader.out, -number if sign else number)
        return (number or not sign) and skip_bytes(&reader.rest, size)
    digits = digits_from(text, size + 1)
    size += 1 + digits
    if not digits or size > JSON_FLOAT_MAX:
        return False
    memcpy(fraction, text.data, size)
    fraction[size], reader.is_compact = 0, False
    put_time(reader.out, Time(PyOS_string_to_double(fraction, NULL, NULL), False))
    return skip_bytes(&reader.rest, size)


cdef inline Py_ssize_t digits_from(Span text, Py_ssize_t start) noexcept:
    """Count the digits that follow each other from an offset on."""
    cdef Py_ssize_t end = start
    while end < text.size and is_digit(text.data[end]):
        end += 1
    return end - start


cdef bint is_utf8(Span text) noexcept:
    """Whether Python's strict decoder takes it."""
    cdef Py_ssize_t index = 0, size
    cdef unsigned char first
    cdef uint32_t point
    if is_ascii(text):
        return True
    while index < text.size:
        first = text.data[index]
        index += 1
        if first < 0x80:
            continue
        size = 1 if first < 0xE0 else 2 if first < 0xF0 else 3
        if not 0xC2 <= first <= 0xF4 or index + size > text.size:
            return False
        point = first & 0x3F >> size
        for _ in range(size):
            if text.data[index] & 0xC0 != 0x80:
                return False
            point = point << 6 | text.data[index] & 0x3F
            index += 1
        if size == 2 and (point < 0x800 or 0xD800 <= point <= 0xDFFF) or size == 3 and not 0x10000 <= point <= 0x10FFFF:
            return False
    return True


# -- writing JSON


cdef bint put_as_json(Buffer* out, Span* rest, int depth) except -1:
    """Write the next packed value, if it consists of dicts, lists, texts, booleans, None and ints that are not negative."""
    cdef Span value
    cdef Py_ssize_t count, index
    cdef int64_t number
    if not rest.size:
        return False
    cdef unsigned char kind = rest.data[0]
    cdef bint is_map = kind & 0xF0 == MAP or kind == 0xDE
    if is_map or kind & 0xF0 == ARRAY or kind == 0xDC:
        if depth == JSON_DEPTH_MAX or not take_count(rest, MAP if is_map else ARRAY, &count):
            return False
        put_span(out, span_of(b"{" if is_map else b"["))
        for index in range(count):
            if index:
                put_span(out, span_of(b","))
            if is_map:
                if not (take_value(rest, &value) and is_text(value) and put_json_string(out, text_in(value))):
                    return False
                put_span(out, span_of(b":"))
            if not put_as_json(out, rest, depth + 1):
                return False
        put_span(out, span_of(b"}" if is_map else b"]"))
        return True
    if not take_value(rest, &value):
        return False
    if is_text(value):
        return put_json_string(out, text_in(value))
    if kind == NIL or kind == 0xC2 or kind == 0xC3:
        put_span(out, span_of(b"null" if kind == NIL else b"false" if kind == 0xC2 else b"true"))
        return True
    if not take_integer(&value, &number):
        return False
    append_digits(out, number)
    return True


cdef bint put_json_string(Buffer* out, Span text) except -1:
    """Write a text in quotes, unless it has a control character."""
    cdef Py_ssize_t index
    reserve(out, 2 + 2 * text.size)
    put_byte(out, c'"')
    for index in range(text.size):
        if text.data[index] < c" ":
            return False
        if text.data[index] == c'"' or text.data[index] == c"\\":
            put_byte(out, c"\\")
        put_byte(out, text.data[index])
    put_byte(out, c'"')
    return True
