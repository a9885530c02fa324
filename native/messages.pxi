# Protobuf's wire format, and the requests of a client. See proto/data.proto.
#
# A message object costs microseconds to make or read, which is more than the work that most operations, queries and
# elements stand for. So those parts of a message are bytes from end to end. The generated code handles the others.

cdef enum:
    WIRE_VARINT = 0
    WIRE_FIXED64 = 1
    WIRE_LENGTH = 2
    WIRE_FIXED32 = 5
    # A tag is a field's number times eight, plus its wire type.
    TAG_BUCKET = 0x0A  # of ApplyRequest and ReadRequest
    TAG_INSTANCE = 0x79
    TAG_OPERATIONS = 0x12  # of ApplyRequest
    TAG_REQUEST_ID = 0x1A
    TAG_SYNC = 0x20
    TAG_AFTER = 0x2A
    TAG_WITHOUT_TOKEN = 0x30
    TAG_QUERIES = 0x12  # of ReadRequest
    TAG_WANTS_PACKED = 0x20
    TAG_WANTS_TOKEN = 0x28
    TAG_PLACE = 0x0A  # of Operation and Query
    TAG_VERB = 0x12
    TAG_ARGUMENT = 0x1A
    TAG_ARGUMENTS = 0x22
    TAG_KEY = 0x0A  # of Place, Item and an entry of Fields
    TAG_PATH = 0x12
    TAG_TYPE = 0x1A
    TAG_EACH = 0x0A  # the repeated field of Values, Fields, Elements, Objects, ReadResponse and ScanResponse
    TAG_NONE = 0x08  # of Value
    TAG_BOOLEAN = 0x10
    TAG_INTEGER = 0x18
    TAG_TEXT = 0x32
    TAG_LIST = 0x42
    TAG_TUPLE = 0x4A
    TAG_SET = 0x52
    TAG_DICT = 0x5A
    TAG_PACKED = 0x7A


# -- reading


cdef struct Span:
    const unsigned char* at
    const unsigned char* end


cdef inline Span span_over(bytes data) noexcept:
    cdef Span span
    span.at, span.end = text_of(data), text_of(data) + PyBytes_GET_SIZE(data)
    return span


cdef inline bytes span_bytes(Span span):
    return PyBytes_FromStringAndSize(<const char*>span.at, span.end - span.at)


cdef inline str span_text(Span span):
    return PyUnicode_DecodeUTF8(<const char*>span.at, span.end - span.at, NULL)


cdef inline bint take_number(Span* span, uint64_t* value) noexcept:
    """Read a varint. Returns False if there is none, or if it has more than 64 bits."""
    cdef int shift = 0
    cdef unsigned char byte
    value[0] = 0
    while span.at < span.end and shift < 64:
        byte = span.at[0]
        span.at += 1
        value[0] |= <uint64_t>(byte & 0x7F) << shift
        if byte < 0x80:
            return shift < 63 or byte < 2
        shift += 7
    return False


cdef inline bint take_wire_field(Span* span, uint64_t* tag, uint64_t* number, Span* content) noexcept:
    """Read the next field: a varint into `number`, and any other into `content`. Returns False if it is malformed."""
    number[0] = 0
    if not take_number(span, tag) or tag[0] < 8:
        return False
    if tag[0] & 7 == WIRE_VARINT:
        content.at = content.end = span.at
        return take_number(span, number)
    if tag[0] & 7 == WIRE_FIXED64 or tag[0] & 7 == WIRE_FIXED32:
        number[0] = 8 if tag[0] & 7 == WIRE_FIXED64 else 4
    elif tag[0] & 7 != WIRE_LENGTH or not take_number(span, number):
        return False
    if number[0] > <uint64_t>(span.end - span.at):
        return False
    content.at, content.end = span.at, span.at + number[0]
    span.at = content.end
    return True


cdef inline bint take_content(Span* span, unsigned char wanted, Span* content) noexcept:
    """Read the next field if it is well-formed and has this tag. Otherwise read nothing, and return False."""
    cdef Span ahead = span[0]
    cdef uint64_t tag, size
    if span.at == span.end or span.at[0] != wanted or not take_wire_field(&ahead, &tag, &size, content):
        return False
    span[0] = ahead
    return True


cdef inline uint64_t fixed64_of(Span content) noexcept:
    return get32(content.at) | <uint64_t>get32(content.at + 4) << 32


cdef inline int64_t unzigzagged(uint64_t number) noexcept:
    return <int64_t>(number >> 1) ^ -<int64_t>(number & 1)


# -- writing


cdef inline Py_ssize_t open_field(Buffer* out, unsigned char tag) except -1:
    """Begin a field whose length is not known yet. Returns the argument of `close_field`."""
    reserve(out, 2)
    put_byte(out, tag)
    put_byte(out, 0)
    return out.size


cdef inline int close_field(Buffer* out, Py_ssize_t start) except -1:
    cdef Py_ssize_t size = out.size - start, more = varint_size(size) - 1
    if more:
        reserve(out, more)
        memmove(out.data + start + more, out.data + start, size)
        out.size += more
    set_varint(out.data + start - 1, size)
    return 0


cdef inline int put_field(Buffer* out, unsigned char tag, const unsigned char* data, Py_ssize_t size) except -1:
    reserve(out, 1 + VARINT_MAX + size)
    put_byte(out, tag)
    put(out, size)
    put_bytes(out, data, size)
    return 0


cdef int put_content(Buffer* out, unsigned char tag, content) except -1:
    """Write a field with a str or bytes."""
    cdef Py_ssize_t size = 0
    cdef const char* text
    if isinstance(content, str):
        text = utf8_of(content, &size)
        return put_field(out, tag, <const unsigned char*>text, size)
    if not isinstance(content, bytes):
        raise TypeError("a field has a str or bytes")
    return put_field(out, tag, text_of(<bytes>content), PyBytes_GET_SIZE(content))


cdef inline int put_encoded(Buffer* out, bytes data) except -1:
    if data is None:
        raise TypeError("encoded fields are bytes")
    reserve(out, PyBytes_GET_SIZE(data))
    put_bytes(out, text_of(data), PyBytes_GET_SIZE(data))
    return 0


cdef inline int put_integer(Buffer* out, long long number) except -1:
    reserve(out, 1 + VARINT_MAX)
    put_byte(out, TAG_INTEGER)
    put(out, (<uint64_t>number << 1) ^ <uint64_t>(number >> 63))
    return 0


cdef inline int put_if_true(Buffer* out, unsigned char tag, bint truth) except -1:
    if truth:
        reserve(out, 2)
        put_byte(out, tag)
        put_byte(out, 1)
    return 0


def field_pack(unsigned char tag, content):
    """Encode a field that has text, bytes or an encoded message."""
    cdef Buffer out
    open_buffer(&out)
    try:
        put_content(&out, tag, content)
        return taken(&out)
    finally:
        close_buffer(&out)


# -- requests. `type_names` has the name for each type byte


cdef int put_place(Buffer* out, PlaceState place, dict type_names) except -1:
    if place is None:
        raise TypeError("a place is required")
    cdef Py_ssize_t start = open_field(out, TAG_PLACE)
    put_content(out, TAG_KEY, place.name)
    for field in place.fields:
        put_content(out, TAG_PATH, field)
    if place.code:
        put_content(out, TAG_TYPE, type_names[place.code])
    return close_field(out, start)


cdef int put_argument(Buffer* out, verb, argument) except -1:
    cdef Py_ssize_t start = open_field(out, TAG_ARGUMENTS if type(argument) is list else TAG_ARGUMENT), each
    if type(argument) is list:
        for payload in <list>argument:
            each = open_field(out, TAG_EACH)
            put_content(out, TAG_PACKED, payload)
            close_field(out, each)
    elif type(argument) is int:
        put_integer(out, argument)
    else:
        put_content(out, TAG_TEXT if verb.takes == "field" else TAG_PACKED, argument)
    return close_field(out, start)


def operations_pack(dict type_names not None, operations):
    """Encode (verb, place, argument) triples as the `operations` of an ApplyRequest."""
    cdef Buffer out
    cdef Py_ssize_t start
    open_buffer(&out)
    try:
        for verb, place, argument in operations:
            start = open_field(&out, TAG_OPERATIONS)
            put_place(&out, place, type_names)
            put_content(&out, TAG_VERB, verb.name)
            if argument is not None:
                put_argument(&out, verb, argument)
            close_field(&out, start)
        return taken(&out)
    finally:
        close_buffer(&out)


def apply_pack(bucket, bytes operations not None, request_id, bint sync=False, bint with_token=True):
    """Encode an ApplyRequest from encoded operations."""
    cdef Buffer out
    open_buffer(&out)
    try:
        put_content(&out, TAG_BUCKET, bucket)
        put_content(&out, TAG_REQUEST_ID, request_id)
        put_if_true(&out, TAG_SYNC, sync)
        put_if_true(&out, TAG_WITHOUT_TOKEN, not with_token)
        put_encoded(&out, operations)
        return taken(&out)
    finally:
        close_buffer(&out)


def read_pack(dict type_names not None, bucket, places, bytes what not None, bint with_token):
    """Encode a ReadRequest that asks the same about each place. `what` is an encoded Query without its place."""
    cdef Buffer out
    cdef Py_ssize_t start
    open_buffer(&out)
    try:
        put_content(&out, TAG_BUCKET, bucket)
        for place in places:
            start = open_field(&out, TAG_QUERIES)
            put_place(&out, place, type_names)
            put_encoded(&out, what)
            close_field(&out, start)
        put_if_true(&out, TAG_WANTS_PACKED, True)
        put_if_true(&out, TAG_WANTS_TOKEN, with_token)
        return taken(&out)
    finally:
        close_buffer(&out)
