# Finds and merges the edits of a settled record without expanding it. The reference is `edits.records.RecordReader`
# with `merge.merger.Merger`, and tests/hub/test_settled.py compares the two.
#
# It takes complete snapshots that arrive in order: a new record, an echo of the hub's write, changes of counters, and
# edits that win without a conflict. For anything else it returns None and has changed nothing.


cdef enum:
    SHORT_CHANGE_FIELDS = 9  # of a `change_log.Change` that is packed here

cdef str APPLIED = "applied", UNCHANGED = "unchanged"
cdef bytes CREATE = b"\xa6create", UPDATE = b"\xa6update"


@cython.final
cdef class Snapshot:
    """What the routines need of a reading."""

    cdef object key, time, version, received, ref, transaction, trace, type
    cdef Span correlation  # packed
    cdef bint baseline, own
    cdef bint is_new  # the hub is known to have no trace of its record
    cdef bint has_created  # its record; this is a result
    cdef bytes packed  # the fields: typed, and with personal data sealed
    cdef dict clear  # the fields in clear text; None if they are in `packed`


@cython.final
cdef class SettledReader:
    """Reads one flow's records of one page. `flow` is an `edits.settled.SettledEdits`."""

    cdef SettledRows records
    cdef Row row
    cdef object flow, finding_type, change_type, creation_type, seal, is_valid, prefix, system, moved
    cdef bytes link_name
    cdef frozenset special, ranked, counters
    cdef bint is_two_way
    cdef dict maps  # by key; None if no service has written to any
    cdef list changes
    cdef Buffer change  # the last one, as a packed `change_log.Change`
    cdef readonly int64_t version_min  # which new records get
    cdef object echoed_transaction
    cdef bytes first_echo  # of that transaction in this page: its packed version

    def __cinit__(self, SettledRows records not None, flow, dict maps, list changes not None, is_valid,
                  int64_t version_min):
        open_buffer(&self.change)
        self.records, self.row, self.flow = records, records.row, flow
        self.maps, self.changes, self.is_valid, self.version_min = maps, changes, is_valid, version_min
        self.finding_type, self.change_type, self.seal = flow.finding_type, flow.change_type, flow.seal
        self.creation_type, self.is_two_way = flow.creation_type, flow.is_two_way
        self.prefix, self.system, self.special, self.ranked = flow.entity + ":", flow.system, flow.special, flow.ranked
        self.counters, self.moved = flow.counters, flow.moved
        self.link_name = self.row.codec.pack(flow.link)

    def __dealloc__(self):
        close_buffer(&self.change)

    def take(self, reading):
        """Return the finding, or None."""
        key, values, arrival = reading.key, reading.values, reading.arrival
        event = arrival.event
        if key is None or values is None or reading.old_key or event.aliases:
            return None
        if arrival.trace and self.flow.shows_merge(arrival.trace):
            return None
        sealed = values if self.seal is None else self.seal(key, values)
        if type(sealed) is not dict:
            return None
        cdef Snapshot snapshot = Snapshot()
        cdef bytes correlation = self.row.codec.pack(arrival.correlation)
        snapshot.key, snapshot.packed, snapshot.clear = key, self.row.codec.pack(sealed), values
        snapshot.time, snapshot.version, snapshot.correlation = arrival.time, arrival.version, span_of(correlation)
        snapshot.received, snapshot.baseline = arrival.origin.received, arrival.origin.baseline
        snapshot.own, snapshot.ref, snapshot.transaction = event.own, event.ref, event.transaction
        snapshot.trace, snapshot.type = arrival.trace, event.type
        outcome = self.take_snapshot(snapshot)
        return None if outcome is None else self.finding_type(arrival, reading.flow, outcome, [self.prefix + key])

    cdef str take_snapshot(self, Snapshot snapshot):
        """Return the outcome, or None."""
        snapshot.has_created = snapshot.is_new or self.records.is_absent(snapshot.key)
        if snapshot.has_created:
            return self.create(snapshot)
        return self.update(snapshot) if self.records.load(snapshot.key) else None

    cdef bint has_amended(self) noexcept:
        """Whether the last record is one version past a new one, and no other system has it yet."""
        return self.row.link_count == 1 and self.row.version == self.version_min + VERSION_STEP

    cdef bint validates(self, Snapshot snapshot) except -1:
        if self.is_valid is None:
            return True
        return self.is_valid(snapshot.clear or self.row.unpack(snapshot.packed))

    cdef str create(self, Snapshot snapshot):
        cdef Row row = self.row
        cdef Link* link
        cdef Py_ssize_t index
        if (self.maps is not None and self.maps.get(snapshot.key) != {}) or not self.validates(snapshot):
            return None
        if self.records.own_prefix and self.counters and snapshot.type != "insert":  # it may have an opening
            return None
        if (snapshot.own and self.is_two_way) or not row.begin(snapshot.packed):
            return None
        for index in range(row.field_count if self.special else 0):
            if row.name_of(index) in self.special:
                return None
        link = &row.links[row.add_link(span_of(self.link_name))]
        link.has_created, link.created = True, INITIAL
        if not (snapshot.baseline or as_time(snapshot.time, &link.created)) or not self.note(link, snapshot):
            return None
        return APPLIED if self.publish(snapshot, None, True) else None

    cdef str update(self, Snapshot snapshot):
        cdef Row row = self.row
        cdef int link = row.find_link(self.link_name)
        if link < 0 or not row.give(snapshot.packed, None) or not self.is_complete(link):
            return None
        version = row.decoded(row.links[link].version)
        if not snapshot.version >= version:
            return None
        is_newer = snapshot.version != version
        if snapshot.own and self.has_written(link):
            if not (is_newer and self.take_echo(link, snapshot.version) and self.note(&row.links[link], snapshot)):
                return None
            return UNCHANGED if self.records.store_link(snapshot.key, link, self.shared_version(snapshot), None) else None
        if self.is_two_way and snapshot.type == "insert":  # see `edits.reinsertions`
            return None
        if self.counters and (snapshot.own or snapshot.baseline):  # only an unmarked change in the log simply counts
            return None
        if self.is_valid is not None and (self.row.has_part(link, LACKS) or not self.validates(snapshot)):
            return None
        return self.take_edits(snapshot, link, is_newer)

    cdef bint is_complete(self, int link) noexcept:
        """Whether the snapshot has exactly the fields that the system has reported before."""
        cdef Py_ssize_t index
        cdef Field* field
        for index in range(self.row.field_count):
            field = &self.row.fields[index]
            if (field.given.size == 0) != (field.cells[link].parts & LACKS != 0):
                return False
        return True

    cdef bint has_written(self, int link) noexcept:
        return self.row.links[link].creation != NOT_SENT or self.row.has_part(link, SEEN)

    cdef bint is_changed(self, Field* field, int link) except -1:
        return field.given.size != 0 and not self.row.same(field.given, self.row.known(field, link))

    cdef bint note(self, Link* link, Snapshot snapshot) except -1:
        """Note in the link that the snapshot has arrived."""
        link.version = self.row.packed(snapshot.version)
        if snapshot.ref is not None:
            link.ref = self.row.packed(snapshot.ref)
        return as_time(snapshot.received, &link.synced)

    # -- the edits that a branch has read

    def take_links(self, list keys not None, list link_rows not None, now):
        """Merge the edits in the rows of a branch's links. Returns the keys that it leaves.

        The records have to be loaded, with their maps.
        """
        cdef Snapshot snapshot = Snapshot()
        cdef list left = []
        snapshot.received, snapshot.transaction, snapshot.trace = now, "", ""
        for key, packed in zip(keys, link_rows):
            snapshot.key = key
            if packed is None or not self.take_link(snapshot, packed):
                left.append(key)
        return left

    cdef bint take_link(self, Snapshot snapshot, bytes packed) except -1:
        cdef Row row = self.row
        cdef SettledRows records = self.records
        cdef LinkRow stored
        cdef dict new = {}
        cdef int link = 0
        cdef bint is_new = records.is_absent(snapshot.key), may_edit
        if not read_link_row(packed, &stored):
            return False
        if is_new:
            if self.maps is not None and self.maps.get(snapshot.key) != {}:
                return False
            if not records.branch_edits.create(&stored, self.link_name):
                return False
        else:
            if not records.load(snapshot.key) or (link := records.branch_link(self.link_name)) < 0:
                return False
            may_edit = self.may_edit(snapshot.key)
            if not records.branch_edits.update(&stored, link, new) or (new and not may_edit):
                return False
            if not new:
                return True
        row.links[link].creation, row.links[link].ref = ELSEWHERE, stored.unmerged
        snapshot.correlation, snapshot.time = stored.correlation, self.time_of_change(link, is_new, snapshot.received)
        return self.publish(snapshot, None if is_new else new, is_new)

    cdef double time_of_change(self, int link, bint is_new, double now) noexcept:
        cdef Row row = self.row
        cdef double time = row.links[link].created.seconds if is_new else 0
        cdef Py_ssize_t index
        for index in range(row.field_count):
            if row.fields[index].replaced.size:
                time = max(time, row.fields[index].cells[link].edit.time.seconds)
        return time if TICK < time < now else now

    # -- echoes

    cdef Span shared_version(self, Snapshot snapshot) except *:
        """No reader sees a system between two changes of one transaction, so these can count as one."""
        transaction = snapshot.transaction
        if not transaction or (transaction is not self.echoed_transaction and transaction != self.echoed_transaction):
            self.echoed_transaction, self.first_echo = snapshot.transaction, self.row.codec.pack(snapshot.version)
        return span_of(self.first_echo)

    cdef bint take_echo(self, int link, version) except -1:
        cdef Row row = self.row
        cdef Creation creation = row.links[link].creation
        cdef Py_ssize_t index
        if creation == ECHOED:
            return False
        for index in range(row.field_count):
            if not self.take_echoed_field(&row.fields[index], link, version):
                return False
        if creation == SENT:
            row.links[link].creation = ECHOED
        elif creation == ANSWERED:
            row.finish_creation(link)
        return True

    cdef bint take_echoed_field(self, Field* field, int link, version) except -1:
        cdef Row row = self.row
        cdef Cell* cell = &field.cells[link]
        if cell.parts & PENDING and not is_nil(cell.pending_version) and version < row.decoded(cell.pending_version):
            row.set_known(field, link, field.given)  # it is the echo of an earlier write
            return True
        if not self.is_changed(field, link):
            return not cell.parts & PENDING
        if not (cell.parts & SEEN or (row.links[link].creation == DONE and field.winner == ORIGINAL)):
            return False  # the hub has not written this value, so the system has computed it
        if cell.parts & PENDING:
            if not row.same(cell.pending, field.given):
                return False
            cell.seen = cell.pending_time
            cell.parts &= ~PENDING
        row.set_known(field, link, field.given)
        return True

    # -- edits

    cdef str take_edits(self, Snapshot snapshot, int link, bint is_newer):
        cdef Row row = self.row
        cdef Py_ssize_t index
        cdef Field* field
        cdef Time time
        cdef bint edited = False
        cdef dict new = {}
        if under_way(&row.links[link]) or self.row.has_part(link, PENDING) or not as_time(snapshot.time, &time):
            return None
        for index in range(row.field_count):
            field = &row.fields[index]
            if self.is_changed(field, link):
                if not (edited or self.may_edit(snapshot.key)) or not self.merge_edit(field, link, time, new):
                    return None
                edited = True
        if not (edited or is_newer):
            return UNCHANGED
        if not self.note(&row.links[link], snapshot):
            return None
        if not (self.publish(snapshot, new, False) if new else self.records.store(snapshot.key, None, None)):
            return None
        return APPLIED if edited else UNCHANGED

    cdef bint may_edit(self, key) except -1:
        """Whether the record is being created nowhere, and no service has edited its map."""
        cdef Row row = self.row
        cdef Py_ssize_t index
        for index in range(row.link_count):
            if under_way(&row.links[index]):
                return False
        if self.maps is None or self.records.changed.get(key):  # or its map was compared on this page
            return True
        stored = self.maps.get(key)
        if stored is None or len(stored) != row.field_count:
            return False
        for index in range(row.field_count):
            if stored.get(row.name_of(index), stored) != row.decoded(row.fields[index].value):
                return False
        return True

    cdef bint merge_edit(self, Field* field, int link, Time time, dict new) except -1:
        """Make the snapshot's value the link's edit, and merge that. Returns false if that takes a decision."""
        cdef Row row = self.row
        cdef Cell* cell = &field.cells[link]
        cdef Span before = field.value, value = field.given
        cdef Edit edit
        name = row.name_of(field - row.fields)
        if name in self.special:
            return False
        row.make_explicit(field)
        edit = next_edit(cell, row.known(field, link), time)
        if is_nil(field.cells[field.winner].edit.value):  # only the winning edit is stored without its value
            field.cells[field.winner].edit.value = before
        if name in self.counters:
            if not self.count(field, link, &edit, &value):
                return False
        elif cell.parts & DIFFERS or not row.wins_uncontested(field, link, edit.after, name in self.ranked):
            return False
        if self.records.own_prefix:
            self.add_other_form(field, link, &edit, name in self.counters)
        field.winner, cell.edit = link, edit
        cell.parts |= EDIT
        new[name] = row.decoded(value)
        row.replace_value(field, link, value)
        row.set_known(field, link, field.given)
        return True

    cdef bint count(self, Field* field, int link, Edit* edit, Span* total) except -1:
        """Add a counter's change to the link's edit and to the record's `total`. See also `Counters.date_edits`."""
        cdef Row row = self.row
        cdef Cell* cell = &field.cells[link]
        cdef Time latest = row.time_of(field)
        if is_nil(field.given) or is_nil(edit.old) or edit.time.seconds <= INITIAL.seconds:
            return False
        if cell.parts & EDIT and is_text(share_of(&cell.edit)):  # it is from before the field was a counter
            return False
        old, new = row.decoded(edit.old), row.decoded(field.given)
        edit.value = row.packed(self.moved(row.decoded(share_of(&cell.edit)) if cell.parts & EDIT else 0, old, new))
        total[0] = row.packed(self.moved(row.decoded(field.value), old, new))
        if edit.time.seconds <= latest.seconds:
            edit.time = Time(latest.seconds + TICK, False)
        return True

    cdef int add_other_form(self, Field* field, int link, Edit* edit, bint is_counter) except -1:
        """Add what a branch keeps beside the value; see `links.edit.other_form`."""
        cdef Row row = self.row
        cdef Cell* cell = &field.cells[link]
        if may_be_number(field.given) or may_be_number(edit.old):
            share = row.decoded(share_of(&cell.edit)) if cell.parts & EDIT else None
            other = self.records.arithmetic.other_form(is_counter, share, row.decoded(edit.old), row.decoded(field.given))
            if other is not UNSET:
                edit.other = row.packed(other)
        return 0

    cdef bint publish(self, Snapshot snapshot, dict new, bint created) except -1:
        """`merge.publishing.publish`. `new` is None for a creation. Returns false if the row is too large."""
        cdef Row row = self.row
        if self.records.own_prefix:
            return not snapshot.trace and self.records.store_unmerged(snapshot.key, snapshot.correlation)
        row.version = max(row.version + VERSION_STEP, self.version_min)
        row.time = row.packed(snapshot.received if snapshot.baseline else snapshot.time)
        row.correlation = snapshot.correlation
        if snapshot.trace:
            row.traces = row.packed(self.flow.extend_traces(row.decoded(row.traces), row.version, snapshot.trace))
        else:
            row.traces = span_of(EMPTY_LIST)
        self.pack_change(snapshot, 0 if created else len(new), created)
        cdef Span packed = Span(self.change.data, self.change.size)
        if created and self.records.created is not None and self.records.store_created(snapshot.key, packed):
            return True
        change_type = self.creation_type if created and snapshot.baseline else self.change_type
        change = change_type(snapshot.key, bytes_of(packed))
        if not self.records.store(snapshot.key, all_updates(row) if created else new, None):
            return False
        self.changes.append(change)
        return True

    cdef int pack_change(self, Snapshot snapshot, Py_ssize_t fields, bint created) except -1:
        """Fill `change`."""
        cdef Row row = self.row
        cdef Buffer* out = &self.change
        out.size = 0
        put_container(out, ARRAY, SHORT_CHANGE_FIELDS)
        put_text(out, snapshot.key)
        put_whole(out, row.version)
        put_span(out, span_of(CREATE if created else UPDATE))
        put_span(out, row.time)
        put_text(out, self.system)
        row.codec.put_value(out, snapshot.transaction, 0)
        put_span(out, row.correlation)
        if created:
            put_container(out, MAP, 0)
            return row.put_values(out)
        self.put_changed_fields(out, fields, True)
        return self.put_changed_fields(out, fields, False)

    cdef int put_changed_fields(self, Buffer* out, Py_ssize_t count, bint old) except -1:
        cdef Py_ssize_t index
        cdef Field* field
        put_container(out, MAP, count)
        for index in range(self.row.field_count):
            field = &self.row.fields[index]
            if field.replaced.size:
                put_span(out, field.name)
                put_span(out, field.replaced if old else field.value)
        return 0


cdef Edit next_edit(Cell* cell, Span old, Time time) noexcept:
    """`links.edit.next_edit`, without the value."""
    cdef Time after = cell.seen if cell.parts & SEEN else NEVER
    if cell.parts & EDIT and cell.edit.time.seconds > after.seconds:
        after = cell.edit.time
    if INITIAL.seconds < time.seconds <= after.seconds:
        time = Time(after.seconds + TICK, False)
    return Edit(time, NIL_SPAN, old, after, NO_SPAN)
