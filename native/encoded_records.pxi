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
    cdef Py_ssize_t count
    if not take_container(rest, 0x80, 0xDE, &count) or count == 0:
        return False
    weight[0], name.data = 0, NULL
    for _ in range(count):
        if not take_next_name(rest, &name) or <Py_ssize_t>name.size > limits.key_bytes:
            return False
        value = rest[0]
        if memchr(name.data, 0, name.size) != NULL or not take_canonical(rest, limits.depth):
            return False
        value.size -= rest.size
        if <Py_ssize_t>value.size > limits.value_bytes or (limits.nested and is_map_head(value.data[0])):
            return False
        reserve(out, ROW_HEAD + name.size + 2 + value.size)
        set32(out.data + out.size, <uint32_t>(name.size + 2))
        set32(out.data + out.size + 4, <uint32_t>value.size)
        out.size += ROW_HEAD
        put_short(out, name.data, name.size)
        put_byte(out, 0)
        put_byte(out, c"l")
        put_short(out, value.data, value.size)
        weight[0] += OPERATION_BYTES + value.size
    return True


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


cdef bint take_canonical(BlockText* rest, Py_ssize_t depth) noexcept:
    """Pass over a value that nests up to `depth` deep. False unless it is certainly canonical."""
    cdef BlockText part
    cdef Py_ssize_t count
    if rest.size == 0:
        return False
    cdef unsigned char tag = rest.data[0]
    cdef bint is_map = is_map_head(tag)
    if tag == 0xC7 or 0xD4 <= tag <= 0xD8:
        return take_extension(rest)
    if not (is_map or tag & 0xF0 == 0x90 or tag == 0xDC):
        return take_scalar(rest, &part)
    if depth <= 0 or not take_container(rest, 0x80 if is_map else 0x90, 0xDE if is_map else 0xDC, &count):
        return False
    part.data = NULL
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
