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
    cdef object creations, batch_id, planned_rows, shared_rows, digest  # for the plan under way
    cdef ItemBuilder builder  # None unless the flow's key and fields are plain columns
    cdef bytes link_name
    cdef frozenset counters
    cdef list sent_names  # the first fields of the last record, as far as the flow sends them

    def __cinit__(self, SettledRows records not None, flow, ItemBuilder builder):
        self.records, self.row, self.flow, self.builder = records, records.row, flow, builder
        self.link, self.intent_type, self.counters = flow.link, flow.intent_type, flow.counters
        self.link_name, self.sent_names = self.row.codec.pack(flow.link), []

    # -- plan

    def plan(self, keys, creations, digest, list items not None):
        """Add the writes that the records need to `items`. Returns the keys that it leaves.

        `creations` is an empty `intent.Creations`, whose id is that of the batch. `digest` shortens a key for an id.
        """
        self.creations, self.batch_id, self.planned_rows, self.digest = creations, creations.id, creations.rows, digest
        self.shared_rows = creations.shared
        return [key for key in keys if not self.plan_record(key, items)]

    cdef bint plan_record(self, key, list items) except -1:
        cdef int link
        if not self.records.load(key):
            return False
        link = self.row.find_link(self.link_name)
        if link >= 0 and self.row.links[link].creation != SENT:
            return self.plan_update(key, link, items)
        return not self.flow.creates or self.plan_creation(key, link, items)

    cdef bint plan_creation(self, key, int link, list items) except -1:
        cdef Row row = self.row
        if row.link_count == LINKS_MAX or not self.sends_all():
            return False
        packed = self.records.rows[key]
        item = self.packed_creation(key, packed) or self.decoded_creation(key, len(items))
        if item is None:
            return True
        if link < 0:
            link = row.add_link(span_of(self.link_name))
            row.links[link].creation = SENT
            if not self.records.store_link(key, link, row.links[link].version, self.link):
                return False
            if key not in self.records.changed:
                self.shared_rows[key] = packed
        if item.intent is self.creations:
            self.planned_rows[key] = packed
        items.append(item)
        return True

    cdef object packed_creation(self, key, bytes packed):
        """None unless the flow's columns are its fields."""
        cdef ItemBuilder builder = self.builder
        if builder is None or builder.columns is not None:
            return None
        write = builder.packed_write(self.row, key, packed, self.batch_id, self.digest)
        return None if write is None else builder.packed_item_type(write, None, "", "", self.creations)

    cdef object decoded_creation(self, key, Py_ssize_t number):
        cdef Row row = self.row
        cdef Py_ssize_t index
        cdef dict values = row.values(), with_exists = values.copy()
        cdef dict times = {row.name_of(index): time_object(row.time_of(&row.fields[index]))
                           for index in range(row.field_count)}
        with_exists[EXISTS], times[EXISTS] = True, time_object(row.links[0].created)
        intent = self.intent_type(f"{self.batch_id}{number}", with_exists, times, {}, -INFINITY)
        if not self.can_build(key):
            return self.flow.item_for(key, self.records.rows[key], intent, None)
        return self.builder.for_intent(row, key, values, values, intent, None)

    cdef bint plan_update(self, key, int link, list items) except -1:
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
            known[name] = row.decoded(row.present(field, link))
            if not cell.parts & SEEN:  # mark the field as the hub's, since its echo can come before the response
                cell.seen, first_write = NEVER, True
                cell.parts |= SEEN
        if not values:
            return True
        since, ref = row.decoded(row.links[link].version), row.decoded(row.links[link].ref)
        intent = self.intent_type(f"{self.batch_id}{len(items)}", values, times, known, since)
        if not self.can_build(key):
            item = self.flow.item_for(key, self.records.rows[key], intent, ref)
        else:
            item = self.builder.for_intent(row, key, self.builder.selected(row), values.copy(), intent, ref)
        if item is None:
            return True
        if first_write and not self.records.store(key, None, self.link):
            return False
        items.append(item)
        return True

    cdef bint can_build(self, key) except -1:
        return self.builder is not None and self.builder.can_spell(key)

    cdef bint sends_all(self) except -1:
        cdef Py_ssize_t index
        for index in range(self.row.field_count):
            name = self.row.name_of(index)
            if index < len(self.sent_names) and self.sent_names[index] is name:
                continue
            if not self.sends(name):
                return False
            self.sent_names[index:] = [name]
        return True

    cdef bint sends(self, name) except -1:
        return self.flow.sends(name) if self.builder is None else self.builder.is_sent(name)

    # -- pages: by key, the rows of records that a backfill has created and that have not changed since

    def plan_page(self, dict rows not None):
        """Note the creations as sent. Returns the keys of those that it leaves, since they share no link that is free."""
        return [key for key, packed in rows.items() if not self.share_creation(packed)]

    cdef bint share_creation(self, bytes packed) except -1:
        cdef Row row = self.row
        cdef SharedLinks shared = self.records.shared
        if shared is None or not (self.records.may_share and row.read_published(packed) and shared.add_to(row)):
            return False
        if row.find_link(self.link_name) >= 0 or row.link_count + 1 >= LINKS_MAX or not self.sends_all():
            return False
        cdef Link* link = &row.links[row.add_link(span_of(self.link_name))]
        link.creation = SENT
        return shared.store(link, link.version)

    def confirm_page(self, dict rows not None, double now):
        """Note that the system has stored them unchanged. Returns the keys of those that it leaves."""
        return [key for key, packed in rows.items() if not self.share_answer(packed, now, True)]

    cdef bint share_answer(self, bytes packed, double now, bint is_original) except -1:
        """An answer after the echo ends the creation, which needs the record's fields unless all are original."""
        cdef Row row = self.row
        cdef Span rest = span_of(packed)
        cdef SharedLinks shared = self.records.shared
        if shared is None or not (self.records.may_share and row.read_head(packed, &rest) and shared.add_to(row)):
            return False
        cdef int link = row.find_link(self.link_name)
        if link < 0 or not (is_original or row.links[link].creation == SENT) or not self.confirm_creation(link):
            return False
        row.links[link].synced = Time(now, False)
        return shared.store(&row.links[link], row.links[link].version)

    # -- confirm

    def confirm_shared(self, list items not None, list results not None, creations, double now):
        """Like `confirm`, for those of `creations.shared`. Their records need not be loaded."""
        cdef dict rows = creations.shared
        cdef list left = []
        cdef Py_ssize_t index
        for index in range(len(items)):
            item, result = items[index], results[index]
            is_plain = item.intent is creations and result.event is None and result.status == "ok"
            packed = rows.get(item.write.key) if is_plain else None
            if packed is None or not self.share_answer(packed, now, False):
                left.append(index)
        return left

    def confirm(self, list items not None, list results not None, bint symmetric, double now):
        """Note the results which say that the system has stored their items' values unchanged.

        Returns the indexes of the others. `symmetric`: the flow reads the same shape that it writes.
        """
        return [index for index in range(len(items)) if not self.take(items[index], results[index], symmetric, now)]

    cdef bint take(self, item, result, bint symmetric, double now) except -1:
        event = result.event
        if result.status != "ok":
            return False
        if event is None:
            return self.note_stored(item, None, None, now)
        if event.deleted or event.aliases:
            return False
        if not (symmetric and includes(event, item.write.changed)):
            if not self.flow.is_stored_unchanged(item, event):
                return False
        time = event.time
        version = time if event.version is None else event.version
        return self.note_stored(item, event.ref, version, time if time is not None and time <= now else now)

    cdef bint note_stored(self, item, ref, version, when) except -1:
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
        elif not self.confirm_update(link, intent, version):
            return False
        if ref is not None:
            row.links[link].ref = row.packed(ref)
        return self.records.store_link(write.key, link, row.links[link].version, None)

    cdef bint confirm_creation(self, int link) noexcept:
        if self.row.links[link].creation == SENT:
            self.row.links[link].creation = ANSWERED
        elif self.row.links[link].creation == ECHOED:
            self.row.finish_creation(link)
        else:
            return False
        return True

    cdef bint confirm_update(self, int link, intent, version) except -1:
        """`own_writes.note_answer`. `version` is that of the response, if it has one."""
        cdef Row row = self.row
        cdef Py_ssize_t index
        cdef Field* field
        cdef Cell* cell
        cdef Time time
        reached = row.decoded(row.links[link].version)
        cdef bint is_echoed = version is not None and reached >= version and reached > intent.since
        if version is None and reached != intent.since:
            return False
        if under_way(&row.links[link]) or not row.give(row.codec.pack(intent.values), None):
            return False
        for index in range(row.field_count):
            field = &row.fields[index]
            cell = &field.cells[link]
            if field.given.size == 0:
                continue
            if field.winner == ORIGINAL or cell.parts & LACKS or not cell.parts & SEEN:
                return False
            name = row.name_of(index)
            if not as_time(intent.times[name], &time):
                return False
            if is_echoed:
                if cell.parts & PENDING:
                    return False
                cell.seen = time
                continue
            if row.same(row.known(field, link), field.given):
                return False
            if name in self.counters and row.decoded(row.present(field, link)) != intent.known.get(name):
                return False  # an edit has been read since the increment was planned
            cell.pending, cell.pending_time, cell.pending_version = field.given, time, row.packed(version)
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
