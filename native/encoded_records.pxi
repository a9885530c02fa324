# Records that a caller has encoded already. Reference: `decode` in rows/values.py, which takes whatever this refuses.

cdef enum:
    EXPONENT_DIGITS_MAX = 5  # fewer than DECIMAL_EXPONENT_MAX has


cdef bytes encoded_fields(const Limits* limits, bytes record, Py_ssize_t* weight):
    """Like `packed_fields`, for the canonical encoding of a dict."""
    cdef BlockText rest = block_text(record)
    cdef Buffer out
    open_buffer(&out)
    try:
        return taken(&out) if take_fields_of(&rest, limits, &out, weight) and rest.size == 0 else None
    finally:
        close_buffer(&out)


cdef bint take_fields_of(BlockText* rest, const Limits* limits, Buffer* out, Py_ssize_t* weight) except -1:
    """Read a flat record that has fields, and write them like the argument of a record operation."""
    cdef BlockText name, value
    cdef unsigned char* at
    cdef Py_ssize_t count
    if not take_container(rest, 0x80, 0xDE, &count) or count == 0:
        return False
    weight[0], name = 0, text_from(NULL, 0)
    for _ in range(count):
        if not take_encoded_field(rest, limits, &name, &value):
            return False
        reserve(out, ROW_HEAD + name.size + 2 + value.size)
        at = out.data + out.size
        set32(at, <uint32_t>(name.size + 2))
        set32(at + 4, <uint32_t>value.size)
        at = set_text(at + ROW_HEAD, name)
        at[0], at[1] = 0, c"l"
        out.size = set_text(at + 2, value) - out.data
        weight[0] += OPERATION_BYTES + value.size
    return True


cdef inline bint take_encoded_field(BlockText* rest, const Limits* limits, BlockText* name, BlockText* value) noexcept:
    """Read the field of a flat record that follows the one called `name`, or the first if that has no data."""
    if not take_row_name(rest, name) or <Py_ssize_t>name.size > limits.key_bytes:
        return False
    value[0] = rest[0]
    if not take_canonical(rest, limits.depth):
        return False
    value.size -= rest.size
    return <Py_ssize_t>value.size <= limits.value_bytes and not (limits.nested and is_map_head(value.data[0]))


cdef inline bint is_map_head(unsigned char tag) noexcept:
    return tag & 0xF0 == 0x80 or tag == 0xDE


cdef inline bint take_span(BlockText* rest, size_t size, BlockText* span) noexcept:
    if size > rest.size:
        return False
    span[0], rest[0] = text_from(rest.data, size), text_from(rest.data + size, rest.size - size)
    return True


cdef inline bint take_container(BlockText* rest, unsigned char fixed, unsigned char lead, Py_ssize_t* count) noexcept:
    """Read the shortest head of an array or a map of fewer than 65,536 items."""
    cdef BlockText head
    if rest.size and rest.data[0] & 0xF0 == fixed:
        count[0] = rest.data[0] & 0x0F
        return take_span(rest, 1, &head)
    if not (take_span(rest, 3, &head) and head.data[0] == lead):
        return False
    count[0] = <Py_ssize_t>big(head.data + 1, 2)
    return count[0] >= 16


cdef inline bint take_next_name(BlockText* rest, BlockText* name) noexcept:
    """Read a map's key of up to 255 bytes, which must sort after `name` unless that has no data."""
    cdef BlockText packed, last = name[0]
    if not (rest.size and (rest.data[0] & 0xE0 == 0xA0 or rest.data[0] == 0xD9) and take_scalar(rest, &packed)):
        return False
    name[0] = text_from(packed.data + 2, packed.size - 2) if packed.data[0] == 0xD9 else text_from(packed.data + 1, packed.size - 1)
    return last.data == NULL or text_order(last, name[0]) < 0


cdef inline bint take_row_name(BlockText* rest, BlockText* name) noexcept:
    """Like `take_next_name`, for a name that becomes part of a row key, and so must have no NUL."""
    cdef BlockText last = name[0]
    cdef size_t size = rest.data[0] ^ 0xA0 if rest.size else 0
    if is_short_ascii(rest, size):
        name[0], rest[0] = text_from(rest.data + 1, size), text_from(rest.data + 1 + size, rest.size - 1 - size)
        return last.data == NULL or name_order(last, name[0]) < 0
    return take_next_name(rest, name) and memchr(name.data, 0, name.size) == NULL


cdef inline bint is_short_ascii(const BlockText* rest, size_t size) noexcept:
    """Return whether a head of one byte is followed by `size` bytes, 1 to 31 of them, that are each from 1 to 127."""
    if not (0 < size < 32 and size < rest.size):
        return False
    cdef const unsigned char* data = rest.data + 1
    cdef uint64_t word, found = 0
    cdef size_t at = 0
    if size >= 8:
        while at + 8 < size:
            word = read64(data + at)
            found |= word | (word - <uint64_t>0x0101010101010101)
            at += 8
        word = read64(data + size - 8)
    elif size >= 4:
        word = get32(data) | <uint64_t>get32(data + size - 4) << 32
    else:
        word = data[0] | data[size // 2] << 8 | data[size - 1] << 16 | <uint64_t>0x0101010101 << 24
    return (found | word | (word - <uint64_t>0x0101010101010101)) & <uint64_t>0x8080808080808080 == 0


cdef inline bint take_scalar(BlockText* rest, BlockText* packed) noexcept:
    """Read a canonical value that is neither a container nor an extension. `rest` is not empty."""
    cdef unsigned char tag = rest.data[0]
    cdef int width = width_of(tag)
    cdef size_t size = 1 + width
    if tag & 0xE0 == 0xA0:
        size += tag & 0x1F
    elif width and (tag <= 0xC6 or tag >= 0xD9) and size <= rest.size:
        size += big(rest.data + 1, width)
    return take_span(rest, size, packed) and is_plain(packed.data, size, size)


cdef inline bint take_canonical(BlockText* rest, Py_ssize_t depth) noexcept:
    """Pass over a value that nests up to `depth` deep. False unless it is certainly canonical."""
    cdef BlockText part
    if rest.size == 0:
        return False
    cdef size_t size = rest.data[0] ^ 0xA0  # if it is a short text
    if rest.data[0] < 0x80:
        return take_span(rest, 1, &part)
    if is_short_ascii(rest, size):
        return take_span(rest, 1 + size, &part)
    return take_any_canonical(rest, depth)


cdef bint take_any_canonical(BlockText* rest, Py_ssize_t depth) noexcept:
    """Like `take_canonical`, without its shortcuts. `rest` is not empty."""
    cdef BlockText part
    cdef Py_ssize_t count
    cdef unsigned char tag = rest.data[0]
    cdef bint is_map = is_map_head(tag)
    if tag == 0xC7 or 0xD4 <= tag <= 0xD8:
        return take_extension(rest)
    if not (is_map or tag & 0xF0 == 0x90 or tag == 0xDC):
        return take_scalar(rest, &part)
    if depth <= 0 or not take_container(rest, 0x80 if is_map else 0x90, 0xDE if is_map else 0xDC, &count):
        return False
    part = text_from(NULL, 0)
    for _ in range(count):
        if (is_map and not take_next_name(rest, &part)) or not take_canonical(rest, depth - 1):
            return False
    return True


cdef bint take_extension(BlockText* rest) noexcept:
    """Pass over a value that `packed_extension` could have written."""
    cdef BlockText head, data
    cdef bint is_fixed = rest.data[0] != 0xC7
    if not take_span(rest, 2 if is_fixed else 3, &head):
        return False
    cdef size_t size = 1 << (head.data[0] - 0xD4) if is_fixed else head.data[1]
    cdef unsigned char code = head.data[head.size - 1]
    if is_fixed != (0 < size <= 16 and size & (size - 1) == 0) or not take_span(rest, size, &data):
        return False
    if code == EXT_DECIMAL:
        return is_canonical_decimal(data)
    if code == EXT_UUID:
        return size == 16
    if code == EXT_DATE:
        return size == 4 and FIRST_DAY <= <int32_t>big(data.data, 4) <= LAST_DAY
    if code == EXT_AWARE:
        if size != 16 or not -DAY_US < <int64_t>big(data.data + 8, 8) < DAY_US:
            return False
    elif code != EXT_NAIVE or size != 8:
        return False
    return FIRST_DAY * DAY_US <= <int64_t>big(data.data, 8) < (LAST_DAY + 1) * DAY_US


cdef bint is_canonical_decimal(BlockText text) noexcept:
    """Whether it has the form -120E-4."""
    cdef BlockText letter
    if not (take_whole(&text, DECIMAL_DIGITS_MAX, True) and take_span(&text, 1, &letter) and letter.data[0] == c"E"):
        return False
    return take_whole(&text, EXPONENT_DIGITS_MAX, False) and text.size == 0


cdef bint take_whole(BlockText* rest, size_t digits_max, bint has_negative_zero) noexcept:
    """Pass over the text of a whole number without leading zeros."""
    cdef BlockText part
    cdef bint is_negative = rest.size and rest.data[0] == c"-"
    cdef size_t digits = 0
    take_span(rest, is_negative, &part)
    while digits < rest.size and c"0" <= rest.data[digits] <= c"9":
        digits += 1
    if not 0 < digits <= digits_max:
        return False
    take_span(rest, digits, &part)
    return part.data[0] != c"0" or (digits == 1 and (has_negative_zero or not is_negative))
