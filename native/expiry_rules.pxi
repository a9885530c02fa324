# What an operation on a key with a deadline does. `datatypes/expiry.py` explains the rules, and has the rare steps.

cdef bytes HUB_LISTING = b"~hub/links/"  # must match HUB_ENTITIES of rows.hub_keys


cpdef bytes entity_of(get, bytes rowkey):
    """Return the hub's entity to which the key of a (partial) row key belongs, or None. `get` looks up a row."""
    cdef const char* colon = <const char*>memchr(text_of(rowkey), c":", min(len(rowkey), name_size(rowkey)))
    if colon == NULL:
        return None
    cdef bytes entity = rowkey[: colon - PyBytes_AS_STRING(rowkey)]
    return entity if is_live(get(HUB_LISTING + entity + b"\0l")) else None


cpdef bytes scope_of(PlaceState place):
    """Return the prefix of the key or field that holds `place`."""
    if place is None:
        raise TypeError("a place is required")
    return place.prefix[: len(place.prefix) - 1] if place.code else place.prefix


cpdef list scopes_around(bytes rowkey):
    """Return the prefixes of the key and fields that enclose a (partial) row key, outermost first."""
    cdef Py_ssize_t size = len(rowkey), end = name_size(rowkey)
    cdef list scopes = []
    if end > size:
        raise ValueError("row key has no name")
    while end <= size:
        scopes.append(rowkey[:end])
        if text_of(rowkey)[end] != c"m":
            break
        end += strlen(PyBytes_AS_STRING(rowkey) + end) + 1
    return scopes


cdef tuple register_in(get, bytes scope):
    """Return the original timestamp and the value's checksum of the write in a scope's LWW register."""
    cdef bytes image = get(scope + b"l")
    cdef Image row
    if image is None:
        return 0, -1
    parse_kind_of(image, LATEST, &row)
    if row.latest.deleted:
        return 0, -1
    return row.latest.expiry or row.latest.stamp, crc32(0, row.latest.payload, row.latest.length)


@cython.final
cdef class ExpiryTxn:
    """A transaction wrapper that timestamps registers so that expiry never beats a concurrent write.

    Suppose a session is renewed on one side of a partition and expires on the other. With the local time as its
    timestamp, the removal would be the last write. So a removal gets the timestamp right after that of the expired
    value, and writes to a key with a deadline skip that timestamp.
    """
    cdef object txn
    cdef bint writing
    cdef readonly object get, scan, put, bytes_max
    cdef readonly object first_seq  # of its first event, or 0

    def __init__(self, txn, bint writing):
        self.txn, self.writing, self.first_seq = txn, writing, 0
        self.get, self.scan, self.put, self.bytes_max = txn.get, txn.scan, txn.put, size_limit(txn)

    def __getattr__(self, name):
        return getattr(self.txn, name)

    def now_us(self):  # `__getattr__` is reached only after an AttributeError has been made
        return self.txn.now_us()

    def next_event(self):
        actor, seq = self.txn.next_event()
        self.first_seq = self.first_seq or seq
        return actor, seq

    def stamp(self, after):
        later = self.txn.stamp(after + self.writing)  # raises if timestamps are exhausted
        return later if self.writing else after + 1


cdef object unwrapped(txn):
    """Return the transaction inside the wrappers that only limit or stamp its writes."""
    if type(txn) is ExpiryTxn:
        txn = (<ExpiryTxn>txn).txn
    return (<BoundedTxn>txn).txn if type(txn) is BoundedTxn else txn


cdef TxnState state_of(txn):
    """Like `unwrapped`, but return None unless that is the store's own."""
    txn = unwrapped(txn)
    return <TxnState>txn if isinstance(txn, TxnState) else None


cdef bytes last_written(txn, bytes prefix):
    """Return the key of the row that a transaction has written last, if it starts with `prefix` and is live."""
    cdef TxnState state = state_of(txn)
    if state is None or not state.keys:
        return None
    cdef bytes rowkey = state.keys[len(state.keys) - 1]
    return rowkey if has_start(rowkey, prefix) and is_live(state.rows.get(rowkey)) else None


@cython.final
cdef class ExpiryRules:
    """Reads and writes deadlines. `get` is a function that looks up an encoded row by its key."""
    cdef object decode, microseconds, hubs_error, end_scope, put_restart, restart, clearing, deletion
    cdef frozenset sparing
    cdef tuple last_ttl  # a payload and its microseconds, since most writes have the same

    def __init__(
        self, decode, microseconds, hubs_error, end_scope, *, put_restart, restart, clearing, deletion,
        frozenset sparing not None,
    ):
        """`sparing` has the names of the verbs that must not end an expired scope. The rest is of `datatypes.expiry`."""
        self.decode, self.microseconds, self.hubs_error, self.end_scope = decode, microseconds, hubs_error, end_scope
        self.put_restart, self.restart, self.clearing = put_restart, restart, clearing
        self.deletion, self.sparing = deletion, sparing
        self.last_ttl = b"", 0

    cpdef deadline_of(self, bytes image):
        """Decode a deadline row. Returns None if it is absent or a tombstone."""
        cdef Image row
        if image is None:
            return None
        parse_kind_of(image, VALUES, &row)
        cdef Walk walk = walk_live(&row)
        winner = None
        while step(&walk):
            deadline = self.decode(PyBytes_FromStringAndSize(<const char*>walk.payload, walk.length))
            winner = deadline if winner is None else max(winner, deadline)
        return winner

    cdef object deadline_in_txn(self, txn, bytes scope):
        """Return a scope's deadline, or None. The bucket's index has it, unless the transaction has written its row."""
        cdef TxnState state = state_of(txn)
        if state is not None and (not state.rows or DEADLINE_HEAD + scope not in state.rows):
            return deadline_in((<BucketState?>state._bucket).expiring.get(name_of(scope)), scope)
        return self.deadline_of(txn.get(DEADLINE_HEAD + scope))

    cpdef bint is_void(self, deadline, get, bytes scope) except -1:
        """Return whether the scope is a hub's, or its register holds another write than the deadline was set for."""
        if deadline.at != NO_DEADLINE and entity_of(get, scope) is not None:
            return True
        stamp, checksum = register_in(get, scope)
        if checksum == -1:
            return False
        return checksum != deadline.checksum or (stamp != deadline.stamp and deadline.node.startswith("\0"))

    cpdef time_of(self, get, bytes scope):
        """Return when a scope expires by its own deadline, in microseconds since 1970, or NEVER."""
        return self.time_by(self.deadline_of(get(DEADLINE_HEAD + scope)), get, scope)

    cdef object time_by(self, deadline, get, bytes scope):
        return NO_DEADLINE if deadline is None or self.is_void(deadline, get, scope) else deadline.at

    cpdef put_deadline(self, txn, bytes scope, at):
        """Make a scope that holds data expire `at`, in microseconds since 1970."""
        stamp, checksum = register_in(txn.get, scope)
        put_value(txn, DEADLINE_HEAD + scope, _msgpack((stamp, at, "\0" + unwrapped(txn).node, checksum)))

    cpdef persist(self, txn, bytes scope):
        """Take away a scope's deadline, if it has one, and those that other nodes are giving it meanwhile."""
        if self.time_by(self.deadline_in_txn(txn, scope), txn.get, scope) != NO_DEADLINE:
            self.put_deadline(txn, scope, NO_DEADLINE)

    cpdef bint is_visible(self, txn, bytes scope) except -1:
        """Return whether a scope, or one object in it, has a live row that has not expired."""
        return self.is_visible_at(txn, scope, txn.now_us())

    cdef bint is_visible_at(self, txn, bytes scope, now) except -1:
        cdef bytes after = b"", rowkey = last_written(txn, scope)
        if rowkey is not None and self.expired_around(txn, rowkey, now) is None:  # which saves reading the key
            return True
        while (rowkey := first_live(txn, scope, after)) is not None:
            if (around := self.expired_around(txn, rowkey, now)) is None:
                return True
            after = around + b"\xff"
        return False

    cdef bytes expired_around(self, txn, bytes rowkey, now):
        """Return the outermost scope around a row that has expired, or None."""
        for scope in scopes_around(rowkey):
            deadline = self.deadline_in_txn(txn, scope)
            if deadline is not None and deadline.at <= now and not self.is_void(deadline, txn.get, scope):
                return scope
        return None

    def expire(self, txn, PlaceState place not None, bytes payload not None):
        """Set the time to live of a key or field in seconds, or clear it with None. Returns whether the scope exists.

        Raises Misuse for a key that is a hub's record, or may become one: a deadline covers all that a key will hold.
        """
        cdef bytes scope = scope_of(place)
        cdef tuple ttl = self.last_ttl
        now, at = txn.now_us(), None
        if payload != b"\xc0":
            if payload != ttl[0] or not payload:
                self.last_ttl = ttl = payload, self.microseconds(payload)
            at = now + ttl[1]
        if at is not None and (entity := entity_of(txn.get, scope)) is not None:
            raise self.hubs_error(entity)
        if not self.is_visible_at(txn, scope, now):
            return False
        if at is None:
            self.persist(txn, scope)
        else:
            self.put_deadline(txn, scope, at)
        return True

    cpdef settle(self, txn, PlaceState place, verb=None, bint will_write=False):
        """Prepare a write: remove expired scopes that enclose `place`, and deadlines that no longer apply.

        A removal or a new deadline is no such write: it must not destroy a key that another node has renewed. A caller
        that has no `verb` says with `will_write` that it adds data next. Raises Overloaded for an expired key that is
        too large to remove inline, which is then removed in the background.
        """
        cdef bytes scope
        if place is None:
            raise TypeError("a place is required")
        if verb is not None and verb.name in self.sparing:
            return
        get = txn.get
        for scope in scopes_around(place.prefix):
            if (deadline := self.deadline_in_txn(txn, scope)) is None:
                continue
            if self.is_void(deadline, get, scope):
                remove_if_live(txn, DEADLINE_HEAD + scope)
            elif deadline.at <= txn.now_us() or not (is_live(get(scope + b"l")) or first_live(txn, scope)):
                self.end_scope(txn, place, scope)
                if deadline.at <= txn.now_us() and (will_write or (verb is not None and place.prefix != scope + b"l")):
                    # An old deadline that is still on its way must not hide the new write. A register makes it void.
                    self.put_deadline(txn, scope, NO_DEADLINE)

    cpdef end_deadlines(self, txn, bytes prefix, first_removal=0):
        """Remove the deadlines under a prefix whose data goes too. Rows that expire elsewhere must not return."""
        cdef set restarts = set()
        now = txn.now_us()
        for scope in unwrapped(txn).timed_scopes(prefix):
            if (deadline := self.deadline_in_txn(txn, scope)) is None:
                continue
            put_value(txn, DEADLINE_HEAD + scope, None)
            if deadline.at <= now:  # one restart serves for all the fields of a scope
                restarts.add(self.restart(prefix if prefix.endswith(b"\0") else scope, first_removal, now))
            elif deadline.at != NO_DEADLINE and deadline.checksum == -1:  # an unseen register has its own deadline
                restarts.add(self.restart(scope, deadline.at, deadline.at))
        for restart in sorted(restarts):
            self.put_restart(txn, restart)

    cdef int before_removal(self, txn, verb, PlaceState place) except -1:
        """Keep a renewal from bringing rows back into a place, if a scope around it may have just begun again."""
        cdef list scopes = scopes_around(place.prefix)
        for scope in scopes:
            if (deadline := self.deadline_in_txn(txn, scope)) is not None and deadline.at == NO_DEADLINE:
                self.put_restart(txn, self.clearing(scopes[len(scopes) - 1]))
                break
        if verb is self.deletion:
            self.end_deadlines(txn, place.prefix)
        return 0

    cpdef run(self, verb, txn, PlaceState place, argument):
        """Run an operation on a key that has deadlines. Call `settle` first."""
        cdef bytes scope = scope_of(place)
        cdef bint is_register = place.code == b"l"
        if verb.bulk and not verb.writes and not verb.returns:  # it deletes, clears or replaces
            self.before_removal(txn, verb, place)
        elif verb.replaces and is_register:
            remove_if_live(txn, DEADLINE_HEAD + scope)
        elif verb.replaces:
            self.persist(txn, scope)
        result = None
        if not (isinstance(txn, TxnState) and (<TxnState>txn).run_timed(verb, place, argument)):
            result = verb.run(ExpiryTxn(txn, True), place, argument)
        deadline = self.deadline_in_txn(txn, scope) if is_register else None
        if deadline is not None and self.is_void(deadline, txn.get, scope):  # carry it over to the new write
            self.put_deadline(txn, scope, deadline.at)
        return result
