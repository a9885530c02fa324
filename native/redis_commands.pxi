# The usual cases of the most frequent commands. Reference: their handlers in crdtsync/redis/commands/.
#
# A method that answers a command returns None to leave it to its handler. Only MSET has then written anything. That
# is the way of a name that needs escaping, a key that has expired or holds another type, a hub's record, and any error.

from zlib import crc32 as _crc32

from crdtsync import kernels as _kernels
from crdtsync.datatypes import expiry as _expiry
from crdtsync.redis import names as _names, replies as _replies
from crdtsync.rows import keys as _keys, times as _times

cdef object cell_add = _kernels.cell_add, latest_set = _kernels.latest_set, presence_add = _kernels.presence_add
cdef object row_cell_value = _kernels.row_cell_value, row_dead = _kernels.row_dead, row_latest = _kernels.row_latest
cdef object value_pack = _kernels.value_pack, values_set = _kernels.values_set
cdef bytes OK = _replies.OK, ZERO = _replies.ZERO, ONE = _replies.ONE, DEADLINES = _expiry.HEAD
cdef unsigned char MARK_START = _names.MARK_START
cdef Py_ssize_t ROW_KEY_MAX = _keys.ROW_KEY_MAX
cdef int64_t SECONDS_MAX = _times.SECONDS_MAX
cdef int64_t NO_INTEGER = -(<int64_t>1 << 62)  # has more than DIGITS_MAX digits
cdef uint64_t STAMP_MAX = <uint64_t>1 << 62  # later stamps are near their limits

cdef enum:
    FEW_ROWS = 31
    REGISTER = 108  # the type bytes "l", "m", "o" and "p"
    HASH = 109
    SET = 111
    COUNTER = 112

cdef enum Deadlines:
    UNTIMED  # the key has no deadline
    TIMED  # it may have one, which has not passed
    UNUSUAL  # its deadline has passed, or a field has one


@cython.final
cdef class Shortcuts:
    """Answers commands in a Keyspace or a Transaction, in turn with their handlers."""

    cdef object space, bucket, txn  # `txn` is None in a Keyspace
    cdef object entity_of, scan_stored, actor, value_max
    cdef dict expiring, rows, before
    cdef list keys
    cdef set written  # the heads of the first `seen` of `keys`
    cdef Py_ssize_t seen
    cdef set timed
    cdef set checked  # the prefixes of the large hashes and sets that take writes here, until a handler runs
    cdef dict entities  # whether the keys that begin with a name and a colon are a hub's
    cdef bytes own_cell
    cdef Py_ssize_t name_max
    cdef int64_t now_ms
    cdef uint64_t first, stamp

    def __init__(self, space, bucket, txn, entity_of):
        if bucket is None:  # it has never been written
            return
        self.space, self.bucket, self.txn, self.entity_of = space, bucket, txn, entity_of
        self.expiring, self.scan_stored = bucket.expiring, bucket.objects.scan
        self.name_max, self.value_max, self.now_ms = space.database.name_max, space.database.value_max, space.now_ms
        if txn is not None:
            self.rows, self.before, self.keys = txn.rows, txn.before, txn.keys
            self.actor, self.first = txn.actor, txn.first
            self.timed, self.own_cell, self.stamp = space._timed, space._own_cell, space._stamp
            self.written, self.checked, self.entities = set(), set(), {}

    def run(self, requests, Py_ssize_t count, list answered not None, bytes null not None, Py_ssize_t room):
        """Append the replies to those of the first `count` requests that have none yet, up to one that it leaves.

        It also ends when the replies have taken more than `room` bytes. Returns the room that is left.
        """
        cdef bytes reply
        while room >= 0 and len(answered) < count and (reply := self.answer(requests[len(answered)], null)) is not None:
            answered.append(reply)
            room -= len(reply)
        return room

    cpdef bytes answer(self, list request, bytes null):
        """Run a request and return its reply, or return None. `null` is the reply for an absent value."""
        cdef bytes name = request[0], reply = None
        if self.bucket is None:
            return None
        if is_word(name, b"GET"):
            reply = self.get(request[1], null) if len(request) == 2 else None
        elif self.txn is not None and self.stamp < STAMP_MAX:
            reply = self.write(name, request, len(request))
        if reply is None and self.checked:
            self.checked.clear()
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
        if length == 2 and (is_word(name, b"INCR") or is_word(name, b"DECR")):
            return self.add(request[1], 1 if is_word(name, b"INCR") else -1)
        if length == 3 and (is_word(name, b"INCRBY") or is_word(name, b"DECRBY")):
            if (step := integer_in(request[2], 0)) == NO_INTEGER:
                return None
            return self.add(request[1], step if is_word(name, b"INCRBY") else -step)
        if length >= 4 and length % 2 == 0 and is_word(name, b"HSET"):
            return self.set_fields(request)
        if length >= 3 and is_word(name, b"SADD"):
            return self.add_members(request)
        return None

    # -- keys

    cdef bytes head_of(self, bytes key):
        """Return the head of a key that is its own name, or None."""
        if not key or text_of(key)[0] == c"~" or not self.is_name(key):
            return None
        return PyBytes_FromStringAndSize(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key) + 1)  # bytes end with a NUL

    cdef bint is_name(self, bytes data) except -1:
        cdef Py_ssize_t size = len(data)
        if size > self.name_max or <Py_ssize_t>strlen(PyBytes_AS_STRING(data)) != size:
            return False
        return is_ascii(data) or (memchr(text_of(data), MARK_START, size) == NULL and type(untyped(data)) is str)

    cdef Deadlines deadlines_in(self, bytes head) except *:
        cdef dict scopes = None
        if self.expiring:
            scopes = self.expiring.get(PyUnicode_DecodeUTF8(PyBytes_AS_STRING(head), len(head) - 1, NULL))
        if scopes is None:
            return TIMED if self.timed and head in self.timed else UNTIMED
        return TIMED if len(scopes) == 1 and head in scopes and scopes[head].at > 1000 * self.now_ms else UNUSUAL

    cdef int64_t deadline(self, bytes amount, int64_t unit_ms) except? -1:
        """Return the time after so many units, in microseconds since 1970, or -1."""
        cdef int64_t units = natural_at(text_of(amount), len(amount))
        return 1000 * (self.now_ms + units * unit_ms) if 0 < units < SECONDS_MAX else -1

    cdef bint is_hubs(self, bytes head) except -1:
        cdef const unsigned char* colon = <const unsigned char*>memchr(text_of(head), c":", PyBytes_GET_SIZE(head))
        if colon == NULL:
            return False
        entity = head[: colon - text_of(head)]
        if entity not in self.entities:
            self.entities[entity] = self.entity_of(self.space, head) is not None
        return self.entities[entity]

    # -- rows

    cdef list small_rows(self, bytes head, bytes prefix, limit):
        """Return the first rows of a key under a prefix, with tombstones; or None if the key is large."""
        cdef bytes rowkey
        if self.txn is not None:
            while self.seen < PyList_GET_SIZE(self.keys):
                rowkey = self.keys[self.seen]
                self.written.add(rowkey[: strlen(PyBytes_AS_STRING(rowkey)) + 1])
                self.seen += 1
            if head in self.written:
                return self.txn._draft.scan(prefix, b"", limit)
        return self.scan_stored(self.bucket, prefix, b"", limit)

    cdef bytes row(self, bytes rowkey):
        """Like `Txn.get`, for a row that is about to be written. So it does not enter the cache."""
        cdef PyObject* found = entry_in(self.rows, rowkey)
        if found == NULL:
            found = entry_in(self.bucket.active.rows_for(rowkey), rowkey)
        if found == NULL and self.bucket.frozen is not None:
            found = entry_in(self.bucket.frozen.rows_for(rowkey), rowkey)
        if found != NULL or not self.bucket.table_dirty:
            return None if found == NULL else <object>found
        for generation in <tuple?>self.bucket.cache.generations:
            if (found := entry_in(generation, rowkey)) != NULL:
                return <object>found
        return self.bucket.in_table(rowkey)

    cdef object next_seq(self):
        return self.first + PyList_GET_SIZE(self.keys)

    cdef int put(self, bytes rowkey, bytes before, bytes image) except -1:
        """Like `Txn.next_event` and `Txn.put`, for a row that was made with `next_seq`."""
        PyDict_SetDefault(self.before, rowkey, before)
        if self.txn._order is not None and rowkey not in self.rows:
            self.txn._order.add(rowkey)
        self.rows[rowkey] = image
        self.keys.append(rowkey)
        self.txn.next = self.next_seq()
        return 0

    cdef uint64_t put_register(self, bytes rowkey, bytes before, bytes payload, bint is_timed) except? 0:
        """Return the write's stamp. In a key with a deadline it skips the stamp that an expiry would get."""
        cdef uint64_t stamp = self.stamp, replaced = 0 if before is None else row_latest(before)[0]
        if replaced >= stamp - is_timed:
            stamp = self.txn.stamp(replaced + is_timed)
        self.put(rowkey, before, latest_set(before, self.actor, self.next_seq(), stamp, payload))
        return stamp

    # -- strings and counters

    cdef bytes get(self, bytes key, bytes null):
        cdef bytes head = self.head_of(key), payload
        cdef list rows = None if head is None else self.small_rows(head, head, 2)
        cdef Py_ssize_t start
        if not is_only_register(rows, head) or self.deadlines_in(head) == UNUSUAL:
            return None
        if not rows or (payload := row_latest(rows[0][1])[3]) is None:
            return null
        start = data_start(payload)
        return line(c"$", len(payload) - start, text_of(payload) + start) if start else None

    cdef bytes set_string(self, bytes key, bytes data, int64_t at_us):
        """`at_us` is a result of `deadline`, or 0 for none."""
        cdef bytes head = self.head_of(key), payload = value_pack(untyped(data), self.value_max), image
        cdef list rows = None if head is None else self.small_rows(head, head, 2)
        cdef bint is_timed
        if not is_only_register(rows, head) or payload is None or at_us < 0 or (at_us and self.is_hubs(head)):
            return None
        image, is_timed = rows[0][1] if rows else None, self.deadlines_in(head) != UNTIMED
        if at_us and image is not None and row_latest(image)[0] >= STAMP_MAX:
            return None
        stamp = self.put_register(head + b"l", image, payload, is_timed)
        if at_us or is_timed:
            self.put_deadline(head, at_us, stamp, payload)
        return OK

    cdef bytes set_strings(self, list request):
        cdef Py_ssize_t at
        for at in range(1, len(request), 2):
            if self.set_string(request[at], request[at + 1], 0) is None:
                return None  # its handler sets the earlier keys again, or fails the transaction
        return OK

    cdef bytes expire(self, bytes key, int64_t at_us):
        cdef bytes head = self.head_of(key), rowkey, image, payload = None
        cdef list rows = None if head is None else self.small_rows(head, head, FEW_ROWS + 1)
        cdef bint exists = False
        cdef uint64_t stamp = 0
        if rows is None or len(rows) > FEW_ROWS or at_us < 0 or self.deadlines_in(head) == UNUSUAL:
            return None
        for rowkey, image in rows:
            if is_live(image) and memchr(text_of(rowkey), MARK_START, len(rowkey)) == NULL:  # and so no name row
                exists = True
                if code_in(rowkey, head) == REGISTER:
                    stamp, _, _, payload, _ = row_latest(image)
        if not exists or stamp >= STAMP_MAX or self.is_hubs(head):
            return None
        self.put_deadline(head, at_us, stamp, payload)
        return ONE

    cdef int put_deadline(self, bytes head, int64_t at_us, uint64_t stamp, bytes register) except -1:
        """Like `Transaction.set_deadline`, given the stamp and payload of the key's register. 0 removes a deadline."""
        cdef bytes rowkey = DEADLINES + head, image = self.row(rowkey), payload = None
        if at_us:
            payload = packed_list((stamp, at_us, self.txn.node, -1 if register is None else _crc32(register)))
            self.timed.add(head)
        if at_us or is_live(image):
            self.put(rowkey, image, values_set(image, self.actor, self.next_seq(), payload))
        return 0

    cdef bytes add(self, bytes key, int64_t step):
        cdef bytes head = self.head_of(key), own, before = None, image, rowkey, payload
        cdef list rows = None if head is None else self.small_rows(head, head, FEW_ROWS + 1)
        cdef object total = step
        cdef bint exists = False
        cdef int64_t number
        if rows is None or len(rows) > FEW_ROWS:
            return None
        own = head + self.own_cell
        for rowkey, image in rows:
            if code_in(rowkey, head) == COUNTER:
                total += row_cell_value(image)
                before = image if rowkey == own else before
            elif code_in(rowkey, head) != REGISTER:
                return None
            elif (payload := row_latest(image)[3]) is not None:
                if not data_start(payload) or (number := integer_in(payload, data_start(payload))) == NO_INTEGER:
                    return None
                total += number
            exists = exists or is_live(image)
        if not NO_INTEGER < total < -NO_INTEGER or not takes_writes(self.deadlines_in(head), exists):
            return None
        try:
            image = cell_add(before, self.actor, self.next_seq(), max(step, 0), max(-step, 0))
        except OverflowError:
            return None
        self.put(own, before, image)
        return line(c":", total, NULL)

    # -- hashes and sets

    cdef bint is_collection(self, bytes head, bytes prefix) except -1:
        """Return True only if a key is absent or the hash or set with this prefix, and needs no other care."""
        if prefix in self.checked:
            return True
        cdef Deadlines deadlines = self.deadlines_in(head)
        cdef unsigned char code = code_in(prefix, head)
        if deadlines == UNUSUAL or (code == HASH and self.is_hubs(head)):
            return False
        cdef list rows = self.small_rows(head, head, 1)
        if rows is not None and (not rows or (code_in(rows[0][0], head) == code and is_live(rows[0][1]))):
            return takes_writes(deadlines, bool(rows))
        try:
            if not takes_writes(deadlines, self.space.holds(head, prefix[len(head) :])):
                return False
        except _replies.ErrorReply:
            return False
        if rows is None:
            if code == HASH and not self.space._is_plain_hash(head):
                return False
            self.checked.add(prefix)
        return True

    cdef bytes set_fields(self, list request):
        cdef bytes head = self.head_of(request[1]), prefix, rowkey, image, payload, present
        cdef dict writes = {}
        cdef Py_ssize_t at, added = 0
        if head is None or not self.is_collection(head, prefix := head + b"m"):
            return None
        for at in range(2, len(request), 2):
            if not self.is_name(request[at]):
                return None
            rowkey = b"".join((prefix, request[at], b"\0l"))
            if prefix in self.checked:
                image = self.row(rowkey)
            elif is_only_register(rows := self.small_rows(head, scope := rowkey[: len(rowkey) - 1], 2), scope):
                image = rows[0][1] if rows else None
            else:
                return None
            present, data = None if image is None else row_latest(image)[3], request[at + 1]
            payload = value_pack(data if present is not None and is_binary(present) else untyped(data), self.value_max)
            if payload is None or rowkey in writes or (present is not None and not data_start(present)):
                return None
            writes[rowkey] = image, payload
            added += present is None
        is_timed = self.deadlines_in(head) == TIMED
        for rowkey, (image, payload) in writes.items():
            self.put_register(rowkey, image, payload, is_timed)
        return line(c":", added, NULL)

    cdef bytes add_members(self, list request):
        cdef bytes head = self.head_of(request[1]), prefix, rowkey, member, element, image
        cdef list rowkeys = []
        cdef Py_ssize_t at, added = 0
        if head is None or not self.is_collection(head, prefix := head + b"o"):
            return None
        for at in range(2, len(request)):
            member = request[at]
            element = value_pack(untyped(member), self.value_max)
            if element is None or len(prefix) + len(element) > ROW_KEY_MAX:
                return None
            may_be_integer = text_of(member)[0] == c"-" or c"0" <= text_of(member)[0] <= c"9"
            rowkeys.append((may_be_integer and self.space.integer_member(head, member)) or prefix + element)
        for rowkey in rowkeys:
            rows = None if prefix in self.checked else self.small_rows(head, rowkey, 1)  # no element starts another
            image = self.row(rowkey) if rows is None else rows[0][1] if rows else None
            added += not is_live(image)
            self.put(rowkey, image, presence_add(image, self.actor, self.next_seq()))
        return line(c":", added, NULL)


cdef inline PyObject* entry_in(dict rows, bytes rowkey) except? NULL:
    return PyDict_GetItemWithError(rows, rowkey)


cdef inline bint takes_writes(Deadlines deadlines, bint exists) noexcept:
    """Return whether no deadline has to be settled. That of an empty key has to be removed."""
    return deadlines == UNTIMED or (deadlines == TIMED and exists)


cdef inline unsigned char code_in(bytes rowkey, bytes scope) noexcept:
    """Return the type byte of a row under a scope."""
    return text_of(rowkey)[PyBytes_GET_SIZE(scope)]


cdef inline bint is_only_register(list rows, bytes scope) except -1:
    return rows is not None and (not rows or (len(rows) == 1 and code_in(rows[0][0], scope) == REGISTER))


cdef inline bint is_live(bytes image) except -1:
    return image is not None and not row_dead(image)


# -- text and payloads


cdef inline bint is_word(bytes data, const char* word) except -1:
    """Return whether the bytes spell a word of capital letters, in any case."""
    cdef Py_ssize_t at, size = strlen(word)
    if len(data) != size:
        return False
    for at in range(size):
        if text_of(data)[at] & 0xDF != word[at]:
            return False
    return True


cdef inline bint is_ascii(bytes data) noexcept:
    cdef unsigned char bits = 0
    cdef Py_ssize_t at
    for at in range(PyBytes_GET_SIZE(data)):
        bits |= text_of(data)[at]
    return bits < 0x80


cdef object untyped(bytes data):
    """Like `text.untyped`."""
    if data and 0x80 <= text_of(data)[0] <= 0xBF:  # as in a pickle; it saves an exception
        return data
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


cdef int64_t integer_in(bytes data, Py_ssize_t start) noexcept:
    """Return the integer that the bytes from `start` on spell, or NO_INTEGER."""
    cdef bint is_negative = text_of(data)[start] == c"-"
    cdef int64_t number = natural_at(text_of(data) + start + is_negative, PyBytes_GET_SIZE(data) - start - is_negative)
    return NO_INTEGER if number < is_negative else -number if is_negative else number


cdef inline bint is_binary(bytes payload) noexcept:
    return 0xC4 <= text_of(payload)[0] <= 0xC6


cdef Py_ssize_t data_start(bytes payload) noexcept:
    """Return where the data of an encoded str or bytes begin, or 0 for another type."""
    cdef unsigned char lead = text_of(payload)[0]
    cdef Py_ssize_t start = 0xA0 <= lead <= 0xBF
    if is_binary(payload) or 0xD9 <= lead <= 0xDB:
        start = 1 + (1 << (lead - (0xC4 if is_binary(payload) else 0xD9)))
    return start if start <= PyBytes_GET_SIZE(payload) else 0


cdef bytes packed_list(tuple items):
    """Like `values.encode`, for a list of four short scalars."""
    return b"\x94" + b"".join([value_pack(item, ROW_KEY_MAX) for item in items])


cdef bytes line(unsigned char mark, int64_t number, const unsigned char* data):
    """Encode an integer reply, or with `data` a bulk string of `number` bytes."""
    cdef unsigned char[24] text
    cdef Py_ssize_t start = 22, size
    cdef int64_t rest = abs(number)
    cdef bytes reply
    if data == NULL and 0 <= number <= 1:
        return ONE if number else ZERO
    text[22], text[23] = c"\r", c"\n"
    while rest or start == 22:
        start -= 1
        text[start], rest = c"0" + rest % 10, rest // 10
    if number < 0:
        start -= 1
        text[start] = c"-"
    start -= 1
    text[start], size = mark, 24 - start
    reply = PyBytes_FromStringAndSize(NULL, size + (0 if data == NULL else number + 2))
    memcpy(PyBytes_AS_STRING(reply), text + start, size)
    if data != NULL:
        memcpy(PyBytes_AS_STRING(reply) + size, data, number)
        memcpy(PyBytes_AS_STRING(reply) + size + number, text + 22, 2)
    return reply
