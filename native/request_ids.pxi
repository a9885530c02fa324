# What every write with a request id does to the table of those ids.

from collections import OrderedDict as _OrderedDict, deque as _deque
from hashlib import blake2b as _blake2b
from struct import Struct as _Struct

from msgspec.msgpack import encode as _msgpack

cdef enum:
    CLIENT_DIGITS = 24  # see rows/request_ids.py
    NUMBER_DIGITS_MAX = 15
    REQUEST_OVERHEAD = 200  # approximate bytes that Python needs per id, beyond its text

cdef object pack_request = _Struct("<QQIQ8s").pack  # must match ENTRY of storage.idempotency_table


cpdef tuple generated_id(str id):
    """Return the client and the number of a generated request id, or None for an id that a caller has chosen."""
    cdef Py_ssize_t size = len(id), at
    cdef const unsigned char* text = <const unsigned char*>PyUnicode_DATA(id)
    cdef uint64_t number = 0
    if not (PyUnicode_IS_ASCII(id) and 0 < size - CLIENT_DIGITS - 1 <= NUMBER_DIGITS_MAX and text[CLIENT_DIGITS] == c"-"):
        return None
    for at in range(size):
        if at == CLIENT_DIGITS:
            number = 0
        elif c"0" <= text[at] <= c"9":
            number = number << 4 | text[at] - c"0"
        elif c"a" <= text[at] <= c"f":
            number = number << 4 | text[at] - c"a" + 10
        else:
            return None
    return id[:CLIENT_DIGITS], number


def operations_digest(list operations not None, ignored):
    """Return 8 bytes of hash of the operations' names, objects and arguments, but for those whose `run` is `ignored`."""
    cdef list parts = [
        (verb.name, (<PlaceState?>place).prefix, argument) for verb, place, argument in operations
        if verb.run is not ignored
    ]
    cdef bytes content = _msgpack(parts)
    cdef Py_ssize_t head = 1 if len(parts) < 16 else 3 if len(parts) < 1 << 16 else 5  # stored digests lack it
    return _blake2b(content[head:], digest_size=8).digest()


cdef class RequestTable:
    """The ids that a store retains; see crdtsync.storage.idempotency_table.IdempotencyTable."""
    cdef public uint64_t next_number
    cdef public dict _held  # bucket, NUL and id -> the packed entry, and then the result
    cdef public object _order  # the keys of `_held`, oldest first
    # Numbers below `_saved` are in the row table. Numbers below `_offered` are too, if their commit succeeded.
    cdef public uint64_t _saved, _offered
    cdef public Py_ssize_t _pending  # bytes added since the last commit
    cdef public list _gone  # evicted numbers that are, or may be, in the row table
    cdef public object evicted  # the highest evicted number by client, least recently changed first
    cdef public dict _unsaved_clients
    cdef public Py_ssize_t bytes  # approximate memory use
    cdef public Py_ssize_t clients_max
    cdef Py_ssize_t most
    cdef int64_t age_ms

    def __init__(self, Py_ssize_t most, double age_max, Py_ssize_t clients_max):
        """Keep at most `most` ids, each for at most `age_max` seconds, and a number for `clients_max` clients."""
        self.most, self.age_ms, self.clients_max = most, <int64_t>min(age_max * 1000, 2.0**62), clients_max
        self._held, self._order, self._gone, self.evicted, self._unsaved_clients = {}, _deque(), [], _OrderedDict(), {}

    cdef bint is_new(self, str bucket, str id, now_ms) except -1:
        self.trim(now_ms)
        return request_key(bucket, id) not in self._held and not self.may_have_forgotten(id)

    def packed_entry(self, str bucket not None, str id not None, now_ms):
        """Return the value in `_held` of an id in a bucket, or None if it is unknown or has been evicted."""
        self.trim(now_ms)
        return self._held.get(request_key(bucket, id))

    cpdef bint may_have_forgotten(self, str id) except -1:
        """Return whether a generated id is not newer than all of its client's evicted ones."""
        cdef tuple found = generated_id(id) if self.evicted else None
        return found is not None and found[1] <= self.evicted.get(found[0], -1)

    cpdef Py_ssize_t add(self, list fields, actor, seq) except -1:
        """Add a completed request unless its number is known. Return the bytes that this makes dirty.

        `fields` are those in the WAL: number, bucket, id, digest, ms, and the result if there is one.
        """
        if fields[0] < self.next_number:  # WAL replay of an entry that the row table already has
            return 0
        cdef Py_ssize_t size = self._keep(fields, actor, seq)
        self._pending += size
        self.trim(fields[4])
        return size

    cpdef Py_ssize_t _keep(self, list fields, actor, seq) except -1:
        key = request_key(fields[1], fields[2])
        packed = pack_request(fields[0], fields[4], actor, seq, fields[3])
        if len(fields) > 5:
            packed += fields[5]
        if key in self._held:  # the id was reused after eviction, and the limits have been raised since
            self._order.remove(key)
            self.evict(key)
        cdef Py_ssize_t size = len(key) + len(packed) + REQUEST_OVERHEAD
        self._held[key] = packed
        self._order.append(key)
        self.next_number = fields[0] + 1
        self.bytes += size
        return size

    cpdef trim(self, int64_t now_ms):
        """Evict the oldest ids that exceed the count or age limit."""
        while self._held:
            key = self._order[0]
            if len(self._held) <= self.most and <int64_t>entry_number(self._held[key], 1) >= now_ms - self.age_ms:
                return
            self._order.popleft()
            self.evict(key)

    cdef int evict(self, key) except -1:
        packed = self._held.pop(key)
        self.bytes -= len(key) + len(packed) + REQUEST_OVERHEAD
        if entry_number(packed, 0) < self._offered:
            self._gone.append(entry_number(packed, 0))
        if (found := generated_id(key[name_size(key) :].decode())) is not None:
            client = found[0]
            self.evicted[client] = self._unsaved_clients[client] = max(found[1], self.evicted.pop(client, 0))
            if len(self.evicted) > self.clients_max:
                self._unsaved_clients[self.evicted.popitem(last=False)[0]] = None
        return 0


cdef inline bytes request_key(str bucket, str id):
    return f"{bucket}\0{id}".encode()


cdef inline uint64_t entry_number(bytes packed, int at) except? 0:
    """Return the number (0) or the time (1) in a packed entry."""
    if packed is None or PyBytes_GET_SIZE(packed) < 16:
        raise ValueError("a request's entry is too short")
    return read64(text_of(packed) + 8 * at)
