# For local ids: reads and replaces single columns of events, which stay packed, and splits keys.


def column_of_events(Codec codec not None, unpack, list events not None, str name not None):
    """Each event's value in a column, or None if it lacks the column."""
    cdef bytes packed_name = codec.pack(name)
    cdef list values = []
    for event in events:
        data = slot_of(event, DATA)
        if type(data) is bytes:
            values.append(packed_value(data, packed_name, unpack))
        elif type(data) is TextRow:
            values.append(text_value(<TextRow>data, name))
        else:
            values.append(event.data.get(name))
    return values


cdef object packed_value(bytes packed, bytes packed_name, unpack):
    cdef Span rest = span_of(packed), name, value, digits
    cdef Py_ssize_t count
    cdef int64_t number
    if not take_count(&rest, MAP, &count):
        return unpack(packed).get(unpack(packed_name))
    while take_value(&rest, &name) and take_value(&rest, &value):
        if equal_bytes(name, span_of(packed_name)):
            digits = value
            if take_integer(&digits, &number):
                return number
            return None if is_nil(value) else unpack(PyBytes_FromStringAndSize(<const char*>value.data, value.size))
    return None


cdef object text_value(TextRow row, str name):
    cdef Py_ssize_t index
    for index in range(len(row.columns)):
        column, parser = row.columns[index]
        if column == name:
            text = row.texts[index]
            return None if text is None else parse_text(parser, text)
    return None


def events_with_columns(Codec codec not None, list events not None, dict columns not None):
    """See `columns.with_values`."""
    cdef list names = list(columns), values = list(columns.values()), changed = list(events), column, row
    cdef list packed_names = [codec.pack(name) for name in names]
    cdef Py_ssize_t place
    cdef Maker maker
    for place in range(len(events)):
        row = [column[place] for column in values]
        if row.count(None) == len(row):
            continue
        event = events[place]
        data = slot_of(event, DATA)
        if type(data) is bytes:
            data = repacked(codec, data, packed_names, row)
        elif type(data) is TextRow:
            data = text_row_with(<TextRow>data, names, row)
        else:
            data = None
        if data is None:
            data = dict(event.data)
            for name, value in zip(names, row):
                if value is not None:
                    data[name] = value
        maker = maker_of(type(event))
        changed[place] = maker.make(
            tuple([data if index == DATA else maker.get(event, index) for index in range(maker.count)])
        )
    return changed


cdef bytes repacked(Codec codec, bytes packed, list packed_names, list row):
    """None if it is no map of fewer than 65,536 items."""
    cdef Span rest = span_of(packed), name, value
    cdef Py_ssize_t count, index
    cdef Buffer out
    if not take_count(&rest, MAP, &count):
        return None
    open_buffer(&out)
    try:
        put_container(&out, MAP, count)
        while take_value(&rest, &name) and take_value(&rest, &value):
            put_span(&out, name)
            for index in range(len(row)):
                if row[index] is not None and equal_bytes(name, span_of(packed_names[index])):
                    codec.put_value(&out, row[index], 1)
                    break
            else:
                put_span(&out, value)
        return taken(&out)
    finally:
        close_buffer(&out)


cdef TextRow text_row_with(TextRow old, list names, list row):
    """A column without a parser is taken as it is."""
    cdef list columns = list(old.columns), texts = list(old.texts)
    cdef Py_ssize_t place, index
    for place in range(len(columns)):
        name = columns[place][0]
        for index in range(len(row)):
            if row[index] is not None and name == names[index]:
                columns[place], texts[place] = (name, None), row[index]
    return TextRow(columns, texts)


def split_keys(keys):
    """The prefixes and the numbers of keys such as `7` and `till-7`. Any other key gets no prefix, and -1."""
    cdef list prefixes = [], numbers = []
    cdef str key
    cdef Py_ssize_t start, size
    cdef int64_t number, unit
    cdef Py_UCS4 character
    for key in keys:
        size = start = len(key)
        number, unit = 0, 1
        while start > 0 and size - start < DIGITS_MAX:
            character = key[start - 1]
            if not "0" <= character <= "9":
                break
            number, unit, start = number + (<int64_t>character - 48) * unit, unit * 10, start - 1
        if start == size or (key[start] == "0" and size - start > 1) or start == 1 or (start and key[start - 1] != "-"):
            start, number = 0, -1
        prefixes.append(key[:start] if start else "")
        numbers.append(number)
    return prefixes, numbers
