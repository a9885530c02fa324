# A page of registers and flat records that a caller has encoded. See `Draft.run_encoded` in drafts.pxi.

cdef enum:
    ENTRY_BYTES_MIN = 3  # of a key and its value


@cython.final
@cython.internal
cdef class _EncodedPage:
    # It fills a `_Page` without an operation, a place or a name for any key.
    cdef _Page page
    cdef BucketState bucket
    cdef Limits limits
    cdef Buffer fields  # of the current record, like the argument of a record operation

    def __cinit__(self, _Page page, backend):
        self.page, self.bucket = page, page.bucket
        read_limits(backend, &self.limits, False)
        open_buffer(&self.fields)

    def __dealloc__(self):
        close_buffer(&self.fields)

    cdef bint add_all(self, bytes entries, unsigned char code) except -1:
        """Add the registers or the records of a map. False: the slow path is needed."""
        cdef BlockText rest = block_text(entries), head
        cdef Py_ssize_t count
        cdef bytes prefix
        if rest.size and rest.data[0] == 0xDF and take_span(&rest, 5, &head):
            count = <Py_ssize_t>big(head.data + 1, 4)
        elif not take_container(&rest, 0x80, 0xDE, &count):
            return False
        if count > <Py_ssize_t>rest.size // ENTRY_BYTES_MIN:
            return False
        self.page.expect(count)
        for _ in range(count):
            prefix = self.take_key(&rest, code)
            if prefix is None or not (self.add_register(&rest, prefix) if code == c"l" else self.add_record(&rest, prefix)):
                return False
        return rest.size == 0

    cdef bytes take_key(self, BlockText* rest, unsigned char code):
        """Return the prefix of the next key's object, or None if that does not belong in a page."""
        cdef BlockText name
        name = text_from(NULL, 0)
        if not (take_row_name(rest, &name) and 0 < <Py_ssize_t>name.size <= self.limits.key_bytes):
            return None
        cdef bytes prefix = PyBytes_FromStringAndSize(NULL, name.size + 2)
        cdef unsigned char* at = <unsigned char*>PyBytes_AS_STRING(prefix)
        copy_short(at, name.data, name.size)
        at[name.size], at[name.size + 1] = 0, code
        self.bucket.objects.hint_name(prefix)  # which is looked up once its value has been read
        if self.bucket.expiring and name_of(prefix) in self.bucket.expiring:
            return None
        return prefix

    cdef bint add_register(self, BlockText* rest, bytes prefix) except -1:
        cdef BlockText value = rest[0]
        if not take_canonical(rest, self.limits.depth):
            return False
        value.size -= rest.size
        if <Py_ssize_t>value.size > self.limits.value_bytes or not self.page.take_prefix(prefix):
            return False
        return self.page.add(prefix, None if self.page.was_new else self.page.draft.get(prefix), value.data, value.size)

    cdef bint add_record(self, BlockText* rest, bytes prefix) except -1:
        cdef BlockText record = rest[0]
        cdef Py_ssize_t weight
        cdef Rows each
        if self.limits.depth < 1 or not self.page.take_prefix(prefix):
            return False
        if self.page.was_new and self.add_new_record(&record, prefix):
            rest[0] = record
            return True
        self.fields.size = 0
        if not take_fields_of(rest, &self.limits, &self.fields, &weight):
            return False
        each.at, each.end = self.fields.data, self.fields.data + self.fields.size
        return self.page.assign(name_of(prefix), prefix, each)

    cdef inline bint add_new_record(self, BlockText* rest, bytes prefix) except -1:
        """Pack a record's fields as they are read. False: nothing was added."""
        cdef BlockText name, value
        cdef Py_ssize_t count
        if not (take_container(rest, 0x80, 0xDE, &count) and count and self.page.begin_record(prefix)):
            return False
        name = text_from(NULL, 0)
        for _ in range(count):
            if not (take_encoded_field(rest, &self.limits, &name, &value) and pack_field(&self.page.record, name, value)):
                return False
        return self.page.finish_record(prefix)
