# Key-value pairs without Python objects: the changes of a commit to one database of the row table, or the rows of a
# delta on their way into a chunk or out of it.

cdef enum:
    BLOCK_LEAST = 64  # initial capacity: this many entries of this many bytes each
    FREED_WITHOUT_GIL = 4 << 20  # bytes; the system takes milliseconds to unmap that much
    SORT_ROUNDS = 4  # radix sorts by successive parts of the keys, after which a comparison sort does the rest
    INSERTED_MAX = 16  # entries that an insertion sort handles, such as the fields of a record
    ENTRIES_AHEAD = 12  # prefetch distance: sorted entries are scattered over their data
    WRITE_AHEAD = 1024  # prefetch distance in bytes, for new entries


cdef struct Entry:
    uint64_t head  # the 8 key bytes after the common prefix, as a number; decides most comparisons
    size_t at  # offset of the key in the data; the value follows it
    uint32_t key
    uint32_t value


cdef struct Fresh:
    # Where to write a new entry's key and value. Valid until the next entry is added.
    unsigned char* key
    unsigned char* value


@cython.final
cdef class Entries:
    """A list of entries that is filled, sorted, and then read any number of times. The sort is stable.

    It keeps all entries in two blocks of memory, without a Python object per entry. Some kernels use them without the
    GIL, so only one thread may use an instance at a time.
    """
    cdef Entry* entries
    cdef unsigned char* data
    cdef Py_ssize_t size
    cdef Py_ssize_t room
    cdef readonly size_t used  # bytes of all keys and values
    cdef size_t space
    cdef Py_ssize_t sorted_size  # `size` at the last sort; entries are only ever added

    def __init__(self, list pairs=None):
        if pairs is not None:
            self.add(pairs)

    def __dealloc__(self):
        if self.used >= FREED_WITHOUT_GIL:
            with nogil:
                self.free_blocks()
        else:
            self.free_blocks()

    cdef void free_blocks(self) noexcept nogil:
        PyMem_RawFree(self.entries)
        PyMem_RawFree(self.data)

    def __len__(self):
        return self.size

    def __iter__(self):
        """Yield all keys."""
        cdef Py_ssize_t number
        for number in range(self.size):
            yield PyBytes_FromStringAndSize(<const char*>self.data + self.entries[number].at, self.entries[number].key)

    def add(self, list pairs not None):
        """Add keys with their values."""
        cdef bytes key, value
        cdef Py_ssize_t number
        for number, (key, value) in enumerate(pairs):
            hint_pairs(pairs, number)
            self.put(key, value)

    def extend(self, Entries other not None, Py_ssize_t stop):
        """Add the entries of another list, up to index `stop`."""
        if other is self:
            raise ValueError("a list cannot be extended by itself")
        self.copy(other, 0, min(stop, other.size))

    def add_keys(self, list keys not None):
        """Add keys with empty values."""
        cdef bytes key
        for key in keys:
            self.put(key, b"")

    def sort(self):
        """Sort by key. A long list releases the GIL."""
        if self.sorted_size == self.size:
            return
        if self.size < ROWS_WITHOUT_GIL:
            sort_entries(self.entries, self.size, self.data)
        else:
            with nogil:
                sort_entries(self.entries, self.size, self.data)
        self.sorted_size = self.size

    cdef inline void hint_ahead(self, Py_ssize_t number) noexcept nogil:
        """Prefetch an entry that a loop at `number` will soon read."""
        cdef const Entry* entry
        if number + ENTRIES_AHEAD < self.size:
            entry = &self.entries[number + ENTRIES_AHEAD]
            hint(self.data + entry.at)
            hint(self.data + entry.at + (<size_t>entry.key + entry.value) // 2)
            hint(self.data + entry.at + entry.key + entry.value)

    def after(self, bytes key not None):
        """Return the index of the first sorted entry whose key is greater than `key`."""
        cdef Py_ssize_t low = 0, high = self.size, middle
        cdef Entry* entry
        cdef int order
        while low < high:
            middle = (low + high) // 2
            entry = &self.entries[middle]
            order = compared(
                self.data + entry.at, entry.key, <unsigned char*>PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key)
            )
            if order > 0:
                high = middle
            else:
                low = middle + 1
        return low

    cpdef Py_ssize_t reach(self, Py_ssize_t start, Py_ssize_t stop, Py_ssize_t size) except -1:
        """Return the index after the entries from `start` on that first have `size` bytes, but at most `stop`."""
        cdef Py_ssize_t number = max(start, 0)
        while number < min(stop, self.size) and size > 0:
            size -= <Py_ssize_t>self.entries[number].key + self.entries[number].value
            number += 1
        return number

    def key(self, Py_ssize_t number):
        """Return the key at an index, or None if there is no such entry."""
        if not 0 <= number < self.size:
            return None
        return PyBytes_FromStringAndSize(<const char*>self.data + self.entries[number].at, self.entries[number].key)

    cpdef tuple pair(self, Py_ssize_t number):
        """Return the key and the value at an index. Raises IndexError."""
        if not 0 <= number < self.size:
            raise IndexError("there is no such entry")
        return row_pair(block_bytes(key_in(self, number)), block_bytes(value_in(self, number)))

    def pairs(self, Py_ssize_t start=0, Py_ssize_t stop=PY_SSIZE_T_MAX):
        """Yield the (key, value) pairs at indexes range(start, stop)."""
        cdef Py_ssize_t number
        for number in range(max(start, 0), min(stop, self.size)):
            yield self.pair(number)

    def columns(self, Py_ssize_t start=0, Py_ssize_t stop=PY_SSIZE_T_MAX):
        """Return the keys and the values at indexes range(start, stop)."""
        cdef list keys = untracked([]), values = untracked([])
        cdef Py_ssize_t number
        for number in range(max(start, 0), min(stop, self.size)):
            keys.append(block_bytes(key_in(self, number)))
            values.append(block_bytes(value_in(self, number)))
        return keys, values

    def part(self, Py_ssize_t start, Py_ssize_t stop):
        """Return a copy of the entries at indexes range(start, stop), without spare room. It stays sorted."""
        cdef Entries copied = Entries()
        cdef Py_ssize_t number
        cdef size_t size = 0
        start, stop = max(start, 0), min(stop, self.size)
        for number in range(start, stop):
            size += <size_t>self.entries[number].key + self.entries[number].value
        copied.expect(max(stop - start, 0), size + 1)  # even an empty key needs an address
        copied.copy(self, start, stop)
        copied.sorted_size = copied.size if self.sorted_size == self.size else 0
        return copied

    def select(self, list ranges not None):
        """Return a copy of the entries at these indexes. It releases the GIL."""
        cdef Entries selected = Entries()
        cdef Py_ssize_t number, count = PyList_GET_SIZE(ranges)
        cdef Py_ssize_t* bounds = <Py_ssize_t*>PyMem_RawMalloc((2 * count + 1) * sizeof(Py_ssize_t))
        if bounds == NULL:
            raise MemoryError
        try:
            for number in range(count):
                bounds[2 * number], bounds[2 * number + 1] = ranges[number].start, ranges[number].stop
            with nogil:
                for number in range(count):
                    selected.copy(self, max(bounds[2 * number], 0), min(bounds[2 * number + 1], self.size))
        finally:
            PyMem_RawFree(bounds)
        return selected

    cdef int copy(self, Entries other, Py_ssize_t start, Py_ssize_t stop) except -1 nogil:
        cdef Py_ssize_t number
        cdef const Entry* entry
        cdef Fresh at
        for number in range(start, stop):
            entry = &other.entries[number]
            other.hint_ahead(number)
            self.make(entry.key, entry.value, &at)
            memcpy(at.key, other.data + entry.at, <size_t>entry.key + entry.value)
        return 0

    cdef int put(self, bytes key, bytes value) except -1:
        if key is None or value is None:
            raise TypeError("keys and values must be bytes")
        return put_pair(self, block_text(key), block_text(value))

    cdef inline int make(self, Py_ssize_t key, Py_ssize_t value, Fresh* at) except -1 nogil:
        """Allocate an entry. It counts immediately, so nothing may fail before the caller has filled it."""
        cdef Entry* entry
        cdef size_t more = <size_t>key + <size_t>value, ahead
        if more > <size_t>0xFFFFFFFF:
            fail_too_long()
            return -1
        if self.size == self.room or self.used + more > self.space:
            self.grow(more)
        entry = &self.entries[self.size]
        entry.head = 0
        entry.at = self.used
        entry.key = <uint32_t>key
        entry.value = <uint32_t>value
        at.key = self.data + self.used
        at.value = at.key + key
        self.size += 1
        self.used += more
        hint(entry + ENTRIES_AHEAD)  # new memory is in no cache, and stores would queue up behind the misses
        for ahead in range(0, min(more, <size_t>WRITE_AHEAD), 64):
            hint(at.key + WRITE_AHEAD + ahead)
        return 0

    cdef inline void cut_last(self, const unsigned char* end) noexcept nogil:
        """Let the value of the entry that was allocated last end earlier."""
        self.entries[self.size - 1].value -= self.data + self.used - end
        self.used = end - self.data

    cdef int grow(self, size_t more) except -1 nogil:
        if self.size == self.room:
            self.resize_entries(max(2 * self.room, BLOCK_LEAST))
        if self.data == NULL or self.used + more > self.space:  # even an empty key needs an address
            self.resize_data(max(2 * self.space, self.used + more, <size_t>BLOCK_LEAST * BLOCK_LEAST))
        return 0

    def expect(self, Py_ssize_t count, size_t size):
        """Make room for `count` more entries of `size` bytes in all, so that they need not move."""
        if self.size + count > self.room:
            self.resize_entries(self.size + count)
        if self.used + size > self.space:
            self.resize_data(self.used + size)

    cdef int resize_entries(self, Py_ssize_t room) except -1 nogil:
        cdef void* held = PyMem_RawRealloc(self.entries, <size_t>room * sizeof(Entry))
        if held == NULL:
            return out_of_memory()
        self.entries, self.room = <Entry*>held, room
        return 0

    cdef int resize_data(self, size_t space) except -1 nogil:
        cdef void* held = PyMem_RawRealloc(self.data, space)
        if held == NULL:
            return out_of_memory()
        self.data, self.space = <unsigned char*>held, space
        return 0


cdef int fail_too_long() except -1 with gil:
    raise OverflowError("key and value are too long")


cdef inline int compared(const unsigned char* x, size_t x_size, const unsigned char* y, size_t y_size) noexcept nogil:
    """Compare two keys. Returns a negative number, 0 or a positive number."""
    cdef int order = memcmp(x, y, min(x_size, y_size))
    return order if order else (x_size > y_size) - (x_size < y_size)


cdef void sort_entries(Entry* entries, Py_ssize_t size, unsigned char* data) noexcept nogil:
    cdef Py_ssize_t number
    for number in range(size):
        entries[number].at += <size_t>data  # make it an address: the comparison function has no access to `data`
    if size < RUN_LEAST or not sort_by_runs(entries, size):
        sort_range(entries, size, SORT_ROUNDS)
    for number in range(size):
        entries[number].at -= <size_t>data


cdef void sort_range(Entry* entries, Py_ssize_t size, int rounds) noexcept nogil:
    """Sort by the 8 bytes after the common prefix, and then each run of entries that share those bytes too."""
    cdef Py_ssize_t number, ahead, first = 0
    cdef Entry* entry
    cdef size_t shared = shared_by_all(entries, size)
    cdef bint sorted = True
    for number in range(size):
        entry = &entries[number]
        entry.head = head_of(<const unsigned char*>entry.at + shared, <Py_ssize_t>(entry.key - shared))
        sorted = sorted and (number == 0 or by_entry(&entries[number - 1], entry) <= 0)
    if sorted:
        return
    if size <= INSERTED_MAX:
        sort_by_insertion(entries, size)
        return
    if size < FEW or rounds == 0 or not sort_heads(entries, size):
        qsort(entries, <size_t>size, sizeof(Entry), by_entry)
        return
    for number in range(1, size + 1):
        ahead = number + 2 * ENTRIES_AHEAD
        if ahead < size and entries[ahead].head == entries[ahead - 1].head:
            hint(<const unsigned char*>entries[ahead].at + shared)
        if number == size or entries[number].head != entries[first].head:
            if number - first > 1:
                sort_range(entries + first, number - first, rounds - 1)
            first = number


cdef void sort_by_insertion(Entry* entries, Py_ssize_t size) noexcept nogil:
    cdef Py_ssize_t number, at
    cdef Entry entry
    for number in range(1, size):
        entry, at = entries[number], number
        while at and by_entry(&entries[at - 1], &entry) > 0:
            entries[at] = entries[at - 1]
            at -= 1
        entries[at] = entry


cdef bint sort_heads(Entry* entries, Py_ssize_t size) noexcept nogil:
    """LSD radix sort by `head`. Returns False if it cannot allocate its scratch space."""
    cdef Py_ssize_t[8][256] places
    cdef Py_ssize_t number, place, count
    cdef int byte, value
    cdef Entry* here = entries
    cdef Entry* there
    cdef Entry* spare = <Entry*>malloc(<size_t>size * sizeof(Entry))
    if spare == NULL:
        return False
    memset(places, 0, sizeof(places))
    for number in range(size):
        for byte in range(8):
            places[byte][entries[number].head >> (8 * byte) & 0xFF] += 1
    for byte in range(8):
        if places[byte][here[0].head >> (8 * byte) & 0xFF] == size:
            continue  # this byte is the same in all entries
        place = 0
        for value in range(256):
            count = places[byte][value]
            places[byte][value] = place
            place += count
        there = spare if here == entries else entries
        for number in range(size):
            value = here[number].head >> (8 * byte) & 0xFF
            there[places[byte][value]] = here[number]
            places[byte][value] += 1
        here = there
    if here != entries:
        memcpy(entries, here, <size_t>size * sizeof(Entry))
    free(spare)
    return True


ctypedef int (*Order)(const void*, const void*) noexcept nogil


cdef void sort_ties(Entry* entries, Py_ssize_t size, Order order) noexcept nogil:
    """Sort each run of entries with equal heads."""
    cdef Py_ssize_t first = 0, number
    for number in range(1, size + 1):
        if number == size or entries[number].head != entries[first].head:
            if number - first > 1:
                qsort(entries + first, <size_t>(number - first), sizeof(Entry), order)
            first = number


cdef size_t shared_by_all(const Entry* entries, Py_ssize_t size) noexcept nogil:
    """Return the length of the prefix that all keys share."""
    cdef Py_ssize_t number
    cdef size_t shared = entries[0].key if size else 0
    for number in range(1, size):
        shared = min(shared, <size_t>entries[number].key)
        shared = common_prefix(<const unsigned char*>entries[0].at, <const unsigned char*>entries[number].at, shared)
    return shared


cdef inline size_t common_prefix(const unsigned char* x, const unsigned char* y, size_t most) noexcept nogil:
    """Return how many of the first `most` bytes are equal."""
    cdef size_t at = 0
    cdef uint64_t differing
    if most < 8:
        while at < most and x[at] == y[at]:
            at += 1
        return at
    while True:
        differing = read64(x + at) ^ read64(y + at)
        if differing:
            return at + trailing_zeros(differing) // 8
        if at == most - 8:
            return most
        at = min(at + 8, most - 8)


cdef int by_entry(const void* x, const void* y) noexcept nogil:
    cdef const Entry* a = <const Entry*>x
    cdef const Entry* b = <const Entry*>y
    cdef int order
    if a.head != b.head:
        return 1 if a.head > b.head else -1
    order = compared(<const unsigned char*>a.at, a.key, <const unsigned char*>b.at, b.key)
    return order if order else (a.at > b.at) - (a.at < b.at)  # equal keys stay in insertion order
