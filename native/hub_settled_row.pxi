# The row of a settled record, as a table with a cell for each field in each link. crdtsync/hub/records/settled.py
# defines the row and its terms. Values stay packed, so reading and writing a row creates no Python objects.

cdef enum:
    LINKS_MAX = 8
    ORIGINAL = -1  # in place of the index of a field's winning link
    EXPANDED_FIELDS = 7  # of the row that `Merged.pack` writes for a record without traces
    RECORD_FIELDS = 10  # of `Settled`
    LINK_FIELDS = 11  # of `SettledLink`
    VERSION_STEP = 1000
    SCRATCH_BYTES_MAX = 1024  # less than a `Buffer` holds without moving

cdef enum Creation:
    NOT_SENT, SENT, ANSWERED, ECHOED, DONE, ELSEWHERE

cdef enum Part:
    # What a cell has. Each is one of the containers of a `SettledLink`.
    EDIT = 1
    SEEN = 2
    DIFFERS = 4
    LACKS = 8
    PENDING = 16
    ANY_PART = 31

cdef Time NEVER = Time(-2, False)
cdef Time BLANK = Time(-1, False)
cdef Time INITIAL = Time(0, False)
cdef double TICK = 1e-6
cdef str EXISTS = ""  # as in `links.edit`
cdef bytes MARK = b"\x81\x02"
cdef bytes EXISTS_NOT_ERASED = b"\xc3\xc2"
cdef bytes EMPTY_MAP = b"\x80", EMPTY_LIST = b"\x90"
cdef bytes NO_PARTS = b"\x80\x80\x80\x90\x80"  # the containers of a link that has no state of any field
cdef bytes NO_VERSION = b"\xcb\xff\xf0\0\0\0\0\0\0"  # minus infinity
cdef bytes STORE_NAME = b"\xa5store"
cdef Span NO_SPAN = Span(NULL, 0)


cdef struct Edit:
    Time time
    Span value
    Span old
    Time after
    Span other  # a packed `OtherForm`; it has no size if there is none


cdef struct Cell:
    int parts
    Edit edit
    Time seen
    Span differs
    Span pending
    Time pending_time
    Span pending_version  # nil if the answer had none


cdef struct Field:
    Span name
    Span value
    int winner
    Cell cells[LINKS_MAX]
    Span given  # the value in a snapshot or a write; it has no size if that lacks the field
    Span replaced  # the value before the snapshot, if that has changed it; otherwise it has no size


cdef struct Link:
    Span name
    Span version
    Time synced
    Span ref
    bint has_created
    Time created
    Creation creation


cdef inline bint take_bytes(Span* rest, bytes expected) noexcept:
    cdef Span wanted = span_of(expected)
    return rest.size >= wanted.size and equal_bytes(Span(rest.data, wanted.size), wanted) and skip_bytes(rest, wanted.size)


cdef inline bint take_mark(Span* rest) noexcept:
    """Pass the start of a settled record's row."""
    return take_bytes(rest, MARK)


cdef inline bint fits_64_bits(number) except -1:
    cdef int overflow
    PyLong_AsLongLongAndOverflow(number, &overflow)
    return not overflow


cdef inline bint under_way(Link* link) noexcept:
    return NOT_SENT < link.creation < DONE


cdef inline bint has_result(Edit* edit) noexcept:
    """Whether its value is a counter's share, and its other form the number that it has led to."""
    return edit.other.size != 0 and edit.other.data[1] == 0xC2


cdef inline Span share_of(Edit* edit) noexcept:
    """`Edit.share`, before it is converted to a number."""
    if edit.other.size == 0 or has_result(edit):
        return edit.value
    return Span(edit.other.data + 2, edit.other.size - 2)


cdef inline bint may_be_number(Span value) noexcept:
    """Rule out most of the values for which `links.edit.number_in` returns None."""
    if not is_text(value):
        return not is_nil(value)
    value = text_in(value)
    return value.size != 0 and (value.data[0] == c"-" or c"0" <= value.data[0] <= c"9")


@cython.final
cdef class Row:
    """One record at a time. Changing it has no effect until it is packed."""

    cdef Codec codec
    cdef object unpack
    cdef list kept  # the bytes that the spans point into
    cdef Buffer scratch  # the same for short values
    cdef list packed_names, names  # see `name_of`
    cdef Span all_values  # the fields as the packed dict that they were read from; it has no size once one has changed
    cdef int64_t version
    cdef Span time, correlation, conflicts, traces
    cdef Field* fields
    cdef Py_ssize_t field_count, field_room
    cdef Link links[LINKS_MAX]
    cdef int link_count

    def __cinit__(self, Codec codec not None, unpack):
        self.codec, self.unpack, self.kept, self.packed_names, self.names = codec, unpack, [], [], []
        open_buffer(&self.scratch)

    def __dealloc__(self):
        PyMem_Free(self.fields)

    # -- values

    cdef Span packed(self, object value) except *:
        """Pack a value, and keep it until the next row."""
        cdef Py_ssize_t start = self.scratch.size
        kind = type(value)
        cdef bint is_short = kind is float or (kind is str and len(<str>value) < 64) or (kind is int and fits_64_bits(value))
        if is_short and start < SCRATCH_BYTES_MAX:
            self.codec.put_value(&self.scratch, value, 0)
            return Span(self.scratch.data + start, self.scratch.size - start)
        return self.keep(self.codec.pack(value))

    cdef Span keep(self, bytes packed) except *:
        """Keep a packed value until the next row."""
        self.kept.append(packed)
        return span_of(packed)

    cdef object decoded(self, Span value):
        """`codec.unpack`, without a call for the common types."""
        cdef const char* data = <const char*>value.data
        cdef unsigned char kind = value.data[0]
        cdef Span rest = value
        cdef Py_ssize_t head
        cdef int64_t number
        cdef Time real
        if is_text(value):
            return decoded_text(value)
        if kind == NIL or kind == 0xC2 or kind == 0xC3:
            return None if kind == NIL else kind == 0xC3
        if kind == 0xCB and take_time(&rest, &real):
            return real.seconds
        if 0xD4 <= kind <= 0xD8 or kind == 0xC7:  # a short extension, whose text follows its code
            head = 3 if kind == 0xC7 else 2
            if value.data[head - 1] < len(self.codec.parsers):
                text = PyUnicode_DecodeASCII(data + head, value.size - head, NULL)
                return self.codec.parsers[value.data[head - 1]](text)
        elif take_integer(&rest, &number):
            return number
        return self.unpack(PyBytes_FromStringAndSize(data, value.size))

    cdef object name_of(self, Py_ssize_t index):
        """The name of a field. Records mostly have the same fields, so the last name in each place is kept."""
        cdef Span packed = self.fields[index].name
        while len(self.names) <= index:
            self.packed_names.append(b"")
            self.names.append("")
        if not equal_bytes(span_at(self.packed_names, index), packed):
            self.names[index] = self.decoded(packed)
            self.packed_names[index] = bytes_of(packed)
        return self.names[index]

    cdef dict values(self):
        cdef dict values = {}
        cdef Py_ssize_t index
        for index in range(self.field_count):
            values[self.name_of(index)] = self.decoded(self.fields[index].value)
        return values

    cdef bint same(self, Span one, Span other) except -1:
        """Whether two values are `equality.equal`, as 1 and 1.0 are."""
        if equal_bytes(one, other):
            return True
        if is_nil(one) or is_nil(other) or is_text(one) or is_text(other):
            return False
        if may_nest_booleans(one) or may_nest_booleans(other):
            return equal_values(self.decoded(one), self.decoded(other))
        return self.decoded(one) == self.decoded(other)

    # -- the table

    cdef Field* find_field(self, Span name, Py_ssize_t likely) noexcept:
        cdef Py_ssize_t index
        if likely < self.field_count and equal_bytes(self.fields[likely].name, name):
            return &self.fields[likely]
        for index in range(self.field_count):
            if equal_bytes(self.fields[index].name, name):
                return &self.fields[index]
        return NULL

    cdef int find_link(self, bytes packed_name) noexcept:
        """The index of a link, or -1."""
        cdef int index
        for index in range(self.link_count):
            if equal_bytes(self.links[index].name, span_of(packed_name)):
                return index
        return -1

    cdef bint has_part(self, int link, Part part) noexcept:
        cdef Py_ssize_t index
        for index in range(self.field_count):
            if self.fields[index].cells[link].parts & part:
                return True
        return False

    cdef Py_ssize_t count_parts(self, int link, Part part) noexcept:
        cdef Py_ssize_t index, count = 0
        for index in range(self.field_count):
            count += self.fields[index].cells[link].parts & part != 0
        return count

    cdef int add_link(self, Span name) noexcept:
        """Add a link that has no state of its own, and return its index. There must be room."""
        cdef Py_ssize_t index
        self.links[self.link_count] = Link(name, span_of(NO_VERSION), Time(0, True), NIL_SPAN, False, NEVER, NOT_SENT)
        for index in range(self.field_count):
            self.fields[index].cells[self.link_count].parts = 0
        self.link_count += 1
        return self.link_count - 1

    cdef bint give(self, bytes packed, bytes left_out) except -1:
        """Set `given` from a packed dict, apart from the packed name `left_out`. Returns false if it has other fields."""
        cdef Span rest = span_of(packed), name, value
        cdef Py_ssize_t count, index = 0
        cdef Field* field
        self.kept.append(packed)
        if not take_count(&rest, MAP, &count):
            return False
        for _ in range(count):
            if not (take_value(&rest, &name) and take_value(&rest, &value)):
                return False
            if left_out is not None and equal_bytes(name, span_of(left_out)):
                continue
            field = self.find_field(name, index)
            if field == NULL:
                return False
            field.given = value
            index += 1
        return True

    cdef Span known(self, Field* field, int link) noexcept:
        """What a system has in a field that it does not lack."""
        return field.cells[link].differs if field.cells[link].parts & DIFFERS else field.value

    cdef Span present(self, Field* field, int link) noexcept:
        """`Link.present`, for a field that the system does not lack."""
        return field.cells[link].pending if field.cells[link].parts & PENDING else self.known(field, link)

    cdef int set_known(self, Field* field, int link, Span value) except -1:
        cdef Cell* cell = &field.cells[link]
        cell.differs = value
        cell.parts = cell.parts & ~DIFFERS if self.same(value, field.value) else cell.parts | DIFFERS
        return 0

    cdef bint is_outdated(self, Field* field, int link) except -1:
        """Whether a system neither has the record's value nor is about to report it. See `Link.has`."""
        cdef Cell* cell = &field.cells[link]
        if cell.parts & PENDING:
            return not self.same(cell.pending, field.value)
        return cell.parts & DIFFERS != 0 or (cell.parts & LACKS != 0 and not is_nil(field.value))

    cdef Time time_of(self, Field* field) noexcept:
        """`Settled.time_of`."""
        if field.winner != ORIGINAL:
            return field.cells[field.winner].edit.time
        return BLANK if is_nil(field.value) else self.links[0].created

    cdef void make_explicit(self, Field* field) noexcept:
        """Give each link its own state of an original field."""
        cdef Time time = self.time_of(field)
        cdef Cell* cell
        cdef int index
        if field.winner != ORIGINAL:
            return
        for index in range(self.link_count):
            cell = &field.cells[index]
            if cell.parts & LACKS:
                continue
            if self.links[index].has_created:
                cell.edit = Edit(self.links[index].created, field.value, NIL_SPAN, NEVER, NO_SPAN)
                if is_nil(field.value):
                    cell.edit.time = BLANK
                cell.parts |= EDIT
            if self.links[index].creation == DONE:
                cell.seen = time
                cell.parts |= SEEN
        field.cells[0].edit.value = NIL_SPAN
        field.winner = 0

    cdef void make_all_explicit(self) noexcept:
        cdef Py_ssize_t index
        for index in range(self.field_count):
            self.make_explicit(&self.fields[index])

    cdef bint wins_uncontested(self, Field* field, int link, Time after, bint ranked) noexcept:
        """Whether the author of an edit had seen every other system's edit, and none outranks it."""
        cdef Cell* rival
        cdef int other
        for other in range(self.link_count):
            rival = &field.cells[other]
            if other != link and rival.parts & EDIT and rival.edit.time.seconds != BLANK.seconds:
                if rival.edit.time.seconds > after.seconds or (ranked and field.winner != link):
                    return False
        return True

    cdef int replace_value(self, Field* field, int link, Span value) except -1:
        """Give a field the value that one link's edit has led to. The other systems keep what they have."""
        cdef Cell* cell
        cdef int other
        field.replaced = field.value
        field.value, self.all_values.size = value, 0
        for other in range(self.link_count):
            cell = &field.cells[other]
            if other == link or cell.parts & LACKS or self.links[other].creation == ELSEWHERE:
                continue
            if not equal_bytes(self.links[other].name, span_of(STORE_NAME)):
                self.set_known(field, other, cell.differs if cell.parts & DIFFERS else field.replaced)
        return 0

    cdef void finish_creation(self, int link) noexcept:
        """The hub's creation of the record in a system has been both answered and echoed."""
        cdef Py_ssize_t index
        cdef Field* field
        self.links[link].creation = DONE
        for index in range(self.field_count):
            field = &self.fields[index]
            if field.winner != ORIGINAL:
                field.cells[link].seen = self.time_of(field)
                field.cells[link].parts |= SEEN

    # -- reading. A row that the table cannot hold is refused, and left to the Python code.

    cdef inline int keep_only(self, bytes packed) except -1:
        self.scratch.size = 0
        if len(self.kept) == 1:
            self.kept[0] = packed
        else:
            self.kept = [packed]
        return 0

    cdef bint begin(self, bytes packed) except -1:
        """Start a record with the values of a packed dict, and with no link."""
        cdef Span rest = span_of(packed)
        self.keep_only(packed)
        self.version, self.conflicts, self.traces = 0, span_of(EMPTY_MAP), span_of(EMPTY_LIST)
        return self.read_values(&rest)

    cdef bint read_published(self, bytes row) except -1:
        """Read only the version, the time, the correlation id and the values; also of an expanded record that exists."""
        cdef Span rest = span_of(row)
        return self.read_start(row, &rest, EXPANDED_FIELDS if rest.size and rest.data[0] != 0x81 else RECORD_FIELDS)

    cdef bint read_start(self, bytes row, Span* rest, Py_ssize_t fields=RECORD_FIELDS) except -1:
        return self.read_head(row, rest, fields) and self.read_values(rest)

    cdef bint read_head(self, bytes row, Span* rest, Py_ssize_t fields=RECORD_FIELDS) except -1:
        """Read up to the values. The record then has no fields and no links."""
        cdef Span exists, erased
        self.keep_only(row)
        self.field_count = self.link_count = 0
        return (
            (fields == EXPANDED_FIELDS or take_mark(rest))
            and take_struct(rest, fields)
            and take_integer(rest, &self.version)
            and take_value(rest, &self.time)
            and take_value(rest, &self.correlation)
            and take_value(rest, &exists)
            and (fields == RECORD_FIELDS or exists.data[0] == 0xC3)
            and take_value(rest, &erased)
        )

    cdef bint read(self, bytes row) except -1:
        cdef Span rest = span_of(row)
        cdef Py_ssize_t links
        if not (self.read_start(row, &rest) and take_count(&rest, ARRAY, &links) and 0 < links <= LINKS_MAX):
            return False
        while self.link_count < links:
            if not self.read_link(&rest):
                return False
        return (
            self.links[0].has_created
            and self.read_winners(&rest)
            and take_value(&rest, &self.conflicts)
            and take_value(&rest, &self.traces)
        )

    cdef bint read_values(self, Span* rest) except -1:
        cdef Py_ssize_t count, index
        cdef Field* field
        self.field_count = self.link_count = 0
        self.all_values = Span(rest.data, 0)
        if not take_count(rest, MAP, &count):
            return False
        if count > self.field_room:
            field = <Field*>PyMem_Realloc(self.fields, count * sizeof(Field))
            if field == NULL:
                raise MemoryError
            self.fields, self.field_room = field, count
        for index in range(count):
            field = &self.fields[index]
            field.winner, field.given.size, field.replaced.size = ORIGINAL, 0, 0
            if not (take_value(rest, &field.name) and take_value(rest, &field.value)):
                return False
        self.field_count, self.all_values.size = count, rest.data - self.all_values.data
        return True

    cdef bint read_link(self, Span* rest) noexcept:
        cdef int index = self.add_link(NIL_SPAN)
        cdef Link* link = &self.links[index]
        cdef Span created
        cdef int64_t creation
        if not (
            take_struct(rest, LINK_FIELDS)
            and take_value(rest, &link.name)
            and take_value(rest, &link.version)
            and take_time(rest, &link.synced)
            and take_value(rest, &link.ref)
            and take_value(rest, &created)
            and take_integer(rest, &creation)
            and creation <= ELSEWHERE
        ):
            return False
        link.creation, link.has_created = <Creation>creation, not is_nil(created)
        if link.has_created and not take_time(&created, &link.created):
            return False
        return take_bytes(rest, NO_PARTS) or (
            self.read_part(rest, index, EDIT)
            and self.read_part(rest, index, SEEN)
            and self.read_part(rest, index, DIFFERS)
            and self.read_part(rest, index, LACKS)
            and self.read_part(rest, index, PENDING)
        )

    cdef bint read_part(self, Span* rest, int link, Part part) noexcept:
        cdef Py_ssize_t count, index
        cdef Span name
        cdef Field* field
        if not take_count(rest, ARRAY if part == LACKS else MAP, &count):
            return False
        for index in range(count):
            if not take_value(rest, &name):
                return False
            field = self.find_field(name, index)
            if field == NULL or not take_part(rest, &field.cells[link], part):
                return False
        return True

    cdef bint read_winners(self, Span* rest) noexcept:
        cdef Py_ssize_t count, index
        cdef Span name
        cdef int64_t winner
        cdef Field* field
        if not take_count(rest, MAP, &count):
            return False
        for index in range(count):
            if not (take_value(rest, &name) and take_integer(rest, &winner) and winner < self.link_count):
                return False
            field = self.find_field(name, index)
            if field == NULL or not field.cells[winner].parts & EDIT:
                return False
            field.winner = winner
        return True

    # -- writing

    cdef bytes pack(self):
        cdef Buffer out
        open_buffer(&out)
        try:
            self.put(&out)
            return taken(&out)
        finally:
            close_buffer(&out)

    cdef int put(self, Buffer* out) except -1:
        cdef int link
        put_span(out, span_of(MARK))
        put_container(out, ARRAY, RECORD_FIELDS)
        put_whole(out, self.version)
        put_span(out, self.time)
        put_span(out, self.correlation)
        put_span(out, span_of(EXISTS_NOT_ERASED))
        self.put_values(out)
        put_container(out, ARRAY, self.link_count)
        for link in range(self.link_count):
            self.put_link(out, link)
        self.put_winners(out)
        put_span(out, self.conflicts)
        return put_span(out, self.traces)

    cdef int put_values(self, Buffer* out) except -1:
        cdef Py_ssize_t index
        if self.all_values.size:
            return put_span(out, self.all_values)
        put_container(out, MAP, self.field_count)
        for index in range(self.field_count):
            put_span(out, self.fields[index].name)
            put_span(out, self.fields[index].value)
        return 0

    cdef int put_link(self, Buffer* out, int index) except -1:
        cdef Link* link = &self.links[index]
        put_container(out, ARRAY, LINK_FIELDS)
        put_span(out, link.name)
        put_span(out, link.version)
        put_time(out, link.synced)
        put_span(out, link.ref)
        if link.has_created:
            put_time(out, link.created)
        else:
            put_span(out, NIL_SPAN)
        put_whole(out, link.creation)
        if not self.has_part(index, ANY_PART):
            return put_span(out, span_of(NO_PARTS))
        self.put_parts(out, index, EDIT)
        self.put_parts(out, index, SEEN)
        self.put_parts(out, index, DIFFERS)
        self.put_parts(out, index, LACKS)
        return self.put_parts(out, index, PENDING)

    cdef int put_parts(self, Buffer* out, int link, Part part) except -1:
        cdef Py_ssize_t index, count = self.count_parts(link, part)
        put_container(out, ARRAY if part == LACKS else MAP, count)
        for index in range(self.field_count if count else 0):
            if self.fields[index].cells[link].parts & part:
                put_span(out, self.fields[index].name)
                put_part(out, &self.fields[index].cells[link], part)
        return 0

    cdef int put_winners(self, Buffer* out) except -1:
        cdef Py_ssize_t index, count = 0
        for index in range(self.field_count):
            count += self.fields[index].winner != ORIGINAL
        put_container(out, MAP, count)
        for index in range(self.field_count):
            if self.fields[index].winner != ORIGINAL:
                put_span(out, self.fields[index].name)
                put_whole(out, self.fields[index].winner)
        return 0


cdef bint take_edit(Span* rest, Edit* edit) noexcept:
    cdef Py_ssize_t count
    edit.other = NO_SPAN
    return (
        take_count(rest, ARRAY, &count)
        and take_time(rest, &edit.time)
        and take_value(rest, &edit.value)
        and take_value(rest, &edit.old)
        and take_time(rest, &edit.after)
        and (count == 4 or (count == 5 and take_value(rest, &edit.other) and edit.other.data[0] == ARRAY | 2))
    )


cdef int put_edit(Buffer* out, Edit* edit) except -1:
    put_container(out, ARRAY, 5 if edit.other.size else 4)
    put_time(out, edit.time)
    put_span(out, edit.value)
    put_span(out, edit.old)
    put_time(out, edit.after)
    return put_span(out, edit.other) if edit.other.size else 0


cdef bint take_part(Span* rest, Cell* cell, Part part) noexcept:
    cell.parts |= part
    if part == EDIT:
        return take_edit(rest, &cell.edit)
    if part == SEEN:
        return take_time(rest, &cell.seen)
    if part == DIFFERS:
        return take_value(rest, &cell.differs)
    if part == PENDING:
        return (
            take_struct(rest, 3)
            and take_value(rest, &cell.pending)
            and take_time(rest, &cell.pending_time)
            and take_value(rest, &cell.pending_version)
        )
    return True


cdef int put_part(Buffer* out, Cell* cell, Part part) except -1:
    if part == EDIT:
        put_edit(out, &cell.edit)
    elif part == SEEN:
        put_time(out, cell.seen)
    elif part == DIFFERS:
        put_span(out, cell.differs)
    elif part == PENDING:
        put_container(out, ARRAY, 3)
        put_span(out, cell.pending)
        put_time(out, cell.pending_time)
        put_span(out, cell.pending_version)
    return 0
