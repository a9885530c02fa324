# The link of a branch has a row of its own, also while its record is settled. These routines read such a row into the
# record's table, and write it from there. The references are `links.link.Link` and `records.settling._expanded_link`.
#
# A function that returns false leaves the table in no defined state, and the record to the Python code.

cdef enum:
    PLAIN_LINK_FIELDS = 14  # of a `Link` without its optional fields
    PLACED_LINK_FIELDS = 20  # up to `pending_versions`

cdef bytes NO_TEXT = b"\xa0", PACKED_TRUE = b"\xc3"  # the former is also EXISTS
cdef bytes NO_REFUSAL_OR_HISTORY = b"\x80\xc0\xc0"
cdef bytes NO_RARE_FIELDS = b"\xc0\x80\x80\xc0\x80"  # from `outside` to `only_copied`


cdef struct LinkRow:
    Span version, known, edits, ref, correlation, written, pending, unmerged, pending_versions
    Time synced


cdef struct Written:
    Span value, stored
    Time time, seen


cdef inline bint is_empty(Span value) noexcept:
    """Whether it is an empty dict or text."""
    return value.data[0] == MAP or value.data[0] == 0xA0


cdef inline Span items_of(Span packed) noexcept:
    """What follows the head of a packed dict."""
    cdef Py_ssize_t count
    take_count(&packed, MAP, &count)
    return packed


cdef bint read_link_row(bytes packed, LinkRow* link) except -1:
    cdef Span rest = span_of(packed)
    cdef Py_ssize_t count
    if b"large:1:" in packed:  # a settled record would deliver the reference in place of its large value
        return False
    link.pending_versions = span_of(EMPTY_MAP)
    if not (
        take_count(&rest, ARRAY, &count)
        and (count == PLAIN_LINK_FIELDS or count == PLACED_LINK_FIELDS)
        and take_value(&rest, &link.version)
        and take_value(&rest, &link.known)
        and take_value(&rest, &link.edits)
        and take_value(&rest, &link.ref)
        and take_time(&rest, &link.synced)
        and take_value(&rest, &link.correlation)
        and take_bytes(&rest, EMPTY_MAP)
        and take_value(&rest, &link.written)
        and take_value(&rest, &link.pending)
        and take_bytes(&rest, NO_REFUSAL_OR_HISTORY)
        and take_value(&rest, &link.unmerged)
        and take_bytes(&rest, EMPTY_LIST)
    ):
        return False
    return count == PLAIN_LINK_FIELDS or (take_bytes(&rest, NO_RARE_FIELDS) and take_value(&rest, &link.pending_versions))


cdef inline bint take_written(Span* rest, Written* written) noexcept:
    return (
        take_struct(rest, 4)
        and take_value(rest, &written.value)
        and take_value(rest, &written.stored)
        and take_time(rest, &written.time)
        and take_time(rest, &written.seen)
    )


cdef inline bint is_first_edit(Edit* edit, Time created) noexcept:
    """Whether it is what `settling._first_edit` makes of its value."""
    cdef double time = BLANK.seconds if is_nil(edit.value) else created.seconds
    return edit.time.seconds == time and is_nil(edit.old) and edit.after.seconds == NEVER.seconds and not edit.other.size


cdef inline Span edited_value(Field* field, int link) noexcept:
    cdef Span value = field.cells[link].edit.value
    return field.value if field.winner == link and is_nil(value) else value


@cython.final
@cython.internal
cdef class BranchEdits:
    """Merges the edits in a link's row into a table, if they need no decision. The reference is `merge.merger.Merger`."""

    cdef Row row
    cdef frozenset counters, special
    cdef object moved, number_in

    def __cinit__(self, Row row not None, layout, arithmetic):
        self.row, self.counters, self.special = row, layout.counters, layout.special
        self.moved, self.number_in = arithmetic.moved, arithmetic.number_in

    cdef bint create(self, LinkRow* stored, bytes link_name) except -1:
        """Begin the record that the link's system has created."""
        cdef Row row = self.row
        cdef Span rest = items_of(stored.edits), name
        cdef Edit edit
        cdef Time created = NEVER
        cdef Py_ssize_t index = 0
        cdef Field* field
        values = self.edited_values(stored.edits, &created)
        if values is None or created.seconds < INITIAL.seconds or not (is_empty(stored.written) and row.begin(values)):
            return False
        row.add_link(span_of(link_name))
        row.links[0].has_created, row.links[0].created = True, created
        while take_value(&rest, &name) and take_edit(&rest, &edit):
            if is_empty(name):
                continue
            field = &row.fields[index]
            if self.special and row.name_of(index) in self.special:
                return False
            if self.counters and row.name_of(index) in self.counters:  # an opening has to be compared
                if created.seconds <= TICK or edit.other.size or INITIAL.seconds in (edit.time.seconds, edit.after.seconds):
                    return False
            if not is_first_edit(&edit, created):
                if edit.time.seconds <= TICK or has_result(&edit):
                    return False
                edit.value = NIL_SPAN
                field.winner, field.cells[0].edit, field.cells[0].parts = 0, edit, EDIT
            index += 1
        return True

    cdef bytes edited_values(self, Span edits, Time* created):
        """Return the edits' values as a packed dict, and find when the system first inserted the row."""
        cdef Buffer out
        cdef Span name
        cdef Edit edit
        cdef Py_ssize_t count
        if not take_count(&edits, MAP, &count) or count < 2:
            return None
        open_buffer(&out)
        try:
            put_container(&out, MAP, count - 1)
            for _ in range(count):
                if not (take_value(&edits, &name) and take_edit(&edits, &edit)):
                    return None
                if not is_empty(name):
                    put_span(&out, name)
                    put_span(&out, edit.value)
                elif edit.value.data[0] == 0xC3 and is_first_edit(&edit, edit.time):
                    created[0] = edit.time
            return taken(&out)
        finally:
            close_buffer(&out)

    cdef bint update(self, LinkRow* stored, int link, dict new) except -1:
        """Merge the edits that the table lacks. `new` gets the values that this changes."""
        cdef Row row = self.row
        cdef Link* entry = &row.links[link]
        cdef Span rest = items_of(stored.edits), name
        cdef Edit edit
        cdef Field* field
        cdef Py_ssize_t index = 0, missing = self.count_edits(link)
        cdef bint is_merged = equal_bytes(stored.unmerged, entry.ref if entry.creation == ELSEWHERE else span_of(NO_TEXT))
        while take_value(&rest, &name):
            if not take_edit(&rest, &edit):
                return False
            if is_empty(name):
                if not (entry.has_created and edit.value.data[0] == 0xC3 and is_first_edit(&edit, entry.created)):
                    return False
                missing -= 1
                continue
            field = row.find_field(name, index)
            if field == NULL or field.cells[link].parts & LACKS:
                return False
            index, missing = index + 1, missing - self.has_edit(field, link)
            if not self.is_known(field, link, &edit) and (is_merged or not self.merge(field, link, &edit, new)):
                return False
        return missing == 0 and (is_merged or len(new) > 0)

    cdef inline bint has_edit(self, Field* field, int link) noexcept:
        if field.winner == ORIGINAL:
            return self.row.links[link].has_created and not field.cells[link].parts & LACKS
        return field.cells[link].parts & EDIT != 0

    cdef Py_ssize_t count_edits(self, int link) noexcept:
        cdef Py_ssize_t index, count = self.row.links[link].has_created
        for index in range(self.row.field_count):
            count += self.has_edit(&self.row.fields[index], link)
        return count

    cdef bint is_known(self, Field* field, int link, Edit* edit) except -1:
        cdef Row row = self.row
        if not self.has_edit(field, link):
            return False
        if field.winner == ORIGINAL:
            return is_first_edit(edit, row.links[link].created) and row.same(edit.value, field.value)
        return edit.time.seconds == field.cells[link].edit.time.seconds and row.same(edit.value, edited_value(field, link))

    cdef bint merge(self, Field* field, int link, Edit* edit, dict new) except -1:
        cdef Row row = self.row
        cdef Span value = edit.value
        cdef double latest = row.time_of(field).seconds
        name = row.name_of(field - row.fields)
        if name in self.special or edit.time.seconds <= TICK or edit.time.seconds == latest:
            return False
        row.make_explicit(field)
        field.cells[field.winner].edit.value = edited_value(field, field.winner)
        if name in self.counters:
            if edit.after.seconds == NEVER.seconds or (total := self.total_with(field, link, edit)) is None:
                return False
            value = row.packed(total)
        elif edit.time.seconds < latest or has_result(edit) or not row.wins_uncontested(field, link, edit.after, False):
            return False
        elif may_be_number(field.value) and (total := self.total_with(field, link, edit)) is not None:
            if total != self.number_in(row.decoded(value)):  # an update was lost
                return False
        elif field.winner != link and TICK < latest < edit.after.seconds:  # an earlier edit may have been concurrent
            return False
        if row.same(value, field.value):
            return False
        field.cells[link].edit = edit[0]
        field.cells[link].parts |= EDIT
        if edit.time.seconds > latest:
            field.winner = link
        if name not in self.counters:
            field.cells[link].edit.value = NIL_SPAN
        row.replace_value(field, link, value)
        new[name] = row.decoded(value)
        return True

    cdef object total_with(self, Field* field, int link, Edit* edit):
        """Return the field's number with the link's new changes added, or None."""
        cdef Row row = self.row
        cdef Cell* cell = &field.cells[link]
        present, share = self.number_in(row.decoded(field.value)), self.number_in(row.decoded(share_of(edit)))
        if present is None or share is None:
            return None
        return self.moved(present, self.number_in(row.decoded(share_of(&cell.edit))) if cell.parts & EDIT else 0, share)


# -- what the system has, and what the hub has written to it


cdef bint read_link_state(Row row, int link, LinkRow* stored) except -1:
    """All fields of the table have to be explicit."""
    cdef Link* entry = &row.links[link]
    cdef Py_ssize_t index
    entry.version, entry.synced, entry.ref, entry.creation = stored.version, stored.synced, stored.ref, NOT_SENT
    for index in range(row.field_count):
        row.fields[index].cells[link].parts &= EDIT
    if not read_pending(row, link, stored):
        return False
    if is_empty(stored.known):
        return read_unechoed_creation(row, link, stored)
    return read_known(row, link, stored.known) and read_written(row, link, stored.written)


cdef bint read_known(Row row, int link, Span known) except -1:
    cdef Span name, value
    cdef Py_ssize_t index
    cdef Field* field
    cdef bint exists = False
    known = items_of(known)
    for index in range(row.field_count):
        row.fields[index].cells[link].parts |= LACKS
    index = 0
    while take_value(&known, &name) and take_value(&known, &value):
        if is_empty(name):
            exists = value.data[0] == 0xC3
            continue
        field, index = row.find_field(name, index), index + 1
        if field == NULL or (is_text(value) and not (is_text(field.value) or is_nil(field.value))):
            return False
        field.cells[link].parts &= ~LACKS
        row.set_known(field, link, value)
    return exists


cdef bint read_pending(Row row, int link, LinkRow* stored) except -1:
    cdef Span rest = items_of(stored.pending), name, value
    cdef Py_ssize_t index = 0
    cdef Field* field
    while take_value(&rest, &name) and take_value(&rest, &value):
        if is_empty(name) and is_empty(stored.known) and value.data[0] == 0xC3:
            continue
        field, index = row.find_field(name, index), index + 1
        if field == NULL:
            return False
        field.cells[link].pending, field.cells[link].pending_version = value, NIL_SPAN
        field.cells[link].parts |= PENDING
    rest = items_of(stored.pending_versions)
    while take_value(&rest, &name) and take_value(&rest, &value):
        field = row.find_field(name, 0)
        if field == NULL:
            return False
        field.cells[link].pending_version = value
    return True


cdef inline bint is_creation(Row row, Written* written, Time seen) noexcept:
    cdef bint is_same_record = written.time.seconds == row.links[0].created.seconds
    return is_same_record and written.value.data[0] == 0xC3 and written.seen.seconds == seen.seconds


cdef bint read_unechoed_creation(Row row, int link, LinkRow* stored) except -1:
    """An answered creation fits the table only while the record has the values that were sent."""
    cdef Span rest = stored.written, name
    cdef Py_ssize_t index, count
    cdef Written written
    cdef Field* field
    cdef Cell* cell
    cdef bint is_answered = not is_empty(stored.pending)
    if not (is_empty(stored.edits) and take_count(&rest, MAP, &count) and count == row.field_count + 1):
        return False
    for index in range(count):
        if not (take_value(&rest, &name) and take_written(&rest, &written)):
            return False
        if is_empty(name):
            if not is_creation(row, &written, NEVER):
                return False
            continue
        field = row.find_field(name, index)
        if field == NULL or written.time.seconds != (row.time_of(field).seconds if is_answered else NEVER.seconds):
            return False
        cell = &field.cells[link]
        if is_answered and not (cell.parts & PENDING and row.same(cell.pending, field.value) and row.same(written.value, field.value)):
            return False
        cell.parts = 0
    row.links[link].creation = ANSWERED if is_answered else SENT
    return True


cdef bint read_written(Row row, int link, Span packed) except -1:
    cdef Span rest = items_of(packed), name
    cdef Py_ssize_t index = 0, unanswered = 0
    cdef Written written
    cdef Field* field
    cdef Cell* cell
    while take_value(&rest, &name):
        if not take_written(&rest, &written):
            return False
        if is_empty(name):
            row.links[link].creation = DONE
            if not is_creation(row, &written, written.time):
                return False
            continue
        field, index = row.find_field(name, index), index + 1
        if field == NULL or field.cells[link].parts & LACKS or not row.same(written.value, written.stored):
            return False
        cell = &field.cells[link]
        if not (row.same(cell.pending, written.value) if cell.parts & PENDING else written.time.seconds == written.seen.seconds):
            return False
        cell.seen, cell.pending_time = written.seen, written.time
        cell.parts |= SEEN
        unanswered += written.time.seconds == NEVER.seconds
    if row.links[link].creation == DONE and unanswered == row.field_count:
        row.links[link].creation = ECHOED
    for index in range(row.field_count):
        cell = &row.fields[index].cells[link]
        if cell.parts & (PENDING | SEEN) == PENDING or (row.links[link].creation == ECHOED and cell.parts != SEEN):
            return False
    return True


# -- writing


cdef bytes packed_link_row(Row row, int link, Span correlation, Span unmerged):
    """All fields of the table have to be explicit."""
    cdef Buffer out
    cdef Link* entry = &row.links[link]
    cdef Py_ssize_t index, placed = 0
    cdef Cell* cell
    for index in range(row.field_count):
        cell = &row.fields[index].cells[link]
        placed += cell.parts & PENDING != 0 and not is_nil(cell.pending_version)
    open_buffer(&out)
    try:
        put_container(&out, ARRAY, PLACED_LINK_FIELDS if placed else PLAIN_LINK_FIELDS)
        put_span(&out, entry.version)
        if entry.creation == SENT or entry.creation == ANSWERED:
            put_container(&out, MAP, 0)
        else:
            put_snapshot(&out, row, link)
        put_link_edits(&out, row, link)
        put_span(&out, entry.ref)
        put_time(&out, entry.synced)
        put_span(&out, correlation)
        put_container(&out, MAP, 0)
        put_link_writes(&out, row, link)
        put_pending_values(&out, row, link)
        put_span(&out, span_of(NO_REFUSAL_OR_HISTORY))
        put_span(&out, unmerged)
        put_container(&out, ARRAY, 0)
        if placed:
            put_span(&out, span_of(NO_RARE_FIELDS))
            put_container(&out, MAP, placed)
        for index in range(row.field_count if placed else 0):
            cell = &row.fields[index].cells[link]
            if cell.parts & PENDING and not is_nil(cell.pending_version):
                put_span(&out, row.fields[index].name)
                put_span(&out, cell.pending_version)
        return taken(&out)
    finally:
        close_buffer(&out)


cdef int put_snapshot(Buffer* out, Row row, int link) except -1:
    cdef Py_ssize_t index
    put_container(out, MAP, row.field_count - row.count_parts(link, LACKS) + 1)
    for index in range(row.field_count):
        if not row.fields[index].cells[link].parts & LACKS:
            put_span(out, row.fields[index].name)
            put_span(out, row.known(&row.fields[index], link))
    put_span(out, span_of(NO_TEXT))
    return put_span(out, span_of(PACKED_TRUE))


cdef int put_link_edits(Buffer* out, Row row, int link) except -1:
    cdef Py_ssize_t index
    cdef Field* field
    cdef Edit edit
    put_container(out, MAP, row.count_parts(link, EDIT) + row.links[link].has_created)
    for index in range(row.field_count):
        field = &row.fields[index]
        if field.cells[link].parts & EDIT:
            edit = field.cells[link].edit
            edit.value = edited_value(field, link)
            put_span(out, field.name)
            put_edit(out, &edit)
    if row.links[link].has_created:
        edit = Edit(row.links[link].created, span_of(PACKED_TRUE), NIL_SPAN, NEVER, NO_SPAN)
        put_span(out, span_of(NO_TEXT))
        put_edit(out, &edit)
    return 0


cdef int put_link_writes(Buffer* out, Row row, int link) except -1:
    cdef Creation creation = row.links[link].creation
    cdef Py_ssize_t index, count = row.field_count if under_way(&row.links[link]) else row.count_parts(link, SEEN)
    cdef Time created = row.links[0].created
    cdef Field* field
    cdef Cell* cell
    put_container(out, MAP, count + (creation != NOT_SENT))
    for index in range(row.field_count):
        field = &row.fields[index]
        cell = &field.cells[link]
        if creation == SENT or creation == ECHOED:
            put_written(out, field.name, NIL_SPAN, NEVER, NEVER)
        elif creation == ANSWERED:
            put_written(out, field.name, field.value, row.time_of(field), NEVER)
        elif cell.parts & PENDING:
            put_written(out, field.name, cell.pending, cell.pending_time, cell.seen)
        elif cell.parts & SEEN:
            put_written(out, field.name, row.known(field, link), cell.seen, cell.seen)
    if creation == ECHOED or creation == DONE:
        put_written(out, span_of(NO_TEXT), span_of(PACKED_TRUE), created, created)
    elif creation != NOT_SENT:
        put_written(out, span_of(NO_TEXT), span_of(PACKED_TRUE), created, NEVER)
    return 0


cdef int put_written(Buffer* out, Span name, Span value, Time time, Time seen) except -1:
    put_span(out, name)
    put_container(out, ARRAY, 4)
    put_span(out, value)
    put_span(out, value)
    put_time(out, time)
    return put_time(out, seen)


cdef int put_pending_values(Buffer* out, Row row, int link) except -1:
    cdef Py_ssize_t index
    if row.links[link].creation == ANSWERED:
        return put_snapshot(out, row, link)
    put_container(out, MAP, row.count_parts(link, PENDING))
    for index in range(row.field_count):
        if row.fields[index].cells[link].parts & PENDING:
            put_span(out, row.fields[index].name)
            put_span(out, row.fields[index].cells[link].pending)
    return 0


def edited_links(list keys not None, list link_rows not None):
    """Return the rows by key, without those that plainly have never had an edit."""
    cdef LinkRow link
    return {
        key: packed
        for key, packed in zip(keys, link_rows)
        if packed is None or not (read_link_row(packed, &link) and is_empty(link.edits) and is_empty(link.unmerged))
    }
