# Words, numbers, payloads and replies. Reference: crdtsync/redis/text.py and replies.py.

from crdtsync import kernels as _kernels
from crdtsync.redis import replies as _replies

cdef object value_pack = _kernels.value_pack
cdef bytes OK = _replies.OK, ZERO = _replies.ZERO, ONE = _replies.ONE
cdef int64_t NO_INTEGER = -(<int64_t>1 << 62)  # has more than DIGITS_MAX digits

cdef enum:
    DIGITS_MAX = 18  # any number of so many digits fits in 64 bits
    DECIMAL_BYTES_MAX = 40  # so few digits cannot leave the range of floats


cdef inline const unsigned char* text_of(bytes data) noexcept:
    return <const unsigned char*>PyBytes_AS_STRING(data)


cdef int64_t natural_at(const unsigned char* text, Py_ssize_t size) noexcept:
    """Return the number that these digits spell without a leading zero, or -1."""
    cdef int64_t number = 0
    cdef Py_ssize_t at
    if not 0 < size <= DIGITS_MAX or (size > 1 and text[0] == c"0"):
        return -1
    for at in range(size):
        if not c"0" <= text[at] <= c"9":
            return -1
        number = 10 * number + (text[at] - c"0")
    return number


cdef inline bint is_word(bytes data, const char* word) except -1:
    """Return whether the bytes spell a word of capital letters, in any case."""
    cdef Py_ssize_t at, size = strlen(word)
    if len(data) != size:
        return False
    for at in range(size):
        if text_of(data)[at] & 0xDF != word[at]:
            return False
    return True


cdef inline bint is_ascii(bytes data) noexcept:
    cdef unsigned char bits = 0
    cdef Py_ssize_t at
    for at in range(PyBytes_GET_SIZE(data)):
        bits |= text_of(data)[at]
    return bits < 0x80


cdef object untyped(bytes data):
    """Like `text.untyped`."""
    if data and 0x80 <= text_of(data)[0] <= 0xBF:  # as in a pickle; it saves an exception
        return data
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


cdef int64_t integer_at(const unsigned char* text, Py_ssize_t size) noexcept:
    """Return the integer that this text spells, or NO_INTEGER."""
    cdef bint is_negative = size and text[0] == c"-"
    cdef int64_t number = natural_at(text + is_negative, size - is_negative)
    return NO_INTEGER if number < is_negative else -number if is_negative else number


cdef double decimal_of(bytes data) except? -1:
    """Return the number that a short text such as 7 or -1.50 spells, or NAN. Reference: `floats.float_of`."""
    cdef const unsigned char* text = text_of(data)
    cdef Py_ssize_t at, digits = 0, points = 0
    if len(data) > DECIMAL_BYTES_MAX:
        return NAN
    for at in range(len(data)):
        digits += c"0" <= text[at] <= c"9"
        points += text[at] == c"."
    return float(data) if digits and points <= 1 and digits + points + (text[0] == c"-") == len(data) else NAN


cdef inline bint is_binary(const Latest* register) noexcept:
    return not register.deleted and register.length and 0xC4 <= register.payload[0] <= 0xC6


cdef Py_ssize_t data_start(const Latest* register) noexcept:
    """Return where the data begin in the payload of a register that holds a str or bytes. Otherwise return 0."""
    cdef unsigned char lead = 0 if register.deleted or not register.length else register.payload[0]
    cdef Py_ssize_t start = 0xA0 <= lead <= 0xBF
    if is_binary(register) or 0xD9 <= lead <= 0xDB:
        start = 1 + (1 << (lead - (0xC4 if is_binary(register) else 0xD9)))
    return start if start <= register.length else 0


cdef bytes joined(bytes first, bytes second, const char* end=b"", Py_ssize_t end_size=0):
    """Concatenate with one allocation."""
    cdef Py_ssize_t at = len(first), size = len(second)
    cdef bytes whole = PyBytes_FromStringAndSize(NULL, at + size + end_size)
    memcpy(PyBytes_AS_STRING(whole), text_of(first), at)
    memcpy(PyBytes_AS_STRING(whole) + at, text_of(second), size)
    memcpy(PyBytes_AS_STRING(whole) + at + size, end, end_size)
    return whole


cdef bytes line(unsigned char mark, int64_t number, const unsigned char* data):
    """Encode an integer reply, or with `data` a bulk string of `number` bytes."""
    cdef unsigned char[24] text
    cdef Py_ssize_t start = 22, size
    cdef int64_t rest = abs(number)
    cdef bytes reply
    if data == NULL and 0 <= number <= 1:
        return ONE if number else ZERO
    text[22], text[23] = c"\r", c"\n"
    while rest or start == 22:
        start -= 1
        text[start], rest = c"0" + rest % 10, rest // 10
    if number < 0:
        start -= 1
        text[start] = c"-"
    start -= 1
    text[start], size = mark, 24 - start
    reply = PyBytes_FromStringAndSize(NULL, size + (0 if data == NULL else number + 2))
    memcpy(PyBytes_AS_STRING(reply), text + start, size)
    if data != NULL:
        memcpy(PyBytes_AS_STRING(reply) + size, data, number)
        memcpy(PyBytes_AS_STRING(reply) + size + number, text + 22, 2)
    return reply
