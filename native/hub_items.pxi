# Builds the writes of a flow whose key and fields are plain columns. The reference is `outbound.items`.

from urllib.parse import unquote as _unquote

cdef enum:
    WRITE_DATA = 2  # its position in `connector.Write`
    BIGINT_DIGITS = 19


@cython.final
cdef class ItemBuilder:
    """`columns` has the column of each field, or is None if they have the same names."""

    cdef Row row
    cdef Maker writes, packed_writes
    cdef object item_type, packed_item_type, sends
    cdef tuple key_columns
    cdef bytes undo_prefix  # of the correlation ids that the gate has to see
    cdef bytes empty_key  # what stands for the empty key, which only the mapper can spell
    cdef dict columns
    cdef dict sent  # by name, whether the flow writes a field

    def __cinit__(
        self, Codec codec not None, unpack, tuple key_columns not None, dict columns, sends, tuple types, str undo_prefix,
        str empty_key,
    ):
        write_type, self.item_type, packed_write_type, self.packed_item_type = types
        self.row, self.writes, self.packed_writes = Row(codec, unpack), maker_of(write_type), maker_of(packed_write_type)
        self.key_columns, self.columns, self.sends, self.sent = key_columns, columns, sends, {}
        self.undo_prefix, self.empty_key = undo_prefix.encode(), empty_key.encode()

    def whole_records(self, keys, list rows not None, str flow_id not None, digest):
        """`OneWay._planned` for each record that is settled, and None for any other."""
        cdef list items = []
        for key, packed in zip(keys, rows):
            if packed is None or not self.row.read_published(packed) or not self.can_spell(key):
                items.append(None)
                continue
            values = self.selected(self.row)
            data, id = self.shaped(values), one_way_id(flow_id, digest, key, self.row.version)
            items.append(self.item_type(self.write(self.row, key, data, data, None, {}, id), values))
        return items

    def packed_records(self, keys, list rows not None, str flow_id not None, digest):
        """`whole_records` with a `PackedWrite` in a `PackedItem`. The flow's columns must be its fields."""
        cdef list items = []
        for key, packed in zip(keys, rows):
            write = None
            if packed is not None and self.row.read_published(packed):
                write = self.packed_write(self.row, key, packed, flow_id, digest)
            items.append(None if write is None else self.packed_item_type(write, None))
        return items

    cdef object packed_write(self, Row row, str key, bytes packed, str id, digest):
        """A `PackedWrite` of all that the flow sends of `packed`, which `row` has read. None if it cannot be one.

        With a `digest`, the write's id is made as for a one-way flow, whose own is `id`.
        """
        cdef StoredRecord record
        if self.is_undo(row.correlation) or not self.can_spell(key):
            return None
        record = StoredRecord.__new__(StoredRecord)
        record.builder, record.key, record.packed, record.id, record.digest = self, key, packed, id, digest
        fields = key, None, record, None, False, False, None, None, "", row.version, row.decoded(row.time)
        return self.packed_writes.make(fields)

    cdef bint is_undo(self, Span correlation) noexcept:
        cdef Span text
        if not is_text(correlation):
            return False
        text = text_in(correlation)
        return take_bytes(&text, self.undo_prefix)

    cdef object for_intent(self, Row row, key, dict values, dict changed, intent, ref):
        """`items.item_for_intent`. `values` are all that the flow writes, and `changed` the intent's.

        The builder must be able to spell the key.
        """
        known = self.shaped(intent.known)
        write = self.write(row, key, self.shaped(values), self.shaped(changed), ref, known, intent.id)
        return self.item_type(write, changed, "", "", intent)

    cdef object write(self, Row row, key, data, changed, ref, known, id):
        time, correlation = row.decoded(row.time), row.decoded(row.correlation)
        fields = key, self.key_data(key), data, changed, False, False, ref, known, id, row.version, time, correlation
        return self.writes.make(fields)

    cdef bint can_spell(self, str key) except -1:
        """Whether `key_parts` is right. A key with the wrong number of parts is left to `Mapper.key_data`."""
        return len(self.key_columns) == 1 or key.count("/") + 1 == len(self.key_columns)

    cdef list key_parts(self, str key):
        """`spelling.split_key`, for any key but the empty one."""
        if len(self.key_columns) == 1:
            return [key]
        return [_unquote(part) for part in key.split("/")] if "%" in key else key.split("/")

    cdef dict key_data(self, str key):
        if len(self.key_columns) == 1:
            return {self.key_columns[0]: key}
        return dict(zip(self.key_columns, self.key_parts(key)))

    cdef dict selected(self, Row row):
        """`Mapper.select`."""
        cdef dict values = {}
        cdef Py_ssize_t index
        for index in range(row.field_count):
            name = row.name_of(index)
            if self.is_sent(name):
                values[name] = row.decoded(row.fields[index].value)
        return values

    cdef bint is_sent(self, name) except -1:
        sent = self.sent.get(name)
        if sent is None:
            sent = self.sent[name] = self.sends(name)
        return sent

    cdef object column_of(self, name):
        """Of a field, or None if the flow does not write it."""
        if not self.is_sent(name):
            return None
        return name if self.columns is None else self.columns[name]

    cdef object value_of(self, Row row, str key, column):
        """What a record's write has in a column, or None."""
        cdef Py_ssize_t index
        if column in self.key_columns:
            return self.key_parts(key)[self.key_columns.index(column)]
        for index in range(row.field_count):
            if self.column_of(row.name_of(index)) == column:
                return row.decoded(row.fields[index].value)
        return None

    cdef dict shaped(self, dict values):
        """`Mapper.shape`."""
        return values if self.columns is None else {self.columns[name]: value for name, value in values.items()}


cdef str one_way_id(str flow_id, digest, str key, int64_t version):
    cdef char[17] digits
    snprintf(digits, 17, "%llx", <unsigned long long>version)
    return f"{flow_id}-{digest(key.encode())}-{digits.decode('ascii')}"


@cython.final
@cython.no_gc
cdef class StoredRecord:
    """What a `packed.PackedWrite` holds in place of its fields: the arguments of `ItemBuilder.packed_write`."""

    cdef ItemBuilder builder
    cdef str key, id
    cdef bytes packed
    cdef object digest

    cdef Row read(self):
        """The row is valid until the builder's next use."""
        self.builder.row.read_published(self.packed)
        return self.builder.row

    def unpack_into(self, write):
        """Make an ordinary `Write` of the `PackedWrite` that holds it."""
        cdef ItemBuilder builder = self.builder
        cdef Row row = self.read()
        data, correlation = builder.shaped(builder.selected(row)), row.decoded(row.correlation)
        id = self.id if self.digest is None else one_way_id(self.id, self.digest, self.key, row.version)
        write.__class__ = builder.writes.kind
        write.key_data, write.data, write.changed, write.known = builder.key_data(self.key), data, data, {}
        write.id, write.correlation = id, correlation

    cdef object value_of(self, column):
        if len(self.builder.key_columns) == 1 and self.builder.key_columns[0] == column:
            return self.key
        return self.builder.value_of(self.read(), self.key, column)


def column_values(writes, str column not None):
    """What each write has in a column of its key or its data, or None. Nothing else of a packed write is decoded."""
    cdef list values = []
    if is_unread(writes):
        return (<NewRows>writes).values_of(column)
    for write in writes:
        data = slot_of(write, WRITE_DATA)
        if type(data) is StoredRecord:
            values.append((<StoredRecord>data).value_of(column))
        else:
            values.append(write.key_data[column] if column in write.key_data else write.data.get(column))
    return values


def plain_numbers(writes, str column not None):
    """The `column_values` as numbers. None unless each is spelled as a database would spell a generated id."""
    if is_unread(writes) and column in (<NewRows>writes).builder.key_columns:
        return (<NewRows>writes).plain_keys((<NewRows>writes).builder.key_columns.index(column))
    cdef list numbers = column_values(writes, column)
    cdef Py_ssize_t index
    cdef uint64_t number
    for index in range(len(numbers)):
        number = plain_number(numbers[index])
        if not number:
            return None
        numbers[index] = number
    return numbers


cdef uint64_t plain_number(value) except? 0:
    """0 unless the value's text is that of a positive number of at most `BIGINT_DIGITS` digits."""
    cdef Span digits
    text = value if type(value) is str else str(value)
    if not PyUnicode_IS_ASCII(text):
        return 0
    digits.data = <const unsigned char*>PyUnicode_AsUTF8AndSize(text, &digits.size)
    return plain_digits(digits)


cdef uint64_t plain_digits(Span digits) noexcept:
    cdef Py_ssize_t index
    cdef uint64_t number = 0
    if not 0 < digits.size <= BIGINT_DIGITS or digits.data[0] == c"0":
        return 0
    for index in range(digits.size):
        if not is_digit(digits.data[index]):
            return 0
        number = 10 * number + (digits.data[index] - c"0")
    return number


def changed_since(keys, list rows not None, dict versions not None, read_version):
    """See `stored.changed_since`."""
    return {key for key, row in zip(keys, rows) if version_of(row, read_version) > <int64_t>versions.get(key, 0)}


cdef int64_t version_of(bytes row, read_version) except? -1:
    cdef Span rest = span_of(b"" if row is None else row)
    cdef Py_ssize_t count
    cdef int64_t version
    if take_mark(&rest) and take_count(&rest, ARRAY, &count) and take_integer(&rest, &version):
        return version
    return read_version(row)


def unchanged_since(list changes not None, list rows not None, read_version):
    """The keys of the changes whose records' rows have no later version."""
    return [change.key for change, row in zip(changes, rows) if version_of(row, read_version) <= change.version]
