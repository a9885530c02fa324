# Packs a row of PostgreSQL's log or of a scan for a `packed.PackedEvent`. The reference is `codec.pack` of what
# `take_tuple` or `parse_row` reads. The common types go from the server's text to the codec's without an object between.

cdef enum:
    PACKED_MESSAGE_MAX = 65536  # a larger row is likely to be decoded anyway
    DATE_LENGTH = 10
    SECONDS_END = 19  # in the text of a time stamp

cdef object NUMERIC_PARSER = parse_numeric, UUID_PARSER = parse_uuid
cdef object DATETIME_PARSER = Datetime.fromisoformat, DATE_PARSER = _datetime.date.fromisoformat


def packed_events(resource, list columns not None, rows, version, event_type):
    """`read_events` for a scan, whose rows may have further columns at their end.

    `event_type` is `PackedEvent`; a row that cannot be packed is an ordinary event.
    """
    cdef Maker packed = maker_of(event_type), decoded = maker_of(dataclass_of(event_type))
    cdef Codec codec = event_type.compiled_codec
    cdef list events = [], parsers = [parser for _, parser in columns]
    cdef list names = [codec.pack(name) for name, _ in columns]
    cdef tuple fields = (resource, None, False, "", None, version, True)
    cdef Maker maker
    for texts in rows:
        let_others_run(len(events))
        data = packed_texts(codec, names, parsers, tuple(texts))
        maker = decoded if data is None else packed
        event = maker.make(fields)
        maker.set(event, DATA, parse_row(columns, texts[: len(columns)]) if data is None else data)
        events.append(event)
    return events


cdef bytes packed_texts(Codec codec, list packed_names, list parsers, tuple texts):
    """None if the row is left to `parse_row`."""
    cdef Buffer out
    cdef Span text
    cdef Py_ssize_t index
    if len(texts) < len(parsers):
        return None
    open_buffer(&out)
    try:
        put_container(&out, MAP, len(parsers))
        for index in range(len(parsers)):
            put_span(&out, span_at(packed_names, index))
            given, parser = texts[index], parsers[index]
            if given is None:
                put_span(&out, NIL_SPAN)
                continue
            text.data = <const unsigned char*>PyUnicode_AsUTF8AndSize(given, &text.size)
            if out.size + text.size > PACKED_MESSAGE_MAX:
                return None
            if parser is None:
                put_utf8(&out, <const char*>text.data, text.size)
            else:
                put_parsed(codec, &out, text, parser)
        return taken(&out)
    except ValueError:  # as in `packed_tuple`
        return None
    finally:
        close_buffer(&out)


cdef bytes packed_tuple(Codec codec, bytes message, Py_ssize_t at, list packed_names, list parsers):
    """The row at an offset, packed. None if it lacks a column or is damaged, which is left to `take_tuple`."""
    cdef Span rest = span_of(message)
    cdef Buffer out
    cdef Py_ssize_t index
    if rest.size > PACKED_MESSAGE_MAX or not skip_bytes(&rest, at + 2):
        return None
    open_buffer(&out)
    try:
        reserve(&out, 2 * rest.size)
        put_container(&out, MAP, len(parsers))
        for index in range(len(parsers)):
            put_span(&out, span_at(packed_names, index))
            if not put_cell(codec, &out, &rest, parsers[index]):
                return None
        return taken(&out)
    except ValueError:  # text that is not Unicode, or JSON that is nested too deeply
        return None
    finally:
        close_buffer(&out)


cdef bint put_cell(Codec codec, Buffer* out, Span* rest, parser) except -1:
    """Take the next column of a row, and pack its value."""
    cdef uint64_t kind, size
    cdef Span text
    if not take_number(rest, 1, &kind):
        return False
    if kind == c"n":
        put_span(out, NIL_SPAN)
        return True
    if kind != c"t" or not take_number(rest, 4, &size):
        return False
    text = Span(rest.data, size)
    if not skip_bytes(rest, size):
        return False
    if parser is None and is_utf8(text):
        put_utf8(out, <const char*>text.data, text.size)
    else:
        put_parsed(codec, out, text, parser)
    return True


cdef int put_parsed(Codec codec, Buffer* out, Span text, parser) except -1:
    """Pack the value that a parser makes of the server's text."""
    cdef const char* data = <const char*>text.data
    if parser is int:
        if 0 < text.size <= DIGITS_MAX and has_shape(text, b"9999999999999999999", text.size):
            return put_whole(out, number_at(text.data, text.size))
    elif parser is NUMERIC_PARSER:
        if is_plain_decimal(text):
            return put_extension(out, codec.decimal_code, data, text.size)
    elif parser is UUID_PARSER:
        if is_uuid(text):
            return put_extension(out, codec.codes[UUID], data, text.size)
    elif type(parser) is type(DATE_PARSER) and is_common_date(text):  # each use of such a method is another object
        if text.size == DATE_LENGTH and parser == DATE_PARSER:
            return put_extension(out, codec.codes[_datetime.date], data, text.size)
        if parser == DATETIME_PARSER and put_time_stamp(out, codec.datetime_code, text):
            return 0
    elif put_json_column(out, text, parser):
        return 0
    return codec.put_value(out, parse_bytes(parser, text.data, text.size), 1)


cdef inline bint is_digit(unsigned char character) noexcept:
    return c"0" <= character <= c"9"


cdef bint has_shape(Span text, const char* shape, Py_ssize_t size) noexcept:
    """Whether a text begins like the shape, in which 9 stands for a digit and x for a hexadecimal one."""
    cdef Py_ssize_t index
    cdef unsigned char character
    if text.size < size:
        return False
    for index in range(size):
        character = text.data[index]
        if shape[index] == c"9" or shape[index] == c"x":
            if not (is_digit(character) or (shape[index] == c"x" and c"a" <= character <= c"f")):
                return False
        elif character != shape[index]:
            return False
    return True


cdef inline bint is_uuid(Span text) noexcept:
    return text.size == UUID_LENGTH and has_shape(text, b"xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx", UUID_LENGTH)


cdef bint is_plain_decimal(Span text) noexcept:
    """Whether `str(Decimal(text))` is the text. A very small number would get an exponent."""
    cdef Py_ssize_t index, point = 0
    if text.size and text.data[0] == c"-":
        skip_bytes(&text, 1)
    if not text.size or has_shape(text, b"09", 2) or has_shape(text, b"0.000000", 8):
        return False
    for index in range(text.size):
        if not is_digit(text.data[index]):
            if text.data[index] != c"." or point or not 0 < index < text.size - 1:
                return False
            point = index
    return True


cdef inline bint is_common_date(Span text) noexcept:
    """Whether it begins with a year of four digits, a month and a day. The server sends no other date than a real one."""
    return has_shape(text, b"9999-99-99", DATE_LENGTH)


cdef bint put_time_stamp(Buffer* out, unsigned char code, Span text) except -1:
    """Write the text of `datetime.isoformat`. Returns false unless the time is in UTC or has no zone."""
    cdef char iso[DATETIME_MAX]
    cdef Py_ssize_t size = SECONDS_END, digits
    cdef bint is_utc = text.size > 3 and memcmp(text.data + text.size - 3, b"+00", 3) == 0
    text.size -= 3 * is_utc
    if not has_shape(text, b"9999-99-99 99:99:99", SECONDS_END):
        return False
    memcpy(iso, text.data, SECONDS_END)
    iso[DATE_LENGTH] = c"T"
    if text.size > SECONDS_END:
        digits = text.size - SECONDS_END - 1
        skip_bytes(&text, SECONDS_END)
        if not (0 < digits <= 6 and has_shape(text, b".999999", digits + 1)) or text.data[digits] == c"0":
            return False
        memcpy(iso + SECONDS_END, b".000000", 7)
        memcpy(iso + SECONDS_END, text.data, text.size)
        size += 7
    if is_utc:
        memcpy(iso + size, b"+00:00", 6)
        size += 6
    put_extension(out, code, iso, size)
    return True


cdef inline bint is_ascii(Span text) noexcept:
    """Without an early exit, the loop is vectorized."""
    cdef unsigned char bits = 0
    cdef Py_ssize_t index
    for index in range(text.size):
        bits |= text.data[index]
    return bits < 0x80
