# Builds the writes of a flow whose key and fields are plain columns. The reference is `outbound.items`.


@cython.final
cdef class ItemBuilder:
    """`columns` has the column of each field, or is None if they have the same names."""

    cdef Row row
    cdef Maker writes
    cdef object key_column, item_type, sends
    cdef dict columns
    cdef dict sent  # by name, whether the flow writes a field

    def __cinit__(self, Codec codec not None, unpack, key_column, dict columns, sends, write_type, item_type):
        self.row, self.writes, self.item_type = Row(codec, unpack), maker_of(write_type), item_type
        self.key_column, self.columns, self.sends, self.sent = key_column, columns, sends, {}

    def whole_records(self, keys, list rows not None, str flow_id not None, digest):
        """`OneWay._planned` for each record that is settled, and None for any other."""
        return [self.whole_record(key, packed, flow_id, digest) for key, packed in zip(keys, rows)]

    def packed_records(self, keys, list rows not None, str flow_id not None, digest, write_type, item_type):
        """`whole_records` with a `PackedWrite` in a `PackedItem`. The flow's columns must be its fields."""
        cdef Maker writes = maker_of(write_type)
        cdef Row row = self.row
        cdef StoredRecord record
        cdef list items = []
        for key, packed in zip(keys, rows):
            if packed is None or not row.read_published(packed):
                items.append(None)
                continue
            record = StoredRecord.__new__(StoredRecord)
            record.builder, record.key, record.packed, record.flow_id, record.digest = self, key, packed, flow_id, digest
            fields = key, None, record, None, False, False, None, None, "", row.version, row.decoded(row.time)
            items.append(item_type(writes.make(fields), None))
        return items

    cdef object whole_record(self, str key, bytes packed, str flow_id, digest):
        cdef Row row = self.row
        cdef char[17] version
        if packed is None or not row.read_published(packed):
            return None
        cdef dict values = self.selected(row)
        data = self.shaped(values)
        snprintf(version, 17, "%llx", <unsigned long long>row.version)
        id = f"{flow_id}-{digest(key.encode())}-{version.decode('ascii')}"
        return self.item_type(self.write(row, key, data, data, None, {}, id), values)

    cdef object for_intent(self, Row row, key, dict values, dict changed, intent, ref):
        """`items.item_for_intent`. `values` are all that the flow writes, and `changed` the intent's."""
        known = self.shaped(intent.known)
        write = self.write(row, key, self.shaped(values), self.shaped(changed), ref, known, intent.id)
        return self.item_type(write, changed, "", "", intent)

    cdef object write(self, Row row, key, data, changed, ref, known, id):
        time, correlation = row.decoded(row.time), row.decoded(row.correlation)
        key_data = {self.key_column: key}
        fields = key, key_data, data, changed, False, False, ref, known, id, row.version, time, correlation
        return self.writes.make(fields)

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

    cdef dict shaped(self, dict values):
        """`Mapper.shape`."""
        return values if self.columns is None else {self.columns[name]: value for name, value in values.items()}


@cython.final
@cython.no_gc
cdef class StoredRecord:
    """What a `packed.PackedWrite` holds in place of its fields: the arguments of `ItemBuilder.whole_record`."""

    cdef ItemBuilder builder
    cdef str key, flow_id
    cdef bytes packed
    cdef object digest

    def write(self):
        return self.builder.whole_record(self.key, self.packed, self.flow_id, self.digest).write


def unchanged_since(list changes not None, list rows not None, read_version):
    """The keys of the changes whose records' rows have no later version."""
    cdef list keys = []
    cdef Span rest
    cdef Py_ssize_t count
    cdef int64_t version
    for change, packed in zip(changes, rows):
        rest = span_of(b"" if packed is None else packed)
        if not (take_mark(&rest) and take_count(&rest, ARRAY, &count) and take_integer(&rest, &version)):
            version = read_version(packed)
        if version <= change.version:
            keys.append(change.key)
    return keys
