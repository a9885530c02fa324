# Finds the values in MessagePack without decoding them. Each function returns false for bytes that it does not expect.

cdef enum:
    NIL = 0xC0
    ARRAY = 0x90
    MAP = 0x80

cdef enum:
    DECIMAL_CODE = 0  # in `codec.EXTENSIONS`
    DATETIME_CODE = 1
    DATE_CODE = 2
    UUID_CODE = 5
    JSON_NULL_CODE = 7
    JSON_TEXT_CODE = 8


cdef struct Span:
    # The bytes of one packed value, or those that are still to be read.
    const unsigned char* data
    Py_ssize_t size


cdef struct Time:
    double seconds
    bint whole  # it is an int, and stays one


cdef Span NIL_SPAN = Span(<const unsigned char*>b"\xc0", 1)


cdef inline Span span_of(bytes packed) noexcept:
    return Span(<const unsigned char*>PyBytes_AS_STRING(packed), PyBytes_GET_SIZE(packed))


cdef inline Span span_at(list packed_items, Py_ssize_t index) noexcept:
    """Of bytes in a list, at an index that it has."""
    return span_of(<bytes>PyList_GET_ITEM(packed_items, index))


cdef inline bint equal_bytes(Span one, Span other) noexcept:
    """Most spans are short names, for which a call of `memcmp` would take longer than the comparison."""
    cdef Py_ssize_t size = one.size
    if size != other.size:
        return False
    if 8 <= size <= 16:
        return memcmp(one.data, other.data, 8) == 0 and memcmp(one.data + size - 8, other.data + size - 8, 8) == 0
    if 4 <= size < 8:
        return memcmp(one.data, other.data, 4) == 0 and memcmp(one.data + size - 4, other.data + size - 4, 4) == 0
    return memcmp(one.data, other.data, size) == 0


cdef inline bint is_nil(Span value) noexcept:
    return value.data[0] == NIL


cdef inline bint is_text(Span value) noexcept:
    return 0xA0 <= value.data[0] <= 0xBF or 0xD9 <= value.data[0] <= 0xDB


cdef inline bint may_nest_booleans(Span value) noexcept:
    if not (MAP <= value.data[0] < 0xA0 or 0xDC <= value.data[0] <= 0xDF):
        return False
    return memchr(value.data, 0xC2, value.size) != NULL or memchr(value.data, 0xC3, value.size) != NULL


cdef inline Span text_in(Span value) noexcept:
    """The UTF-8 of a packed text."""
    cdef Py_ssize_t head = 1 if value.data[0] < 0xC0 else 1 + (1 << (value.data[0] - 0xD9))
    return Span(value.data + head, value.size - head)


cdef inline str decoded_utf8(Span utf8):
    return PyUnicode_DecodeUTF8(<const char*>utf8.data, utf8.size, NULL)


cdef inline str decoded_text(Span value):
    return decoded_utf8(text_in(value))


cdef inline bint skip_bytes(Span* rest, uint64_t size) noexcept:
    if size > <uint64_t>rest.size:
        return False
    rest.data += size
    rest.size -= size
    return True


cdef inline bint take_number(Span* rest, int width, uint64_t* number) noexcept:
    """Read an unsigned number in big-endian order."""
    cdef int index
    if rest.size < width:
        return False
    number[0] = 0
    for index in range(width):
        number[0] = number[0] << 8 | rest.data[index]
    return skip_bytes(rest, width)


cdef inline bint take_count(Span* rest, unsigned char container, Py_ssize_t* count) noexcept:
    """Read the head of an ARRAY or a MAP of fewer than 65,536 items."""
    cdef uint64_t kind, number
    if not take_number(rest, 1, &kind):
        return False
    if kind & 0xF0 == container:
        count[0] = kind & 0x0F
        return True
    if kind != (0xDC if container == ARRAY else 0xDE) or not take_number(rest, 2, &number):
        return False
    count[0] = number
    return True


cdef inline bint take_struct(Span* rest, Py_ssize_t fields) noexcept:
    cdef Py_ssize_t count
    return take_count(rest, ARRAY, &count) and count == fields


cdef unsigned char SCALAR_SIZES[256]  # by its first byte, the size of a value that has no length after it; otherwise 0


cdef void fill_scalar_sizes() noexcept:
    cdef int kind
    for kind in range(256):
        if kind < 0x80 or kind >= 0xE0 or kind in (NIL, 0xC2, 0xC3, MAP, ARRAY):
            SCALAR_SIZES[kind] = 1
        elif 0xA0 <= kind < 0xC0:
            SCALAR_SIZES[kind] = 1 + (kind & 0x1F)
        elif 0xCA <= kind <= 0xD3:
            SCALAR_SIZES[kind] = 1 + (4 << (kind - 0xCA) if kind <= 0xCB else 1 << ((kind - 0xCC) & 3))
        elif 0xD4 <= kind <= 0xD8:
            SCALAR_SIZES[kind] = 2 + (1 << (kind - 0xD4))


fill_scalar_sizes()


cdef inline bint take_value(Span* rest, Span* value) noexcept:
    """Pass over one value, with all that is nested in it."""
    cdef Py_ssize_t size = SCALAR_SIZES[rest.data[0]] if rest.size else 0
    if not size:
        return take_long_value(rest, value)
    value[0] = Span(rest.data, size)
    return skip_bytes(rest, size)


cdef bint take_long_value(Span* rest, Span* value) noexcept:
    cdef uint64_t kind, length, items = 1
    value.data = rest.data
    while items:
        items -= 1
        length = 0
        if not take_number(rest, 1, &kind):
            return False
        if SCALAR_SIZES[kind]:
            length = SCALAR_SIZES[kind] - 1
        elif kind < 0x90:  # a short map
            items += 2 * (kind & 0x0F)
        elif kind < 0xA0:  # a short array
            items += kind & 0x0F
        elif 0xC4 <= kind <= 0xC9:  # bytes, and extensions, which have a code after the length
            if not take_number(rest, 1 << ((kind - 0xC4) % 3), &length):
                return False
            length += kind >= 0xC7
        elif 0xD9 <= kind <= 0xDB:  # texts
            if not take_number(rest, 1 << (kind - 0xD9), &length):
                return False
        elif 0xDC <= kind <= 0xDF:  # arrays and maps
            if not take_number(rest, 4 if kind & 1 else 2, &length):
                return False
            items += 2 * length if kind >= 0xDE else length
            length = 0
        else:
            return False
        if not skip_bytes(rest, length):
            return False
    value.size = rest.data - value.data
    return True


cdef inline bint take_integer(Span* rest, int64_t* number) noexcept:
    """Read an int from 0 to 2**63 - 1."""
    cdef uint64_t kind, wide
    if not take_number(rest, 1, &kind):
        return False
    if kind < 0x80:
        number[0] = kind
        return True
    if not (0xCC <= kind <= 0xCF and take_number(rest, 1 << (kind - 0xCC), &wide)) or wide >> 63:
        return False
    number[0] = wide
    return True


cdef object key_in(bytes packed, bytes packed_name):
    """The value under a name in a packed dict, if it is text or an int from 0 to 2**63 - 1. Otherwise None."""
    cdef Span rest = span_of(packed), name, value
    cdef Py_ssize_t count
    cdef int64_t number
    if not take_count(&rest, MAP, &count):
        return None
    while take_value(&rest, &name) and take_value(&rest, &value):
        if equal_bytes(name, span_of(packed_name)):
            if is_text(value):
                return decoded_text(value)
            return number if take_integer(&value, &number) else None
    return None


cdef inline bint take_time(Span* rest, Time* time) noexcept:
    cdef uint64_t bits
    cdef int64_t whole
    if rest.size and rest.data[0] == 0xCB:
        if not (skip_bytes(rest, 1) and take_number(rest, 8, &bits)):
            return False
        memcpy(&time.seconds, &bits, 8)
        time.whole = False
        return True
    if not take_integer(rest, &whole) or whole >> 53:
        return False
    time[0] = Time(whole, True)
    return True


cdef inline bint as_time(object number, Time* time) except -1:
    """Convert a float, or an int that a float holds exactly."""
    if isinstance(number, float):
        time[0] = Time(PyFloat_AS_DOUBLE(number), False)
        return True
    if type(number) is not int or not 0 <= number < 1 << 53:
        return False
    time[0] = Time(number, True)
    return True


cdef inline object time_object(Time time):
    return <object><int64_t>time.seconds if time.whole else <object>time.seconds


cdef inline int put_span(Buffer* out, Span value) except -1:
    reserve(out, value.size)
    put_bytes(out, value.data, value.size)
    return 0


cdef inline int put_container(Buffer* out, unsigned char container, Py_ssize_t count) except -1:
    """Write the head of an ARRAY or a MAP."""
    reserve(out, HEAD_MAX)
    return put_count(out, container, 0xDC if container == ARRAY else 0xDE, count)


cdef inline int put_whole(Buffer* out, int64_t number) except -1:
    reserve(out, HEAD_MAX)
    put_integer(out, number)
    return 0


cdef inline int put_time(Buffer* out, Time time) except -1:
    cdef uint64_t bits
    if time.whole:
        return put_whole(out, <int64_t>time.seconds)
    reserve(out, HEAD_MAX)
    memcpy(&bits, &time.seconds, 8)
    put_head(out, 0xCB, bits, 8)
    return 0
