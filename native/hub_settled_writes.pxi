# Plans and confirms a two-way flow's writes of a settled record without expanding it. The reference is
# `outbound.two_way.TwoWay`, and tests/hub/test_settled.py compares the two.
#
# It takes creations of whole records and updates of edited fields. For anything else it returns false and has changed
# nothing.


@cython.final
cdef class SettledWriter:
    """For one flow and one batch. `flow` is an `outbound.settled.SettledWrites`."""

    cdef SettledRows records
    cdef Row row
    cdef object flow, link, intent_type
    cdef ItemBuilder builder  # None unless the flow's key and fields are plain columns
    cdef bytes link_name

    def __cinit__(self, SettledRows records not None, flow, ItemBuilder builder):
        self.records, self.row, self.flow, self.builder = records, records.row, flow, builder
        self.link, self.intent_type = flow.link, flow.intent_type
        self.link_name = self.row.codec.pack(flow.link)

    # -- plan

    def plan(self, key, intent_id, list items not None):
        """Add the record's write, if it needs one, to `items`. Returns whether the record was taken."""
        cdef int link
        if not self.records.load(key):
            return False
        link = self.row.find_link(self.link_name)
        if link >= 0 and self.row.links[link].creation != SENT:
            return self.plan_update(key, link, intent_id, items)
        return not self.flow.creates or self.plan_creation(key, link, intent_id, items)

    cdef bint plan_creation(self, key, int link, intent_id, list items) except -1:
        cdef Row row = self.row
        cdef Py_ssize_t index
        cdef dict values = {}, times = {}, with_exists
        cdef Field* field
        if row.link_count == LINKS_MAX:
            return False
        created = time_object(row.links[0].created)
        for index in range(row.field_count):
            name = row.name_of(index)
            if not self.sends(name):
                return False
            field = &row.fields[index]
            values[name] = row.decoded(field.value)
            is_as_created = field.winner == ORIGINAL and not is_nil(field.value)
            times[name] = created if is_as_created else time_object(row.time_of(field))
        with_exists = values.copy()
        with_exists[EXISTS], times[EXISTS] = True, created
        intent = self.intent_type(intent_id, with_exists, times, {}, -INFINITY)
        if self.builder is None:
            item = self.flow.item_for(key, self.records.rows[key], intent, None)
        else:
            item = self.builder.for_intent(row, key, values, values, intent, None)
        if item is None:
            return True
        if link < 0:
            link = row.add_link(span_of(self.link_name))
            row.links[link].creation = SENT
            if not self.records.store(key, None, self.link):
                return False
        items.append(item)
        return True

    cdef bint plan_update(self, key, int link, intent_id, list items) except -1:
        cdef Row row = self.row
        cdef Py_ssize_t index
        cdef Field* field
        cdef Cell* cell
        cdef dict values = {}, times = {}, known = {}
        cdef bint first_write = False
        for index in range(row.field_count):
            field = &row.fields[index]
            cell = &field.cells[link]
            if not row.is_outdated(field, link):
                continue
            name = row.name_of(index)
            if not self.sends(name):
                continue
            if field.winner == ORIGINAL or cell.parts & LACKS:
                return False
            values[name], times[name] = row.decoded(field.value), time_object(row.time_of(field))
            known[name] = row.decoded(row.known(field, link))
            if not cell.parts & SEEN:  # mark the field as the hub's, since its echo can come before the response
                cell.seen, first_write = NEVER, True
                cell.parts |= SEEN
        if not values:
            return True
        intent = self.intent_type(intent_id, values, times, known, row.decoded(row.links[link].version))
        ref = row.decoded(row.links[link].ref)
        if self.builder is None:
            item = self.flow.item_for(key, self.records.rows[key], intent, ref)
        else:
            item = self.builder.for_intent(row, key, self.builder.selected(row), values.copy(), intent, ref)
        if item is None:
            return True
        if first_write and not self.records.store(key, None, self.link):
            return False
        items.append(item)
        return True

    cdef bint sends(self, name) except -1:
        return self.flow.sends(name) if self.builder is None else self.builder.is_sent(name)

    # -- confirm

    def confirm(self, item, result, bint symmetric, double now):
        """Note a result if it says that the system has stored the item's values unchanged. Returns whether it did.

        `symmetric`: the flow reads the same shape that it writes.
        """
        event = result.event
        if result.status != "ok":
            return False
        if event is None:
            return self.note_stored(item, None, now)
        if event.deleted or event.aliases:
            return False
        if not (symmetric and includes(event, item.write.changed)):
            if not self.flow.is_stored_unchanged(item, event):
                return False
        time = event.time
        return self.note_stored(item, event.ref, time if time is not None and time <= now else now)

    cdef bint note_stored(self, item, ref, when) except -1:
        cdef Row row = self.row
        cdef int link
        write, intent = item.write, item.intent
        if write.deleted or not self.records.load(write.key):
            return False
        link = row.find_link(self.link_name)
        if link < 0 or not as_time(when, &row.links[link].synced):
            return False
        if EXISTS in intent.values:
            if row.version != write.version or not self.confirm_creation(link):
                return False
        elif not self.confirm_update(link, intent):
            return False
        if ref is not None:
            row.links[link].ref = row.packed(ref)
        return self.records.store(write.key, None, None)

    cdef bint confirm_creation(self, int link) noexcept:
        if self.row.links[link].creation == SENT:
            self.row.links[link].creation = ANSWERED
        elif self.row.links[link].creation == ECHOED:
            self.row.finish_creation(link)
        else:
            return False
        return True

    cdef bint confirm_update(self, int link, intent) except -1:
        cdef Row row = self.row
        cdef Py_ssize_t index
        cdef Field* field
        cdef Cell* cell
        cdef Time time
        cdef bint echoed = row.decoded(row.links[link].version) != intent.since
        if under_way(&row.links[link]) or not row.give(row.codec.pack(intent.values), None):
            return False
        for index in range(row.field_count):
            field = &row.fields[index]
            cell = &field.cells[link]
            if field.given.size == 0:
                continue
            if field.winner == ORIGINAL or cell.parts & LACKS or not cell.parts & SEEN:
                return False
            if row.same(row.known(field, link), field.given) != echoed or (echoed and cell.parts & PENDING):
                return False
            if not as_time(intent.times[row.name_of(index)], &time):
                return False
            if echoed:
                cell.seen = time
            else:
                cell.pending, cell.pending_time = field.given, time
                cell.parts |= PENDING
        return True


def has_key_data(event, key_data):
    """Whether a row that a write has returned is still packed, and spells the key as the write did."""
    data = slot_of(event, DATA)
    return type(data) is TextRow and type(key_data) is dict and (<TextRow>data).includes(key_data, True)


cdef bint includes(event, part) except -1:
    """Whether an event's data has all items of a dict."""
    if type(part) is not dict:
        return False
    data = slot_of(event, DATA)
    if type(data) is TextRow:
        return (<TextRow>data).includes(part, False)
    data = event.data
    if type(data) is not dict:
        return False
    for name, value in (<dict>part).items():
        if (<dict>data).get(name, data) != value:
            return False
    return True
