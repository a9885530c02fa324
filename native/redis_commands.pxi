# The usual cases of the most frequent commands. Reference: their handlers in crdtsync/redis/commands/.
#
# A method that answers a command returns None to leave it to its handler. Only MSET has then written anything. The
# handlers take names that need escaping, keys that have expired or hold another type, a hub's records, and all errors.

from msgspec.msgpack import encode as _pack

from crdtsync.datatypes import expiry as _expiry, sortedset as _sortedset
from crdtsync.redis import names as _names
from crdtsync.redis.scripts.cache import digest_of as _digest_of
from crdtsync.rows import keys as _keys, times as _times

cdef bytes DEADLINES = _expiry.HEAD, NO_CHECKSUM = _pack(-1)
cdef bytes SCORES = _sortedset.SCORES
cdef Py_ssize_t MEMBER_BYTES_MAX = _sortedset.MEMBER_BYTES_MAX
cdef unsigned char MARK_START = _names.MARK_START
cdef Py_ssize_t ROW_KEY_MAX = _keys.ROW_KEY_MAX
cdef int64_t SECONDS_MAX = _times.SECONDS_MAX
cdef uint64_t STAMP_MAX = <uint64_t>1 << 62  # later stamps are near their limits

cdef enum:
    FEW_ROWS = 31
    SORTED_SET = 90  # the type bytes "Z", "l", "m", "o" and "p"
    REGISTER = 108
    HASH = 109
    SET = 111
    COUNTER = 112

cdef enum Deadlines:
    UNTIMED  # the key has no deadline
    TIMED  # it may have one, which has not passed
    UNUSUAL  # its deadline has passed, or a field has one


@cython.final
@cython.no_gc
cdef class _Collection:
    # A hash, set or sorted set, or an absent key, that needs no care beyond writing its rows.
    cdef bytes head, prefix
    cdef unsigned char code
    cdef bint is_timed, is_large  # a large hash has only registers in its fields


@cython.final
cdef class Shortcuts:
    """Answers commands in a Keyspace, or with a `txn` in a Transaction, in turn with their handlers."""

    cdef _Rows rows  # None if the bucket has never been written
    cdef object space, entity_of, value_max
    cdef dict expiring
    cdef set timed
    cdef dict large  # the large collections by key, until a handler runs
    cdef uint64_t answered_until  # the next event after the last call of `reply_to`
    cdef Bridge bridge  # of the server's interpreter, from the first script on
    cdef bytes script  # the digest of the last one, which was in the cache and had no flags
    cdef dict entities  # by name, whether the keys that begin with it and a colon are a hub's
    cdef bytes own_cell
    cdef bytes counter  # the head of a key that had only a counter before the event in the next field
    cdef uint64_t counter_until
    cdef bytes deadline_stem  # the payload of the latest deadline without its checksum, for the next two fields
    cdef int64_t stem_at_us
    cdef uint64_t stem_stamp
    cdef Py_ssize_t name_max
    cdef int64_t now_ms
    cdef uint64_t stamp  # the earliest that a register can get; 0 in a Keyspace

    def __init__(self, space, bucket, txn, entity_of):
        if bucket is None:
            return
        self.rows, self.space, self.entity_of, self.expiring = _Rows(bucket, txn), space, entity_of, bucket.expiring
        self.name_max, self.value_max, self.now_ms = space.database.name_max, space.database.value_max, space.now_ms
        if txn is not None:
            self.timed, self.own_cell, self.stamp = space._timed, space._own_cell, space._stamp
            self.large, self.entities = {}, {}

    def answer(self, list request not None, bytes null not None):
        """Run a request and return its reply, or return None. `null` is the reply for an absent value."""
        if self.rows is None:
            return None
        reply = self.reply_to(request, null)
        self.rows.publish()
        return reply

    def run(self, requests, Py_ssize_t count, list answered not None, bytes null not None, Py_ssize_t room, scripts):
        """Append the replies to those of the first `count` requests that have none yet, up to one that it leaves.

        It also ends when the replies have taken more than `room` bytes. Returns the room that is left.
        `scripts` is the class ScriptCommands, or None to leave all scripts. After a slow script that is not the last
        request, it ends with `should_yield` set in the Keyspace.
        """
        cdef bytes reply
        cdef list request
        cdef bint is_slow = False
        if self.rows is None:
            return room
        while room >= 0 and len(answered) < count and not is_slow:
            if (reply := self.reply_to(request := requests[len(answered)], null)) is None:
                if scripts is None or (reply := self.evaluate(request, null, scripts)) is None:
                    break
                if self.space.should_yield:
                    self.space.should_yield = is_slow = len(answered) + 1 < count
            answered.append(reply)
            room -= len(reply)
        self.rows.publish()
        return room

    cdef bytes evaluate(self, list request, bytes null, scripts):
        """Run an EVALSHA, or an EVAL of a script that is in the cache."""
        cdef bytes digest, source
        if len(request) < 3 or not self.stamp or size_of(request) >= UNMEASURED_BYTES_MAX:
            return None
        if is_word(request[0], b"EVALSHA"):
            digest = request[1]
        elif is_word(request[0], b"EVAL"):
            digest = _digest_of(request[1])
        else:
            return None
        if digest != self.script:
            shared = self.space.session.shared
            if (source := shared.scripts.get(digest)) is None or source.startswith(b"#!"):
                return None
            self.bridge, self.script = shared.interpreter.bridge, digest
        return self.bridge.evaluate(self, self.script, request, null, scripts)

    cdef bytes reply_to(self, list request, bytes null):
        cdef bytes name = request[0], reply = None
        if self.large and self.answered_until != self.rows.next_seq():  # a handler has written without asking first
            self.large.clear()
        if is_word(name, b"GET"):
            reply = self.get(request[1], null) if len(request) == 2 else None
        elif 0 < self.stamp < STAMP_MAX:
            reply = self.write(name, request, len(request))
        if reply is None and self.large:
            self.large.clear()
        self.answered_until = self.rows.next_seq() if self.large else 0
        return reply

    cdef bytes write(self, bytes name, list request, Py_ssize_t length):
        cdef int64_t step
        if length == 3 and is_word(name, b"SET"):
            return self.set_string(request[1], request[2], 0)
        if length == 5 and is_word(name, b"SET") and is_word(request[3], b"EX"):
            return self.set_string(request[1], request[2], self.deadline(request[4], 1000))
        if length == 5 and is_word(name, b"SET") and is_word(request[3], b"PX"):
            return self.set_string(request[1], request[2], self.deadline(request[4], 1))
        if length == 4 and is_word(name, b"SETEX"):
            return self.set_string(request[1], request[3], self.deadline(request[2], 1000))
        if length >= 3 and length % 2 and is_word(name, b"MSET"):
            return self.set_strings(request)
        if length == 3 and is_word(name, b"EXPIRE"):
            return self.expire(request[1], self.deadline(request[2], 1000))
        if length == 3 and is_word(name, b"PEXPIRE"):
            return self.expire(request[1], self.deadline(request[2], 1))
        if length == 2 and (is_word(name, b"INCR") or is_word(name, b"DECR")):
            return self.add(request[1], 1 if is_word(name, b"INCR") else -1)
        if length == 3 and (is_word(name, b"INCRBY") or is_word(name, b"DECRBY")):
            if (step := integer_at(text_of(request[2]), len(request[2]))) == NO_INTEGER:
                return None
            return self.add(request[1], step if is_word(name, b"INCRBY") else -step)
        if length >= 4 and length % 2 == 0 and is_word(name, b"HSET"):
            return self.set_fields(self.collection(request[1], HASH), request)
        if length >= 3 and is_word(name, b"SADD"):
            return self.add_members(self.collection(request[1], SET), request)
        if length >= 4 and length % 2 == 0 and is_word(name, b"ZADD"):
            return self.set_scores(request)
        return None

    # -- keys

    cdef bytes head_of(self, bytes key):
        """Return the head of a key that is its own name, or None."""
        if not key or text_of(key)[0] == c"~" or not self.is_name(key):
            return None
        return joined(key, b"\0")

    cdef bint is_name(self, bytes data) except -1:
        cdef Py_ssize_t size = len(data)
        if size > self.name_max or <Py_ssize_t>strlen(PyBytes_AS_STRING(data)) != size:
            return False
        return is_ascii(data) or (memchr(text_of(data), MARK_START, size) == NULL and type(untyped(data)) is str)

    cdef bint is_hubs(self, bytes head) except -1:
        cdef const unsigned char* colon = <const unsigned char*>memchr(text_of(head), c":", len(head))
        if colon == NULL:
            return False
        entity = head[: colon - text_of(head)]
        if entity not in self.entities:
            self.entities[entity] = self.entity_of(self.space, head) is not None
        return self.entities[entity]

    # -- deadlines

    cdef Deadlines deadlines_in(self, bytes head, bint is_new=False) except *:
        cdef object scopes = None
        if self.expiring and not is_new:
            scopes = self.expiring.get(PyUnicode_DecodeUTF8(PyBytes_AS_STRING(head), len(head) - 1, NULL))
        if scopes is None:
            return TIMED if self.timed and head in self.timed else UNTIMED
        return TIMED if len(scopes) == 1 and head in scopes and scopes[head].at > 1000 * self.now_ms else UNUSUAL

    cdef int64_t deadline(self, bytes amount, int64_t unit_ms) except? -1:
        """Return the time after so many units, in microseconds since 1970, or -1."""
        cdef int64_t units = natural_at(text_of(amount), len(amount))
        return 1000 * (self.now_ms + units * unit_ms) if 0 < units < SECONDS_MAX else -1

    cdef bytes expire(self, bytes key, int64_t at_us):
        cdef bytes head = self.head_of(key), rowkey, image, payload = None
        cdef uint64_t stamp = 0
        if head is None or at_us < 0:
            return None
        # A counter usually gets its deadline right after an increment, which has just read the key.
        cdef bint exists = self.counter_until == self.rows.next_seq() and head == self.counter
        cdef list rows = [] if exists else self.rows.small(head, head, FEW_ROWS + 1)
        if not exists and (rows is None or len(rows) > FEW_ROWS or self.deadlines_in(head) == UNUSUAL):
            return None
        for rowkey, image in rows:
            if is_live(image) and memchr(text_of(rowkey), MARK_START, len(rowkey)) == NULL:  # and so no name row
                exists = True
                if code_in(rowkey, head) == REGISTER:
                    stamp, _, _, payload, original = row_latest(image)
                    stamp = original or stamp
        if not exists or stamp >= STAMP_MAX or self.is_hubs(head):
            return None
        self.put_deadline(head, at_us, stamp, payload, self.rows.is_new(head))
        return ONE

    cdef int put_deadline(self, bytes head, int64_t at_us, uint64_t stamp, bytes register, bint is_new) except -1:
        """Like `Transaction.set_deadline`, given the stamp and payload of the key's register. 0 removes a deadline."""
        cdef bytes rowkey = joined(DEADLINES, head), image = self.rows.get(rowkey, is_new), payload = None
        if at_us:
            payload = self.deadline_payload(at_us, stamp, register)
            self.timed.add(head)
        if at_us or is_live(image):
            self.rows.put(b"\0", rowkey, image, values_set(image, self.rows.actor, self.rows.next_seq(), payload))
        return 0

    cdef bytes deadline_payload(self, int64_t at_us, uint64_t stamp, bytes register):
        cdef unsigned char[4] digits
        cdef int64_t checksum = -1 if register is None else <int64_t>crc32(0, text_of(register), len(register))
        cdef int at
        if at_us != self.stem_at_us or stamp != self.stem_stamp:
            whole = _pack((stamp, at_us, _expiry.BOUND + self.rows.txn.node, 0))
            self.deadline_stem, self.stem_at_us, self.stem_stamp = whole[: len(whole) - 1], at_us, stamp
        if checksum <= 0xFFFF:
            return joined(self.deadline_stem, NO_CHECKSUM if register is None else _pack(checksum))
        for at in range(4):
            digits[at] = checksum >> (24 - 8 * at) & 0xFF
        return joined(self.deadline_stem, b"\xce", <const char*>digits, 4)  # an unsigned integer of 32 bits

    cdef int put_restart(self, bytes head) except -1:
        """Like `expiry.put_restart`, for an expired key that is being replaced."""
        cdef bytes rowkey = _expiry.Restart(head, 0, self.rows.txn.now_us()).rowkey, image = self.rows.get(rowkey)
        self.rows.put(b"\0", rowkey, image, values_set(image, self.rows.actor, self.rows.next_seq(), None))
        return 0

    # -- strings and counters

    cdef bytes get(self, bytes key, bytes null):
        cdef bytes head = self.head_of(key), image
        cdef list rows = None if head is None else self.rows.small(head, head, 2)
        cdef Image row
        cdef Py_ssize_t start
        if not is_only_register(rows, head) or self.deadlines_in(head) == UNUSUAL:
            return None
        parse_or_empty(image := first_image(rows), &row)
        if row.latest.deleted:
            return null
        start = data_start(&row.latest)
        return line(c"$", row.latest.length - start, row.latest.payload + start) if start else None

    cdef bytes set_string(self, bytes key, bytes data, int64_t at_us):
        """`at_us` is a result of `deadline`, or 0 for none."""
        cdef bytes head = self.head_of(key), payload = value_pack(untyped(data), self.value_max), image
        cdef list rows = None if head is None else self.rows.small(head, head, 2)
        cdef Image row
        if not is_only_register(rows, head) or payload is None or at_us < 0 or (at_us and self.is_hubs(head)):
            return None
        parse_or_empty(image := first_image(rows), &row)
        if row.latest.stamp >= STAMP_MAX:
            return None
        cdef bint is_new = at_us != 0 and not rows and self.rows.is_new(head)
        cdef Deadlines deadlines = self.deadlines_in(head, is_new)
        cdef bint is_timed = deadlines != UNTIMED
        if deadlines == UNUSUAL:
            self.put_restart(head)
        cdef uint64_t stamp = self.put_register(head, joined(head, b"l"), image, payload, is_timed)
        if at_us or is_timed:
            self.put_deadline(head, at_us, stamp, payload, is_new)
        return OK

    cdef bytes set_strings(self, list request):
        cdef Py_ssize_t at
        for at in range(1, len(request), 2):
            if self.set_string(request[at], request[at + 1], 0) is None:
                return None  # its handler sets the earlier keys again, or fails the transaction
        return OK

    cdef uint64_t put_register(self, bytes head, bytes rowkey, bytes before, bytes payload, bint is_timed) except? 0:
        """Return the write's stamp. In a key with a deadline it skips the stamp that an expiry would get."""
        cdef Image row
        cdef Latest latest
        latest.actor, latest.seq, latest.stamp = self.rows.actor, self.rows.next_seq(), self.stamp
        latest.deleted, latest.expiry, latest.payload, latest.length = False, 0, text_of(payload), len(payload)
        before_event(before, LATEST, latest.actor, latest.seq, &row)
        if before is not None and row.latest.stamp >= self.stamp - is_timed:
            latest.stamp = self.rows.txn.stamp(row.latest.stamp + is_timed)
        self.rows.put(head, rowkey, before, with_latest(&row, &latest))
        return latest.stamp

    cdef bytes add(self, bytes key, int64_t step):
        cdef bytes head = self.head_of(key), own, before = None, image, rowkey
        cdef list rows = None if head is None else self.rows.small(head, head, FEW_ROWS + 1)
        cdef int64_t number, total = step
        cdef bint exists = False, has_register = False
        cdef Image row
        if rows is None or len(rows) > FEW_ROWS:
            return None
        own = joined(head, self.own_cell)
        for rowkey, image in rows:
            if code_in(rowkey, head) != COUNTER and code_in(rowkey, head) != REGISTER:
                return None
            parse_kind_of(image, CELL if code_in(rowkey, head) == COUNTER else LATEST, &row)
            if (number := number_in(&row)) == NO_INTEGER or not NO_INTEGER < total + number < -NO_INTEGER:
                return None
            total, exists, before = total + number, exists or not dead(&row), image if rowkey == own else before
            has_register |= row.kind == LATEST
        if not takes_writes(self.deadlines_in(head), exists):
            return None
        try:
            image = cell_moved(before, self.rows.actor, self.rows.next_seq(), max(step, 0), max(-step, 0))
        except OverflowError:
            return None
        self.rows.put(head, own, before, image)
        self.counter, self.counter_until = None if has_register else head, self.rows.next_seq()
        return line(c":", total, NULL)

    # -- hashes, sets and sorted sets

    cdef _Collection collection(self, bytes key, unsigned char code):
        cdef _Collection found = self.large.get(key) if self.large else None
        if found is not None:
            return found if found.code == code else None
        cdef bytes head = self.head_of(key), tail = b"m" if code == HASH else b"o" if code == SET else b"Z"
        cdef Deadlines deadlines = UNUSUAL if head is None else self.deadlines_in(head)
        if deadlines == UNUSUAL or (code == HASH and self.is_hubs(head)):
            return None
        if code == SORTED_SET:
            self.rows.publish()
            if self.space.has_cells(joined(head, tail)):
                return None
        cdef list rows = self.rows.small(head, head, 1)
        cdef bint exists = bool(rows)
        if rows is None or (rows and not (code_in(rows[0][0], head) == code and is_live(first_image(rows)))):
            self.rows.publish()
            try:
                exists = self.space.holds(head, tail)
            except _replies.ErrorReply:
                return None
        if not takes_writes(deadlines, exists):
            return None
        if rows is None and code == HASH and not self.space._is_plain_hash(head):
            return None
        found = _Collection.__new__(_Collection)
        found.head, found.prefix, found.code = head, joined(head, tail), code
        found.is_timed, found.is_large = deadlines == TIMED, rows is None
        if found.is_large:
            self.large[key] = found
        return found

    cdef bytes set_fields(self, _Collection target, list request):
        cdef bytes rowkey, image, payload, scope
        cdef list writes = []
        cdef Py_ssize_t at, added = 0
        cdef Image row
        if target is None or (len(request) > 4 and len(set(request[2::2])) < len(request) // 2 - 1):  # a field twice
            return None
        for at in range(2, len(request), 2):
            if not self.is_name(request[at]):
                return None
            rowkey = joined(target.prefix, request[at], b"\0l", 2)
            if target.is_large:
                image = self.rows.get(rowkey)
            elif is_only_register(rows := self.rows.small(target.head, scope := rowkey[: len(rowkey) - 1], 2), scope):
                image = first_image(rows)
            else:
                return None
            parse_or_empty(image, &row)
            data = request[at + 1]
            payload = value_pack(data if is_binary(&row.latest) else untyped(data), self.value_max)
            if payload is None or not (row.latest.deleted or data_start(&row.latest)):
                return None
            writes.append((rowkey, image, payload))
            added += row.latest.deleted
        for rowkey, image, payload in writes:
            self.put_register(target.head, rowkey, image, payload, target.is_timed)
        return line(c":", added, NULL)

    cdef bytes add_members(self, _Collection target, list request):
        cdef bytes rowkey, member, element, image
        cdef list rowkeys = [], rows
        cdef Py_ssize_t at, added = 0
        if target is None:
            return None
        for at in range(2, len(request)):
            member, rowkey = request[at], None
            element = value_pack(untyped(member), self.value_max)
            if element is None or len(target.prefix) + len(element) > ROW_KEY_MAX:
                return None
            if text_of(member)[0] == c"-" or c"0" <= text_of(member)[0] <= c"9":
                rowkey = self.space.integer_member(target.head, member)
            rowkeys.append(rowkey or joined(target.prefix, element))
        for rowkey in rowkeys:
            rows = None if target.is_large else self.rows.small(target.head, rowkey, 1)  # no element starts another
            image = self.rows.get(rowkey) if rows is None else first_image(rows)
            added += not is_live(image)
            self.rows.put(target.head, rowkey, image, present(image, self.rows.actor, self.rows.next_seq()))
        return line(c":", added, NULL)

    cdef bytes set_scores(self, list request):
        cdef bytes rowkey, image
        cdef list payloads = []
        cdef Py_ssize_t at, added = 0
        cdef double score
        for at in range(2, len(request), 2):  # an option is no number
            if isnan(score := decimal_of(request[at])) or len(request[at + 1]) > MEMBER_BYTES_MAX:
                return None
            payloads.append(_pack((1000 * self.now_ms, score if score else 0.0)))  # as in `sortedset.put_score`
        cdef _Collection target = self.collection(request[1], SORTED_SET)
        if target is None:
            return None
        for at, payload in enumerate(payloads):
            rowkey = joined(target.prefix, SCORES, PyBytes_AS_STRING(request[3 + 2 * at]), len(request[3 + 2 * at]))
            image = self.rows.get(rowkey)
            added += not is_live(image)
            self.rows.put(target.head, rowkey, image, values_set(image, self.rows.actor, self.rows.next_seq(), payload))
        return line(c":", added, NULL)


cdef inline bint takes_writes(Deadlines deadlines, bint exists) noexcept:
    """Return whether no deadline has to be settled. That of an empty key has to be removed."""
    return deadlines == UNTIMED or (deadlines == TIMED and exists)


cdef inline bint is_only_register(list rows, bytes scope) except -1:
    return rows is not None and (not rows or (len(rows) == 1 and code_in((<tuple?>rows[0])[0], scope) == REGISTER))


cdef int64_t number_in(const Image* row) noexcept:
    """Return what a cell or a register adds to its key's value, or NO_INTEGER."""
    cdef Py_ssize_t start
    if row.kind == CELL:
        if max(row.cell.p, row.cell.n, row.cell.base_p, row.cell.base_n) >> 60:
            return NO_INTEGER
        return <int64_t>(row.cell.p + row.cell.base_n) - <int64_t>(row.cell.n + row.cell.base_p)
    if row.latest.deleted:
        return 0
    start = data_start(&row.latest)
    return integer_at(row.latest.payload + start, row.latest.length - start) if start else NO_INTEGER
