# Two indexes of key names.
#
# The name index finds a memtable's rows of one key without sorting the memtable. It is built on demand from
# LayerState._fresh, which only grows, so writes pay nothing for it. It leaves out top-level registers, whose row key follows
# from the name.
#
# The name filter is a Bloom filter of every key name that a bucket has had. It saves looking up the rows of a new key.
# The element filter is another one, of the row keys of set elements, since a set mostly grows under a known name.

cdef enum:
    FILTER_LEVELS = 8
    FILTER_FIRST = 512  # words of the first level
    FILTER_GROWTH = 8  # from one level to the next
    NAMES_PER_WORD = 4  # a full level has 0.5 % false positives
    # The levels' false positives add up, and each costs a lookup in the table. So the cheap levels stay half empty.
    SMALL_LEVEL = 32768  # words
    NAMES_PER_WORD_MAX = 24  # at 40 % false positives, a filter that cannot grow is given up

cdef uint64_t STEM_BITS = 0xFFFFFFFFC0  # of a name's hash: they choose a group of 64 words, and the others a word and its bits


cdef struct NameSlot:
    uint32_t hash
    uint32_t count  # rows of this name; 0: the slot is free
    uint32_t last  # position in `keys` of the latest of them


@cython.final
@cython.no_gc
cdef class _NameIndex:
    cdef list keys  # LayerState._fresh
    cdef Py_ssize_t indexed  # keys that the index covers
    cdef uint32_t* previous  # by position in `keys`: the position of the same name's row before it
    cdef Py_ssize_t previous_room
    cdef NameSlot* slots  # open addressing, at most half full
    cdef size_t mask
    cdef size_t names
    cdef bint has_registers  # among the keys that it covers

    def __dealloc__(self):
        PyMem_Free(self.previous)
        PyMem_Free(self.slots)

    cdef int collect(self, bytes prefix, uint32_t hashed, Py_ssize_t most, list found) except -1:
        """Append the indexed row keys that start with `prefix`. False: its key name has more than `most` of them."""
        cdef NameSlot* slot
        cdef uint32_t at, left
        cdef bytes rowkey
        self.catch_up()
        if self.slots == NULL:
            return True
        slot = self.slot_of(text_of(prefix), name_size(prefix), hashed)
        if slot.count > most:
            return False
        at = slot.last
        for left in range(slot.count):
            rowkey = <bytes>PyList_GET_ITEM(self.keys, at)
            if starts_with(text_of(rowkey), PyBytes_GET_SIZE(rowkey), text_of(prefix), PyBytes_GET_SIZE(prefix)):
                found.append(rowkey)
            at = self.previous[at]
        return True

    cdef int catch_up(self) except -1:
        cdef Py_ssize_t count = PyList_GET_SIZE(self.keys), size
        cdef NameSlot* slot = NULL
        cdef uint32_t* previous
        cdef uint32_t hashed
        cdef bytes rowkey
        if count > self.previous_room:
            previous = <uint32_t*>PyMem_Realloc(self.previous, 2 * count * sizeof(uint32_t))
            if previous == NULL:
                raise MemoryError
            self.previous, self.previous_room = previous, 2 * count
        while self.indexed < count:
            if self.indexed + DICT_PROBES < count:
                hint_object(PyList_GET_ITEM(self.keys, self.indexed + DICT_PROBES))
            rowkey = <bytes?>self.keys[self.indexed]
            size = name_size(rowkey)
            if size + 1 == PyBytes_GET_SIZE(rowkey) and text_of(rowkey)[size] == c"l":
                self.has_registers = True
                self.indexed += 1
                continue
            if slot == NULL or not self.is_named(slot, text_of(rowkey), size):  # a record's rows are adjacent
                if 2 * self.names >= self.mask:
                    self.grow()
                hashed = <uint32_t>bytes_hash(text_of(rowkey), size)
                slot = self.slot_of(text_of(rowkey), size, hashed)
                slot.hash = hashed
                self.names += slot.count == 0
            self.previous[self.indexed] = slot.last
            slot.last = <uint32_t>self.indexed
            slot.count += 1
            self.indexed += 1
        return 0

    cdef inline bint is_named(self, const NameSlot* slot, const unsigned char* name, Py_ssize_t size) noexcept:
        cdef PyObject* rowkey = PyList_GET_ITEM(self.keys, slot.last)
        return starts_with(text_of(<bytes>rowkey), PyBytes_GET_SIZE(<bytes>rowkey), name, size)

    cdef NameSlot* slot_of(self, const unsigned char* name, Py_ssize_t size, uint32_t hashed) noexcept:
        """Return the slot of a name, or the free slot that it would take."""
        cdef size_t at = hashed & self.mask
        while self.slots[at].count:
            if self.slots[at].hash == hashed and self.is_named(self.slots + at, name, size):
                break
            at = (at + 1) & self.mask
        return self.slots + at

    cdef int grow(self) except -1:
        cdef size_t mask = 2 * self.mask | 63, old, at
        cdef NameSlot* slots = <NameSlot*>PyMem_Calloc(mask + 1, sizeof(NameSlot))
        if slots == NULL:
            raise MemoryError
        for old in range(self.mask + 1 if self.slots != NULL else 0):
            if self.slots[old].count:
                at = self.slots[old].hash & mask
                while slots[at].count:
                    at = (at + 1) & mask
                slots[at] = self.slots[old]
        PyMem_Free(self.slots)
        self.slots, self.mask = slots, mask
        return 0


cdef _NameIndex names_of(LayerState layer):
    if layer.names is None:
        layer.names = _NameIndex.__new__(_NameIndex)
        layer.names.keys = layer._fresh
        PyObject_GC_UnTrack(<void*>layer._fresh)  # bytes only, and it grows long
    return layer.names


def layer_keys(LayerState layer not None, bytes start not None, bytes stop):
    """Return a memtable's row keys with start <= key < stop, in order; or None unless they are of one small key."""
    cdef Py_ssize_t size = name_size(start)
    cdef bytes head = start[:size], rowkey
    cdef list keys = []
    if stop is None or size == 1 or size > len(start) or compare_keys(stop, start[: size - 1] + b"\x01") > 0:
        return None
    if not collect_rows(layer, head, <uint32_t>bytes_hash(text_of(head), size), keys):
        return None
    return sorted([rowkey for rowkey in keys if compare_keys(start, rowkey) <= 0 and compare_keys(rowkey, stop) < 0])


cdef bint collect_rows(LayerState layer, bytes head, uint32_t hashed, list found) except -1:
    """Append a memtable's row keys of the key whose name with its NUL is `head`. False: they are too many to cache."""
    cdef _NameIndex index = names_of(layer)
    layer.unpack_key(head)
    if not index.collect(head, hashed, OBJECT_ROWS_MAX, found):
        return False
    if index.has_registers:
        rowkey = joined(head, <const unsigned char*>b"l", 1)
        if rowkey in layer.loose:
            found.append(rowkey)
    return True


@cython.final
@cython.no_gc
cdef class _NameFilter:
    # A full level is followed by a larger one. A name sets four bits of one word, so a level costs one cache miss.
    cdef uint64_t* words[FILTER_LEVELS]
    cdef size_t masks[FILTER_LEVELS]
    cdef int levels
    cdef size_t names  # in the last level
    cdef Py_ssize_t size  # in bytes
    cdef Py_ssize_t bytes_max

    def __dealloc__(self):
        for level in range(self.levels):
            PyMem_Free(self.words[level])

    cdef inline bint holds(self, uint64_t hashed) noexcept:
        cdef uint64_t bits = filter_bits(hashed)
        cdef bint found = False
        cdef int level
        for level in range(self.levels):  # no branches, so that the cache misses overlap
            found |= self.words[level][hashed & self.masks[level]] & bits == bits
        return found

    cdef inline void prefetch(self, uint64_t hashed) noexcept:
        cdef int level
        for level in range(self.levels):
            hint(&self.words[level][hashed & self.masks[level]])

    cdef bint add(self, uint64_t hashed) noexcept:
        """Add a name. False: there is no room for it, and the filter must not be used again."""
        if self.holds(hashed):
            return True
        if self.levels == 0 or self.is_full():
            self.grow()
        if self.levels == 0 or self.names >= NAMES_PER_WORD_MAX * (self.masks[self.levels - 1] + 1):
            return False
        self.words[self.levels - 1][hashed & self.masks[self.levels - 1]] |= filter_bits(hashed)
        self.names += 1
        return True

    cdef inline bint is_full(self) noexcept:
        cdef size_t words = self.masks[self.levels - 1] + 1
        return self.names >= NAMES_PER_WORD * words // (2 if words <= SMALL_LEVEL else 1)

    cdef void grow(self) noexcept:
        """Add a level, if one fits that is larger than the last."""
        cdef Py_ssize_t last = self.masks[self.levels - 1] + 1 if self.levels else 0
        cdef Py_ssize_t count = FILTER_GROWTH * last if last else FILTER_FIRST
        while count > last and self.size + 8 * count > self.bytes_max:
            count //= 2
        if count <= last or self.levels == FILTER_LEVELS:
            return
        self.words[self.levels] = <uint64_t*>PyMem_Calloc(count, 8)
        if self.words[self.levels] != NULL:
            self.masks[self.levels] = count - 1
            self.levels += 1
            self.size += 8 * count
            self.names = 0


cdef inline uint64_t filter_bits(uint64_t hashed) noexcept nogil:
    cdef uint64_t one = 1
    return one << (hashed >> 58) | one << (hashed >> 52 & 63) | one << (hashed >> 46 & 63) | one << (hashed >> 40 & 63)


cdef inline uint64_t name_hash(bytes rowkey) noexcept:
    """Hash the key name of a row key. It needs no secret, because a collision only costs a lookup.

    A deadline counts as a row of the key that it is for, so a new key is known to have none.
    """
    cdef const unsigned char* name = text_of(rowkey) + (DEADLINE_HEAD_SIZE if has_deadline_head(rowkey) else 0)
    return hash_of_name(name, strlen(<const char*>name))


cdef inline bint is_element(bytes rowkey) noexcept:
    """Return whether a row belongs in the element filter. The rare element that ends like a field's register does not."""
    cdef const unsigned char* text = text_of(rowkey)
    cdef Py_ssize_t size = PyBytes_GET_SIZE(rowkey), at
    if size < 3 or (text[size - 1] == c"l" and text[size - 2] == 0):
        return False
    at = type_offset(rowkey)
    return at + 1 < size and (text[at] == c"o" or text[at] == c"s")


cdef inline uint64_t element_hash(bytes rowkey) noexcept:
    return hash_of_name(text_of(rowkey), PyBytes_GET_SIZE(rowkey))


cdef inline uint64_t hash_of_name(const unsigned char* at, size_t size) noexcept:
    """Names that differ only in their last byte get words that are close together, so a load misses fewer caches."""
    cdef size_t stem = size - (size > 0), done
    cdef uint64_t hashed = stem, word = 0
    if stem < 8:
        for done in range(stem):
            word = word << 8 | at[done]
    else:
        for done in range(0, stem - 8, 8):
            hashed = scrambled(hashed ^ read64(at + done))
        word = read64(at + stem - 8)
    hashed = scrambled(scrambled(hashed ^ word))
    return hashed & STEM_BITS | scrambled(scrambled(hashed ^ (at[stem] if size else 0))) & ~STEM_BITS


cdef inline uint64_t scrambled(uint64_t value) noexcept nogil:
    value *= 0x9E3779B97F4A7C15ULL
    return value ^ value >> 32


cdef inline const unsigned char* text_of(bytes data) noexcept:
    return <const unsigned char*>PyBytes_AS_STRING(data)


cdef inline Py_ssize_t name_size(bytes rowkey) noexcept:
    """Return the length of the key name with its NUL. Python terminates all bytes with a NUL, so there is one."""
    return <Py_ssize_t>strlen(PyBytes_AS_STRING(rowkey)) + 1


cdef inline bint starts_with(
    const unsigned char* data, Py_ssize_t size, const unsigned char* prefix, Py_ssize_t length
) noexcept nogil:
    return size >= length and memcmp(data, prefix, length) == 0
