# Kernels of the change feed: which rows its listeners want, and the loops that run once for each row of a backlog.

from cpython.unicode cimport PyUnicode_DecodeUTF8

from bisect import bisect_right as _bisect_right

cdef enum:
    FEED_PREFIX_MAX = 256
    FEED_SLOTS = 32768  # counters of the filter: 1,000 prefixes leave 97 % of them at zero
    FEED_LONG_KEY = 495
    FEED_FIELDS_MAX = 256  # field names that are shared between records
    FEED_FEW_PREFIXES = 8  # so few are faster to compare with each of many rows than to look up
    FEED_MANY_ROWS = 32
    FEED_STRETCH_LEAST = 8  # the average number of adjacent rows with the same matches from which looking for them pays
    FEED_HASH_START = 5381


cdef inline uint32_t feed_hash(uint32_t state, unsigned char byte) noexcept nogil:
    return state * 131 + byte


cdef inline uint32_t feed_slot(uint32_t state) noexcept nogil:
    return (state * <uint32_t>0x9E3779B1) >> 17


cdef inline const unsigned char* feed_data(bytes data) noexcept:
    return <const unsigned char*>PyBytes_AS_STRING(data)


cdef inline bint feed_starts(bytes data, bytes prefix) noexcept:
    cdef Py_ssize_t size = PyBytes_GET_SIZE(prefix)
    return PyBytes_GET_SIZE(data) >= size and memcmp(feed_data(data), feed_data(prefix), size) == 0


cdef Py_ssize_t feed_head(bytes rowkey, bint records) except -1:
    """Return the length of the row key's object prefix."""
    cdef const unsigned char* data = feed_data(rowkey)
    cdef Py_ssize_t size = PyBytes_GET_SIZE(rowkey), at = 0
    cdef const unsigned char* end
    while True:
        end = <const unsigned char*>memchr(data + at, 0, size - at)
        if end == NULL or end + 1 == data + size:
            raise ValueError("row key has no type")
        at = end - data + 1
        if records or data[at] != 0x6D:
            return at + 1


cdef object feed_field(list fields, Py_ssize_t at, const unsigned char* field, Py_ssize_t length):
    """Return a field name. If the previous record had the same one here, reuse it along with its cached hash."""
    cdef const char* known
    cdef Py_ssize_t size
    if at < PyList_GET_SIZE(fields):
        name = fields[at]
        known = PyUnicode_AsUTF8AndSize(name, &size)
        if size == length and memcmp(known, field, length) == 0:
            return name
    name = PyUnicode_DecodeUTF8(<const char*>field, length, NULL)
    if at < PyList_GET_SIZE(fields):
        fields[at] = name
    elif at < FEED_FIELDS_MAX:
        fields.append(name)
    return name


cdef Py_ssize_t feed_object(seek, bytes key, Py_ssize_t most, Py_ssize_t size, list rows) except -2:
    """Append the table's rows under a physical key prefix. Returns their bytes, or -1 if it cannot read them all."""
    cdef bytes physical, value
    cdef Py_ssize_t taken = 0, key_size, length
    if PyBytes_GET_SIZE(key) >= FEED_LONG_KEY:
        return -1
    for physical, value in seek(key):
        if physical is None or value is None:
            raise TypeError("keys and values must be bytes")
        if not feed_starts(physical, key):
            break
        key_size, length = PyBytes_GET_SIZE(physical), PyBytes_GET_SIZE(value)
        if PyList_GET_SIZE(rows) == most or length < 6 or not PREFIX <= key_size < FEED_LONG_KEY:
            return -1
        taken += key_size - PREFIX + length - 5
        if taken > size or feed_data(value)[4] != 0:
            return -1
        if get32(feed_data(value)) != crc32(crc32(0, feed_data(physical), key_size), feed_data(value) + 4, length - 4):
            return -1
        rows.append(row_pair(
            PyBytes_FromStringAndSize(<const char*>feed_data(physical) + PREFIX, key_size - PREFIX),
            PyBytes_FromStringAndSize(<const char*>feed_data(value) + 5, length - 5),
        ))
    return taken


cdef class PrefixFilter:
    """A multiset of row key prefixes. No prefix matches a system row, not even the empty one.

    It takes the same time for any number of prefixes.
    """
    # A counting Bloom filter in front of the dict: a row key is hashed once, and probed at each length in use.
    cdef dict counts
    cdef tuple ordered  # the prefixes; None until they are needed
    cdef uint32_t lengths[FEED_PREFIX_MAX + 1]
    cdef uint32_t slots[FEED_SLOTS]
    cdef uint32_t firsts[256]  # prefixes by their first byte
    cdef Py_ssize_t longest

    def __cinit__(self):
        self.counts = {}

    def __init__(self):
        pass

    @property
    def prefixes(self):
        """The distinct prefixes, sorted."""
        if self.ordered is None:
            self.ordered = tuple(sorted(self.counts))
        return self.ordered

    def add(self, bytes prefix not None):
        """Add a prefix once more. Raises ValueError if it is longer than PREFIX_MAX."""
        if PyBytes_GET_SIZE(prefix) > FEED_PREFIX_MAX:
            raise ValueError("prefix is too long")
        self.counts[prefix] = self.counts.get(prefix, 0) + 1
        self.count(prefix, 1)

    def remove(self, bytes prefix not None):
        """Undo one `add`. Raises KeyError."""
        left = self.counts[prefix] - 1
        if left:
            self.counts[prefix] = left
        else:
            del self.counts[prefix]
        self.count(prefix, -1)

    cdef void count(self, bytes prefix, int by) noexcept:
        cdef Py_ssize_t at, size = PyBytes_GET_SIZE(prefix)
        cdef uint32_t state = FEED_HASH_START
        for at in range(size):
            state = feed_hash(state, feed_data(prefix)[at])
        self.slots[feed_slot(state)] += by
        self.lengths[size] += by
        self.ordered = None
        if size:
            self.firsts[feed_data(prefix)[0]] += by
        self.longest = max(self.longest, size)
        while self.longest and not self.lengths[self.longest]:
            self.longest -= 1

    cdef int match(self, bytes rowkey, dict found) except -1:
        """Return whether a prefix matches. Unless `found` is None, append the row key to it under each match."""
        cdef const unsigned char* data = feed_data(rowkey)
        cdef Py_ssize_t at, size = min(PyBytes_GET_SIZE(rowkey), self.longest)
        cdef uint32_t state = FEED_HASH_START
        cdef bint matched = False
        if data[0] == 0 or not (self.lengths[0] or self.firsts[data[0]]):  # for an empty key, data[0] is its final NUL
            return False
        for at in range(size + 1):
            if self.lengths[at] and self.slots[feed_slot(state)]:
                prefix = PyBytes_FromStringAndSize(<const char*>data, at)
                if prefix in self.counts:
                    if found is None:
                        return True
                    matched = True
                    (<list>found.setdefault(prefix, [])).append(rowkey)
            state = feed_hash(state, data[at])
        return matched

    cpdef bint wants(self, bytes rowkey) except -1:
        """Return whether the row key starts with one of the prefixes."""
        if rowkey is None:
            raise TypeError("row key must be bytes")
        return self.match(rowkey, None)

    def matches(self, list rowkeys not None):
        """Group the row keys, in order, by each prefix that they start with."""
        cdef dict found = {}
        cdef list matching
        cdef bytes prefix
        if PyDict_GET_SIZE(self.counts) <= FEED_FEW_PREFIXES and PyList_GET_SIZE(rowkeys) >= FEED_MANY_ROWS:
            for prefix in list(self.counts):
                matching = [key for key in rowkeys if feed_data(<bytes?>key)[0] and feed_starts(<bytes>key, prefix)]
                if matching:
                    found[prefix] = matching
            return found
        if PyList_GET_SIZE(rowkeys) >= max(<Py_ssize_t>FEED_MANY_ROWS, PyDict_GET_SIZE(self.counts)):
            rowkeys = rowkeys[self.match_stretches(rowkeys, found) :]
        for rowkey in rowkeys:
            self.match(<bytes?>rowkey, found)
        return found

    cdef Py_ssize_t match_stretches(self, list rowkeys, dict found) except -1:
        """Like `match` for each row, but once for adjacent rows that begin alike, as those of a page do.

        Returns how many rows it has matched. It stops if the stretches are short.
        """
        cdef Py_ssize_t first = 0, end, size, stretches = 0, count = PyList_GET_SIZE(rowkeys)
        cdef bytes rowkey, other
        cdef dict matched
        while first < count and stretches <= FEED_MANY_ROWS + first // FEED_STRETCH_LEAST:
            rowkey, matched, end = <bytes?>rowkeys[first], {}, first + 1
            self.match(rowkey, matched)
            size = self.deciding(rowkey)
            while end < count and size <= PyBytes_GET_SIZE(rowkey):
                other = <bytes?>rowkeys[end]
                if not starts_with(feed_data(other), PyBytes_GET_SIZE(other), feed_data(rowkey), size):
                    break
                end += 1
            for prefix in matched:
                (<list>found.setdefault(prefix, [])).extend(rowkeys[first:end])
            first, stretches = end, stretches + 1
        return first

    cdef Py_ssize_t deciding(self, bytes rowkey) except -1:
        """Return how many bytes decide a row key's matches. No prefix shares more with it than its two neighbours."""
        cdef tuple prefixes = self.prefixes
        cdef Py_ssize_t at = _bisect_right(prefixes, rowkey), size = 1, shared
        cdef bytes prefix
        for prefix in prefixes[max(at - 1, 0) : at + 1]:
            shared = common_prefix(feed_data(prefix), feed_data(rowkey), min(len(prefix), len(rowkey)))
            size = max(size, shared + (shared < len(prefix)))
        return size

    @staticmethod
    def log_entries(pairs not None, bytes stop not None, Py_ssize_t most, list seqs not None, list rowkeys not None):
        """Append the seq and row key of the table's log entries, until the key `stop` or until there are `most` seqs.

        Stops early at an entry that is corrupt or points to a shortened key, and returns that entry.
        """
        cdef Py_ssize_t length, at
        cdef bytes key, value
        cdef const unsigned char* data
        cdef uint64_t seq
        if PyList_GET_SIZE(seqs) >= most:
            return None
        for key, value in pairs:
            if key is None or value is None:
                raise TypeError("keys and values must be bytes")
            length, data = PyBytes_GET_SIZE(value), feed_data(key)
            if PyBytes_GET_SIZE(key) != LOG_KEY or PyBytes_GET_SIZE(stop) != LOG_KEY:
                if key >= stop:
                    break
            elif memcmp(data, feed_data(stop), LOG_KEY) >= 0:
                break
            if PyBytes_GET_SIZE(key) != LOG_KEY or length < 4 or length >= KEY_MAX:
                return key, value
            if get32(feed_data(value)) != crc32(
                crc32(crc32(0, data, LOG_KEY), data, PREFIX), feed_data(value) + 4, length - 4
            ):
                return key, value
            seq = 0
            for at in range(8, LOG_KEY):
                seq = seq << 8 | data[at]
            rowkeys.append(PyBytes_FromStringAndSize(<const char*>feed_data(value) + 4, length - 4))
            seqs.append(seq)
            if PyList_GET_SIZE(seqs) >= most:
                break
        return None

    @staticmethod
    def new_objects(list rowkeys not None, bytes prefix not None, bint records, set seen not None):
        """Return (object prefix, index of its first row key) for the objects under `prefix` not yet in `seen`.

        Adds them to `seen`. With `records`, a top-level map is one object. Raises ValueError for a malformed row key.
        """
        cdef list found = []
        cdef bytes rowkey, head = None
        cdef Py_ssize_t index
        for index in range(PyList_GET_SIZE(rowkeys)):
            rowkey = <bytes?>rowkeys[index]
            if feed_data(rowkey)[0] == 0 or not feed_starts(rowkey, prefix):
                continue
            if head is not None and feed_starts(rowkey, head):  # an object's rows are usually adjacent
                continue
            head = PyBytes_FromStringAndSize(PyBytes_AS_STRING(rowkey), feed_head(rowkey, records))
            if head not in seen:
                seen.add(head)
                found.append((head, index))
        return found

    @staticmethod
    def table_objects(seek, bytes bucket not None, heads not None, Py_ssize_t most, Py_ssize_t size):
        """Read objects from the table as (rows, their bytes, True), until they total `size` bytes.

        `seek(key)` iterates over the table from a physical key on, and `bucket` is the prefix of those keys. An object
        with more than `most` rows or `size` bytes, a corrupt row or a long key is returned as ([], 0, False).
        """
        cdef list objects = [], rows
        cdef Py_ssize_t taken, total = 0
        for head in heads:
            rows = []
            taken = feed_object(seek, bucket + <bytes?>head, most, size, rows)
            objects.append(([], 0, False) if taken < 0 else (rows, taken, True))
            total += max(taken, 0)
            if total >= size:
                break
        return objects

    @staticmethod
    def flat_record(rows not None, Py_ssize_t skip, bytes rowkey not None, load, list fields not None):
        """Return (value, stamp, actor) of a map whose fields are all LWW registers, `rowkey` among them, or None.

        Stamp and actor are those of `newest_register`; `skip` is the length of the map's prefix. It keeps field names
        in `fields`, to share them with the next record.
        """
        cdef dict record = {}
        cdef bytes key, image
        cdef Image row
        cdef const unsigned char* field
        cdef Py_ssize_t length
        cdef uint64_t stamp = 0, actor = 0
        cdef bint among = False
        if skip < 0:
            raise ValueError("skip is negative")
        for key, image in rows:
            if key is None or image is None:
                raise TypeError("row keys and images must be bytes")
            parse(image, &row)
            length = PyBytes_GET_SIZE(key) - skip - 2
            if row.kind != LATEST or length < 0:
                return None
            field = feed_data(key) + skip
            if field[length] != 0 or field[length + 1] != 0x6C or memchr(field, 0, length) != NULL:
                return None
            if not row.latest.deleted:
                value = unpacked_value(load, row.latest.payload, row.latest.length)
                record[feed_field(fields, PyDict_Size(record), field, length)] = value
            among = among or key == rowkey
            if row.latest.stamp > stamp or (row.latest.stamp == stamp and row.latest.actor > actor):
                stamp, actor = row.latest.stamp, row.latest.actor
        return (record, stamp, actor) if among else None

    @staticmethod
    def newest_register(rows not None, bytes rowkey not None):
        """Return (stamp, actor) of the newest register among the rows, or None if `rowkey` is not one of them."""
        cdef bytes key, image
        cdef Image row
        cdef uint64_t stamp = 0, actor = 0
        cdef bint among = False
        for key, image in rows:
            if key is None or image is None:
                raise TypeError("row keys and images must be bytes")
            parse(image, &row)
            if row.kind == LATEST:
                among = among or key == rowkey
                if row.latest.stamp > stamp or (row.latest.stamp == stamp and row.latest.actor > actor):
                    stamp, actor = row.latest.stamp, row.latest.actor
        return (stamp, actor) if among else None
