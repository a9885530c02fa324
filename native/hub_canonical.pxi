# Rewrites packed values in the store's canonical encoding, which `update_many` takes without decoding it. The reference
# is `rows.values.encode` of the decoded values. Each function returns false for a value that is left to that.

cdef enum:
    CANONICAL_DEPTH_MAX = 8
    CANONICAL_NAMES_MAX = 256  # in one dict
    CANONICAL_DIGITS_MAX = 100  # of a decimal

cdef enum StoreExtension:
    # As in docs/reference/store-format.md.
    NAIVE_TIME_STAMP = 3
    AWARE_TIME_STAMP = 4
    STORE_DECIMAL = 5
    STORE_UUID = 6
    STORE_DATE = 7


cdef struct Member:
    Span name
    Span value


cdef bytes canonical_values(Row row):
    """All values of a record as a dict, or None."""
    cdef Buffer out
    open_buffer(&out)
    try:
        return taken(&out) if put_canonical_values(&out, row) else None
    finally:
        close_buffer(&out)


cdef bint put_canonical_values(Buffer* out, Row row) except -1:
    """`JSON_NULL` and a `JsonText` are written as what a record's map has for them."""
    cdef Member members[CANONICAL_NAMES_MAX]
    cdef Py_ssize_t index
    cdef unsigned char code
    cdef Span value, text
    if not 0 < row.field_count <= CANONICAL_NAMES_MAX:
        return False
    for index in range(row.field_count):
        value = row.fields[index].value
        if find_extension(value, &code, &text) and (code == JSON_NULL_CODE or code == JSON_TEXT_CODE):
            try:
                value = row.keep(packed_document(row, value))
            except ValueError:  # text that is not Unicode, or a document that is nested too deeply
                return False
        members[index] = Member(row.fields[index].name, value)
    return put_members(out, members, row.field_count, 0)


cdef bint put_members(Buffer* out, Member* members, Py_ssize_t count, int depth) except -1:
    """Write a dict, sorted by name."""
    cdef Py_ssize_t index, place
    cdef Member member
    for index in range(count):
        member, place = members[index], index
        if not is_text(member.name):
            return False
        while place and sorts_before(text_in(member.name), text_in(members[place - 1].name)):
            members[place] = members[place - 1]
            place -= 1
        members[place] = member
    put_container(out, MAP, count)
    for index in range(count):
        put_span(out, members[index].name)
        if not put_canonical(out, members[index].value, depth + 1):
            return False
    return True


cdef inline bint sorts_before(Span one, Span other) noexcept:
    cdef Py_ssize_t index
    for index in range(min(one.size, other.size)):
        if one.data[index] != other.data[index]:
            return one.data[index] < other.data[index]
    return one.size < other.size


cdef bint put_canonical(Buffer* out, Span value, int depth) except -1:
    cdef unsigned char kind = value.data[0], code
    cdef Span text = value
    cdef Time real
    if kind & 0xF0 == MAP or kind == 0xDE:
        return depth < CANONICAL_DEPTH_MAX and put_canonical_dict(out, value, depth)
    if kind & 0xF0 == ARRAY or kind == 0xDC:
        return depth < CANONICAL_DEPTH_MAX and put_canonical_list(out, value, depth)
    if find_extension(value, &code, &text):
        return put_canonical_extension(out, code, text)
    if kind == 0xCB:
        if not take_time(&text, &real) or real.seconds != real.seconds:
            return False
        put_time(out, Time(0.0 if real.seconds == 0 else real.seconds, False))  # without the sign of -0.0
        return True
    if kind == 0xCA or kind == 0xDD or kind == 0xDF:
        return False
    put_span(out, value)
    return True


cdef bint put_canonical_dict(Buffer* out, Span rest, int depth) except -1:
    cdef Member members[CANONICAL_NAMES_MAX]
    cdef Py_ssize_t count, index
    if not take_count(&rest, MAP, &count) or count > CANONICAL_NAMES_MAX:
        return False
    for index in range(count):
        if not (take_value(&rest, &members[index].name) and take_value(&rest, &members[index].value)):
            return False
    return put_members(out, members, count, depth)


cdef bint put_canonical_list(Buffer* out, Span rest, int depth) except -1:
    cdef Py_ssize_t count
    cdef Span item
    if not take_count(&rest, ARRAY, &count):
        return False
    put_container(out, ARRAY, count)
    for _ in range(count):
        if not (take_value(&rest, &item) and put_canonical(out, item, depth + 1)):
            return False
    return True


cdef bint put_canonical_extension(Buffer* out, unsigned char code, Span text) except -1:
    cdef unsigned char data[16]
    if code == DECIMAL_CODE:
        return put_canonical_decimal(out, text)
    if code == DATETIME_CODE:
        return put_canonical_time_stamp(out, text)
    if code == DATE_CODE and text.size == DATE_LENGTH and is_common_date(text):
        set_big_endian(data, 4, days_since_1970(text))
        put_extension(out, STORE_DATE, <const char*>data, 4)
        return True
    if code == UUID_CODE and is_uuid(text):
        set_uuid(data, text)
        put_extension(out, STORE_UUID, <const char*>data, 16)
        return True
    return False


cdef bint put_canonical_decimal(Buffer* out, Span text) except -1:
    """Write -0.0120 as -120E-4."""
    cdef char digits[CANONICAL_DIGITS_MAX + 8]
    cdef Py_ssize_t index, sign = text.size > 0 and text.data[0] == c"-", size = sign, places = 0
    if text.size > CANONICAL_DIGITS_MAX or not is_plain_decimal(text):
        return False
    digits[0] = c"-"
    for index in range(sign, text.size):
        if text.data[index] == c".":
            places = text.size - index - 1
        elif text.data[index] != c"0" or size > sign or index == text.size - 1:
            digits[size] = text.data[index]
            size += 1
    memcpy(digits + size, b"E-", 2)
    size += 2 if places else 1
    set_digits(digits + size, 2 if places > 9 else 1, places)
    put_extension(out, STORE_DECIMAL, digits, size + (2 if places > 9 else 1))
    return True


cdef bint put_canonical_time_stamp(Buffer* out, Span text) except -1:
    """Write the microseconds of its local time since 1970, and then those of its offset if it has one."""
    cdef unsigned char data[16]
    cdef int64_t seconds, microseconds = 0, offset
    if not has_shape(text, b"9999-99-99T99:99:99", SECONDS_END):
        return False
    seconds = 86400 * days_since_1970(text) + 60 * minutes_at(text.data + 11) + number_at(text.data + 17, 2)
    skip_bytes(&text, SECONDS_END)
    if has_shape(text, b".999999", 7):
        microseconds = number_at(text.data + 1, 6)
        skip_bytes(&text, 7)
    set_big_endian(data, 8, 1_000_000 * seconds + microseconds)
    if not text.size:
        put_extension(out, NAIVE_TIME_STAMP, <const char*>data, 8)
        return True
    if text.size != 6 or not (has_shape(text, b"+99:99", 6) or has_shape(text, b"-99:99", 6)):
        return False
    offset = 60_000_000 * minutes_at(text.data + 1)
    set_big_endian(data + 8, 8, -offset if text.data[0] == c"-" else offset)
    put_extension(out, AWARE_TIME_STAMP, <const char*>data, 16)
    return True


cdef inline int64_t number_at(const unsigned char* digits, int width) noexcept:
    cdef int64_t number = 0
    cdef int index
    for index in range(width):
        number = 10 * number + (digits[index] - c"0")
    return number


cdef inline int64_t minutes_at(const unsigned char* clock) noexcept:
    """Of a text such as 13:45."""
    return 60 * number_at(clock, 2) + number_at(clock + 3, 2)


cdef int64_t days_since_1970(Span date) noexcept:
    """The years are counted from March, so that a leap day ends its year."""
    cdef int64_t month = number_at(date.data + 5, 2), year = number_at(date.data, 4) - (month <= 2)
    cdef int64_t in_year = (153 * ((month + 9) % 12) + 2) // 5 + number_at(date.data + 8, 2) - 1
    return 365 * year + year // 4 - year // 100 + year // 400 + in_year - 719468


cdef inline void set_big_endian(unsigned char* data, int width, int64_t number) noexcept:
    cdef int index
    for index in range(width):
        data[index] = <unsigned char>(<uint64_t>number >> 8 * (width - 1 - index))


cdef void set_uuid(unsigned char* data, Span text) noexcept:
    cdef Py_ssize_t index, digits = 0
    cdef unsigned char character, digit
    for index in range(text.size):
        character = text.data[index]
        if character != c"-":
            digit = character - c"0" if is_digit(character) else character - c"a" + 10
            data[digits // 2] = data[digits // 2] | digit if digits % 2 else digit << 4
            digits += 1
