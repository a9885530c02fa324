# Loads and stores the rows of settled records for the routines that change them.

cdef enum:
    LINK_BYTES = 1024  # more than a new link adds to a row


@cython.final
cdef class SettledRows:
    """The settled records of one entity in a unit of work; see `records.work.EntityWork`, whose dicts it shares.

    At a branch, `row` is the record with the branch's own link and unmerged edits, and only that link's row is stored.
    """

    cdef Row row
    cdef dict rows, link_rows, expanded
    cdef Py_ssize_t bytes_max  # of a row
    cdef list writers  # (the name of a two-way flow's link, the same packed)
    cdef SharedLinks shared  # None if the entity has never had two links
    cdef int links_ever  # of the entity
    cdef bint may_share
    cdef BranchEdits branch_edits  # None if the entity has no link at a branch
    cdef object arithmetic
    cdef str own_prefix  # of the link of this branch; empty on the node that merges
    cdef bytes own_name, edit_id  # packed: that link's name, and its `unmerged` after an edit in this unit
    cdef LinkRow own  # as it was read into `row`
    cdef int stored_links  # of `row`, those that it has without the shared ones
    # By key, the updates for the map of each record whose row has changed. Bytes are all its values; see `all_updates`.
    cdef readonly dict changed
    cdef public Created created  # if it is set, new records go there, and not into `rows`, `changed` or `due`
    cdef readonly dict due  # by the name of a two-way flow's link, the keys that it may have to write

    def __cinit__(self, Codec codec not None, unpack, dict rows not None, dict link_rows not None,
                  dict expanded not None, layout, Py_ssize_t bytes_max, shared_links, arithmetic, str edit_id):
        self.row = Row(codec, unpack)
        self.rows, self.link_rows, self.expanded, self.bytes_max = rows, link_rows, expanded, bytes_max
        self.writers = [(name, codec.pack(name)) for name in layout.local_writers]
        self.shared = None if shared_links is None else SharedLinks(codec, shared_links)
        self.links_ever, self.may_share = layout.links_ever, layout.alone
        self.changed, self.due = {}, {name: [] for name in layout.local_writers}
        self.branch_edits = BranchEdits(self.row, layout, arithmetic) if layout.branches else None
        self.arithmetic, self.own_prefix = arithmetic, layout.own_link
        if self.own_prefix:
            self.own_name, self.edit_id = codec.pack(layout.links[self.own_prefix].name), codec.pack(edit_id)

    cdef bint is_absent(self, key) except -1:
        """Whether a record was loaded, and the hub has no trace of it."""
        if self.rows.get(key, False) is not None or (self.link_rows and key in self.link_rows):
            return False
        return not ((self.expanded and key in self.expanded) or (self.created is not None and self.created.has(key)))

    cdef bint load(self, key) except -1:
        """Read a record into `row`, if it was loaded and is settled."""
        if self.expanded and key in self.expanded:
            return False
        if self.own_prefix:
            return self.load_at_branch(key)
        return not (self.link_rows and key in self.link_rows) and self.load_row(self.rows.get(key))

    cdef bint load_at_branch(self, key) except -1:
        cdef Row row = self.row
        cdef int link = 0, other
        packed, link_rows = self.rows.get(key), self.link_rows.get(key)
        own = None if link_rows is None else (<dict>link_rows).get(self.own_prefix)
        if own is None:
            self.own.correlation = self.own.unmerged = span_of(NO_TEXT)
            return self.load_row(packed) and row.find_link(self.own_name) < 0
        if not read_link_row(own, &self.own):
            return False
        if packed is None:
            if not self.branch_edits.create(&self.own, self.own_name):
                return False
            row.time, row.correlation = row.packed(time_object(self.own.synced)), self.own.correlation
        elif not self.load_row(packed) or (link := self.branch_link(self.own_name)) < 0:
            return False
        elif not self.branch_edits.update(&self.own, link, {}):
            return False
        row.keep(own)
        row.make_all_explicit()
        for other in range(row.link_count):
            row.links[other].creation = ELSEWHERE
        return read_link_state(row, link, &self.own)

    cdef int branch_link(self, bytes name) noexcept:
        """The index of a branch's link in `row`, which is added if it has no edits yet, or -1."""
        cdef Row row = self.row
        cdef int link = row.find_link(name)
        if link < 0 and row.link_count < LINKS_MAX:
            link = row.add_link(span_of(name))
            row.links[link].creation, row.links[link].ref = ELSEWHERE, span_of(NO_TEXT)
        return link if link >= 0 and row.links[link].creation == ELSEWHERE else -1

    cdef bint load_row(self, packed) except -1:
        if packed is None or not self.row.read(packed):
            return False
        self.stored_links = self.row.link_count
        if self.shared is None:
            return True
        if self.row.link_count - (self.row.find_link(STORE_NAME) >= 0) < self.links_ever:
            return self.shared.add_to(self.row)
        self.shared.number = -1  # a row that has every link needs no lookup
        return True

    cdef bint store_link(self, key, int link, Span shared_version, planned_by) except -1:
        """`store`, if only one link has changed. That is shared, with the given version, if it has nothing else."""
        cdef Row row = self.row
        cdef bint is_plain = link >= self.stored_links and is_nil(row.links[link].ref) and not row.has_part(link, ANY_PART)
        if is_plain and self.may_share and self.shared is not None and len(self.rows[key]) <= self.bytes_max - LINK_BYTES:
            if self.shared.store(&row.links[link], shared_version):
                return True
        return self.store(key, None, planned_by)

    cdef bint store(self, key, updates, planned_by) except -1:
        """Keep `row` as the record's row. Returns false, and has changed nothing, if it is too large.

        The link `planned_by` is being written to, so the record is not due there.
        """
        cdef bytes packed
        if self.own_prefix:
            self.row.make_all_explicit()
            packed = packed_link_row(self.row, self.row.find_link(self.own_name), self.own.correlation, self.own.unmerged)
        else:
            packed = self.row.pack()
        if len(packed) > self.bytes_max:
            return False
        if self.own_prefix:
            self.link_rows.setdefault(key, {})[self.own_prefix] = packed
        else:
            self.rows[key] = packed
        earlier = self.changed.get(key)
        if earlier and updates:
            self.changed[key] = all_updates(self.row) if type(earlier) is bytes else earlier | updates
        else:
            self.changed[key] = earlier or updates
        for name, packed_name in self.writers:
            if name != planned_by and self.is_due(self.row.find_link(packed_name)):
                (<list>self.due[name]).append(key)
        return True

    cdef bint store_unmerged(self, key, Span correlation) except -1:
        """`store`, after an edit at a branch."""
        self.own.correlation, self.own.unmerged = correlation, span_of(self.edit_id)
        return self.store(key, None, None)

    cdef bint store_created(self, key, Span change) except -1:
        """Like `store`, for a new record that goes into `created`. Returns false if it cannot."""
        return self.created.add(key, self.row, self.bytes_max - LINK_BYTES, change)

    cdef bint is_due(self, int link) except -1:
        cdef Py_ssize_t index
        if link < 0:
            return True
        for index in range(self.row.field_count):
            if self.row.is_outdated(&self.row.fields[index], link):
                return True
        return False


cdef object all_updates(Row row):
    """All values of a new record, for its map: in the store's encoding if that can be done here, or else as a dict."""
    return canonical_values(row) or row.values()


def settled_columns(list keys not None, dict rows not None, updates, str row_prefix not None, str map_prefix not None):
    """The rows and the updates of some records by their keys in the store, and then what a part has `counted`."""
    cdef dict named_rows = {}, named_updates = {}
    cdef Py_ssize_t row_bytes = 0, fields = 0, count = 0
    cdef Span encoded
    cdef str key
    for key in keys:
        row, values = rows[key], updates[key]
        named_rows[row_prefix + key] = row
        row_bytes += 0 if row is None else len(<bytes?>row)
        if type(values) is bytes:
            encoded = span_of(values)
            take_count(&encoded, MAP, &count)
        else:
            count = 0 if values is None else len(values)
        if count:
            named_updates[map_prefix + key] = values
            fields += count
    return named_rows, named_updates, row_bytes, fields
