# A hash index of a memtable's row keys by key name. It finds the rows of one key without sorting the memtable.
#
# It is built on demand from LayerState._fresh, which only grows, so writes pay nothing for it.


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

    def __dealloc__(self):
        PyMem_Free(self.previous)
        PyMem_Free(self.slots)

    cdef int collect(self, bytes prefix, uint32_t hashed, Py_ssize_t most, list found) except -1:
        """Append the row keys that start with `prefix`. False: its key name has more than `most` rows."""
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
            rowkey = <bytes?>self.keys[self.indexed]
            size = name_size(rowkey)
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


cdef inline const unsigned char* text_of(bytes data) noexcept:
    return <const unsigned char*>PyBytes_AS_STRING(data)


cdef inline Py_ssize_t name_size(bytes rowkey) noexcept:
    """Return the length of the key name with its NUL. Python terminates all bytes with a NUL, so there is one."""
    return <Py_ssize_t>strlen(PyBytes_AS_STRING(rowkey)) + 1


cdef inline bint starts_with(
    const unsigned char* data, Py_ssize_t size, const unsigned char* prefix, Py_ssize_t length
) noexcept nogil:
    return size >= length and memcmp(data, prefix, length) == 0
