# Packs a row of PostgreSQL's log for a `packed.PackedEvent`. The reference is `codec.pack` of what `take_tuple` reads.

cdef enum:
    PACKED_MESSAGE_MAX = 65536  # a larger row is likely to be decoded anyway


cdef bytes packed_tuple(Codec codec, bytes message, list columns):
    """The row of a change, packed. None if it lacks a column or is damaged, which is left to `take_tuple`."""
    cdef Span rest = span_of(message)
    cdef Buffer out
    if rest.size > PACKED_MESSAGE_MAX or not skip_bytes(&rest, TUPLE_START + 2):
        return None
    open_buffer(&out)
    try:
        reserve(&out, 2 * rest.size)
        put_container(&out, MAP, len(columns))
        for name, parser in columns:
            put_text(&out, name)
            if not put_cell(codec, &out, &rest, parser):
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
    if parser is None and is_ascii(text):
        put_utf8(out, <const char*>text.data, text.size)
    else:
        codec.put_value(out, parse_bytes(parser, text.data, text.size), 1)
    return True


cdef inline bint is_ascii(Span text) noexcept:
    """Without an early exit, the loop is vectorized."""
    cdef unsigned char bits = 0
    cdef Py_ssize_t index
    for index in range(text.size):
        bits |= text.data[index]
    return bits < 0x80
