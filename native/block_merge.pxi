# Merging changes into blocks. blocks.pxi describes them.

cdef enum:
    OVERLAP = -2


def blocks_merge(list blocks not None, Entries puts not None, Entries deletes not None, tuple spans, Py_ssize_t size):
    """Apply changes to consecutive blocks. Return (high, block) for the blocks that replace them, at least one.

    `spans` gives the start and stop index in `puts` and then in `deletes`, which are both sorted. Deletes come first,
    and the last put of a key wins. Without `blocks`, the result is a new database. Each block is filled up to `size`
    bytes, which only a block with a single entry, or with none and long bounds, exceeds. Raises ValueError.
    """
    if not BLOCK_SIZE_MIN <= size <= BLOCK_SIZE_MAX:
        raise ValueError("the size of a block is out of range")
    cdef _BlockMerge merge = _BlockMerge(puts, deletes)
    put, put_stop, delete, delete_stop = spans
    merge.take(blocks, True)
    merge.merge(put, put_stop, delete, delete_stop, size)
    return list(merge.packed.pairs(0, merge.packed.size))


@cython.final
@cython.internal
cdef class _BlockMerge:
    # Merges one run of blocks after another, in the same memory. It owns the blocks of the last run, whatever other
    # threads do with their list.
    cdef tuple owned
    cdef Block* blocks
    cdef Py_ssize_t block_count
    cdef unsigned char* keys  # the full keys of the blocks' entries
    cdef BlockItem* old  # the blocks' entries
    cdef BlockItem* items  # the entries after the merge
    cdef Py_ssize_t item_count
    cdef size_t blocks_room, keys_room, old_room, items_room  # in bytes
    cdef Entries puts, deletes
    cdef Entries packed  # the new blocks, by their upper bounds
    cdef Entries opened  # the entries of the packed items that a change falls into
    cdef Entries spread  # the puts, unpacked, if a packed one has another entry among its own
    cdef Entries made  # the items that the merge has packed

    def __cinit__(self, Entries puts, Entries deletes):
        self.puts, self.deletes, self.packed = puts, deletes, Entries.__new__(Entries)
        self.opened, self.spread, self.made = Entries.__new__(Entries), Entries.__new__(Entries), Entries.__new__(Entries)

    def __dealloc__(self):
        PyMem_RawFree(self.blocks)
        PyMem_RawFree(self.keys)
        PyMem_RawFree(self.old)
        PyMem_RawFree(self.items)

    cdef int take(self, list blocks, bint verify) except -1:
        """Begin a run. Without `verify`, the blocks must have passed `block_open` or come from a merge."""
        cdef BlockText text
        cdef Block* block
        self.owned, self.block_count, self.item_count = tuple(blocks), 0, 0
        make_room(<void**>&self.blocks, &self.blocks_room, len(self.owned) * sizeof(Block))
        for each in self.owned:
            if type(each) is not bytes:
                raise TypeError("a block must be bytes")
        for each in self.owned:
            text, block = block_text(each), &self.blocks[self.block_count]
            if not verify:
                block.data, block.size, block.count = text.data, text.size, get16(text.data + 4)
            elif not block_open(block, text.data, text.size):
                raise ValueError(BLOCK_MALFORMED)
            if self.block_count and not block_follows(block - 1, block):
                raise ValueError(BLOCK_MISPLACED)
            self.block_count += 1
        return 0

    cdef int merge(
        self, Py_ssize_t put, Py_ssize_t put_stop, Py_ssize_t delete, Py_ssize_t delete_stop, size_t size
    ) except -1:
        """Apply a span of the puts and one of the deletes to the run, and fill `packed` with blocks of `size`."""
        cdef size_t work = 0  # bytes of the blocks and the puts
        cdef Py_ssize_t number
        put, put_stop = max(put, 0), min(put_stop, self.puts.size)
        delete, delete_stop = max(delete, 0), min(delete_stop, self.deletes.size)
        for number in range(self.block_count):
            work += self.blocks[number].size
        for number in range(put, put_stop):
            work += <size_t>self.puts.entries[number].key + self.puts.entries[number].value
        self.packed.size = self.packed.used = 0
        self.packed.grow(work + work // 4)  # rarely has to grow again
        if work < MERGED_WITHOUT_GIL:
            return self.run(put, put_stop, delete, delete_stop, size)
        with nogil:
            self.run(put, put_stop, delete, delete_stop, size)
        return 0

    cdef int repack(self, bytes first, bytes second, size_t size) except -1:
        """Fill `packed` with the entries of the last two blocks that `merge` has made, in blocks of `size`.

        No `take` may come between the two calls.
        """
        cdef Block one, other
        one.data, one.size, one.count = block_text(first).data, len(first), get16(block_text(first).data + 4)
        other.data, other.size, other.count = block_text(second).data, len(second), get16(block_text(second).data + 4)
        cdef Py_ssize_t count = one.count + other.count
        self.packed.size = self.packed.used = 0
        return items_pack(
            self.packed, self.items + self.item_count - count, count,
            block_string(&one, LOW_STRING), block_string(&other, HIGH_STRING), size,
        )

    cdef int run(
        self, Py_ssize_t put, Py_ssize_t put_stop, Py_ssize_t delete, Py_ssize_t delete_stop, size_t size
    ) except -1 nogil:
        cdef unsigned char[BLOCK_KEY_MAX] room
        cdef BlockText low, high, first
        cdef Py_ssize_t count, number
        low.data, low.size = <const unsigned char*>b"", 0
        high = low
        if self.block_count:
            low = block_string(self.blocks, LOW_STRING)
            high = block_string(self.blocks + self.block_count - 1, HIGH_STRING)
        if low.size > BLOCK_KEY_MAX or high.size > BLOCK_KEY_MAX:
            return fail_disordered()
        if not self.change(self.puts, put, put_stop, delete, delete_stop):
            self.spread.size = self.spread.used = 0
            unpack_puts(self.puts, put, put_stop, self.spread)
            sort_entries(self.spread.entries, self.spread.size, self.spread.data)
            if not self.change(self.spread, 0, self.spread.size, delete, delete_stop):
                return fail_disordered()
        count = items_pack_fields(self.items, self.item_count, self.made)
        for number in range(count):
            if self.items[number].key.size > BLOCK_KEY_MAX:
                return fail_disordered()
        if count:
            first_key(self.items, room, &first)
            if text_order(first, low) <= 0:
                return fail_disordered()
        if count and high.size and text_order(self.items[count - 1].key, high) > 0:
            return fail_disordered()
        self.item_count = count
        return items_pack(self.packed, self.items, count, low, high, size)

    cdef bint change(
        self, Entries puts, Py_ssize_t put, Py_ssize_t put_stop, Py_ssize_t delete, Py_ssize_t delete_stop
    ) except -1 nogil:
        """Fill `items` with the entries after the changes. False: a packed put has another entry among its own."""
        cdef Py_ssize_t count = self.unpack()
        if self.open_changed(count, puts, put, put_stop, delete, delete_stop):
            count = self.splice_opened(count)
        make_room(<void**>&self.items, &self.items_room, (count + max(put_stop - put, 0)) * sizeof(BlockItem))
        self.item_count = items_merge(self.items, self.old, count, puts, put, put_stop, self.deletes, delete, delete_stop)
        return self.item_count != OVERLAP

    cdef bint open_changed(
        self, Py_ssize_t count, Entries puts, Py_ssize_t put, Py_ssize_t put_stop, Py_ssize_t delete,
        Py_ssize_t delete_stop,
    ) except -1 nogil:
        """Unpack into `opened` each old item that a change falls into, and set its `place` to its end there."""
        cdef unsigned char[BLOCK_KEY_MAX] item_room, put_room
        cdef BlockText start, changed  # `changed`: the first key that the next change touches
        cdef BlockItem* item
        cdef Py_ssize_t at = 0
        cdef int attempt
        cdef Shape shape
        self.opened.size = self.opened.used = shape.text.size = 0
        while at < count:
            item = &self.old[at]
            at += 1
            if not item.shape.size:
                continue
            # Most items are far from any change, so the first attempt spares decoding their first key.
            start = (item - 1).key if at > 1 else text_from(item.key.data, 0)
            for attempt in range(2):
                put = entries_from(puts, put, put_stop, start)
                delete = entries_from(self.deletes, delete, delete_stop, start)
                if put < put_stop:
                    item_of_put(puts, put, &shape, put_room, &changed)
                elif delete >= delete_stop:
                    return self.opened.size > 0
                if delete < delete_stop and (put >= put_stop or text_order(item_at(self.deletes, delete).key, changed) < 0):
                    changed = item_at(self.deletes, delete).key
                if text_order(changed, item.key) > 0:
                    at = items_from(self.old, at, count, changed)
                    break
                if attempt == 0:
                    first_key(item, item_room, &start)
            else:
                item_unpack(item, self.opened)
                item.place = self.opened.size
        return self.opened.size > 0

    cdef Py_ssize_t splice_opened(self, Py_ssize_t count) except -1 nogil:
        """Replace the old items that have been unpacked with their entries, and return the new number."""
        cdef Py_ssize_t at, total = 0, taken = 0
        make_room(<void**>&self.items, &self.items_room, (count + self.opened.size) * sizeof(BlockItem))
        for at in range(count):
            if self.old[at].place == 0:
                self.items[total] = self.old[at]
                total += 1
            while taken < <Py_ssize_t>self.old[at].place:
                self.items[total] = item_at(self.opened, taken)
                self.items[total].source = self.old[at].shape.data[0]
                if total and text_order(self.items[total - 1].key, self.items[total].key) >= 0:
                    return fail_disordered()
                total, taken = total + 1, taken + 1
        self.old, self.items = self.items, self.old
        self.old_room, self.items_room = self.items_room, self.old_room
        return total

    cdef Py_ssize_t unpack(self) except -1 nogil:
        """Fill `old` with the entries of the blocks, and return their number. The values stay in the blocks."""
        cdef const Block* block
        cdef BlockText prefix, suffix, previous
        cdef Py_ssize_t place, count = 0
        cdef size_t number, key_bytes = 0
        for place in range(self.block_count):
            block = &self.blocks[place]
            count += block.count
            # The suffixes lie inside the block, and end at a 16-bit offset.
            key_bytes += min(block.size, <size_t>0xFFFF) + block.count * block_string(block, PREFIX_STRING).size
        make_room(<void**>&self.old, &self.old_room, count * sizeof(BlockItem))
        make_room(<void**>&self.keys, &self.keys_room, key_bytes)
        cdef BlockItem* item = self.old
        cdef unsigned char* key = self.keys
        for place in range(self.block_count):
            block = &self.blocks[place]
            prefix = block_string(block, PREFIX_STRING)
            for number in range(block.count):
                suffix = block_string(block, KEY_STRINGS + number)
                set_text(set_text(key, prefix), suffix)
                item.key.data, item.key.size = key, prefix.size + suffix.size
                item.value = block_string(block, KEY_STRINGS + block.count + number)
                item.shape, item.fresh, item.source, item.place = block_shape(block, number), False, 0, 0
                if number:
                    if name_order(previous, suffix) >= 0:
                        return fail_disordered()
                elif item != self.old and text_order((item - 1).key, item.key) >= 0:
                    return fail_disordered()
                previous = suffix
                key += item.key.size
                item += 1
        return count


cdef int make_room(void** memory, size_t* room, size_t size) except -1 nogil:
    """Make `memory`, which has `room` bytes, hold at least `size`. Its content is not kept."""
    if memory[0] == NULL or size > room[0]:
        PyMem_RawFree(memory[0])
        memory[0], room[0] = PyMem_RawMalloc(size + size // 4 + 1), size + size // 4
        if memory[0] == NULL:
            return out_of_memory()
    return 0


cdef inline bint block_follows(const Block* before, const Block* block) noexcept nogil:
    cdef BlockText high = block_string(before, HIGH_STRING)
    return high.size > 0 and text_order(high, block_string(block, LOW_STRING)) == 0


cdef int fail_disordered() except -1 with gil:
    raise ValueError(BLOCK_DISORDERED)


cdef inline BlockItem item_at(Entries entries, Py_ssize_t number) noexcept nogil:
    cdef BlockItem item
    cdef const Entry* entry = &entries.entries[number]
    item.key.data, item.key.size = entries.data + entry.at, entry.key
    item.value.data, item.value.size = item.key.data + entry.key, entry.value
    item.shape.data, item.shape.size, item.fresh, item.source, item.place = NULL, 0, True, 0, 0
    return item


cdef inline Py_ssize_t items_from(const BlockItem* items, Py_ssize_t start, Py_ssize_t stop, BlockText key) noexcept nogil:
    """Return the index of the first item in a range that is not below `key`, or `stop`. It is usually near `start`."""
    cdef Py_ssize_t stride = 1, middle
    while start + stride <= stop and text_order(items[start + stride - 1].key, key) < 0:
        start += stride
        stride *= 4
    stop = min(start + stride - 1, stop)
    while start < stop:
        middle = (start + stop) // 2
        if text_order(items[middle].key, key) < 0:
            start = middle + 1
        else:
            stop = middle
    return start


cdef inline Py_ssize_t entries_from(Entries entries, Py_ssize_t start, Py_ssize_t stop, BlockText key) noexcept nogil:
    """Like `items_from`, for sorted entries."""
    cdef Py_ssize_t stride = 1, middle
    while start + stride <= stop and text_order(item_at(entries, start + stride - 1).key, key) < 0:
        start += stride
        stride *= 4
    stop = min(start + stride - 1, stop)
    while start < stop:
        middle = (start + stop) // 2
        if text_order(item_at(entries, middle).key, key) < 0:
            start = middle + 1
        else:
            stop = middle
    return start


cdef Py_ssize_t items_merge(
    BlockItem* items, const BlockItem* old, Py_ssize_t old_count, Entries puts, Py_ssize_t put, Py_ssize_t put_stop,
    Entries deletes, Py_ssize_t delete, Py_ssize_t delete_stop,
) except -1 nogil:
    """Fill `items` with the entries that remain, in strictly ascending order. Return their number, or OVERLAP."""
    cdef unsigned char[BLOCK_KEY_MAX] room
    cdef BlockText first
    cdef Py_ssize_t count = 0, at = 0, stop
    cdef BlockItem item
    cdef int order
    cdef Shape shape
    shape.text.size = 0
    while put < put_stop:
        item = item_of_put(puts, put, &shape, room, &first)
        puts.hint_ahead(put)
        put += 1
        if at < old_count and text_order(old[at].key, item.key) <= 0:
            stop = items_from(old, at, old_count, item.key)
            stop += stop < old_count and text_order(old[stop].key, item.key) == 0
            count += items_keep(items + count, old + at, stop - at, deletes, &delete, delete_stop)
            at = stop
        if count and text_order(items[count - 1].key, first) >= 0:
            order = text_order(items[count - 1].key, item.key)
            if order > 0:
                with gil:
                    raise ValueError("the entries to put are not sorted")
            if item.shape.size or items[count - 1].shape.size:
                return OVERLAP
            count -= 1  # it has the same key
        items[count] = item
        count += 1
    return count + items_keep(items + count, old + at, old_count - at, deletes, &delete, delete_stop)


cdef inline Py_ssize_t items_keep(
    BlockItem* kept, const BlockItem* items, Py_ssize_t count, Entries deletes, Py_ssize_t* delete, Py_ssize_t delete_stop
) noexcept nogil:
    """Copy the items that are not deleted, and return their number. Advances `delete`."""
    cdef Py_ssize_t at = 0, stop, done = 0
    cdef BlockText key
    while at < count:
        stop = count
        if delete[0] < delete_stop:
            key = item_at(deletes, delete[0]).key
            stop = items_from(items, at, count, key)
        memcpy(kept + done, items + at, (stop - at) * sizeof(BlockItem))
        done, at = done + stop - at, stop
        if at < count:
            at += text_order(items[at].key, key) == 0
            delete[0] += 1
    return done


cdef inline size_t text_shared(BlockText x, BlockText y, size_t most) noexcept nogil:
    """Return the length of the common prefix, which is known to be at most `most`."""
    return common_prefix(x.data, y.data, min(most, y.size))


cdef int items_pack(
    Entries packed, BlockItem* items, Py_ssize_t count, BlockText low, BlockText high, size_t size
) except -1 nogil:
    cdef Py_ssize_t first = 0, number
    cdef size_t total = 0, shared = items[0].key.size if count else 0, fewer, more, bound
    cdef size_t shapes = 0, with_shape  # bytes of the block's shapes
    for number in range(count):
        more = 4 + items[number].key.size + items[number].value.size
        bound = high.size if number == count - 1 else items[number].key.size
        fewer = text_shared(items[first].key, items[number].key, shared)
        with_shape = place_shape(items + first, number - first, shapes)
        if with_shape:
            bound += with_shape + 2 * (number + 1 - first)
        if number > first and BLOCK_FIXED + low.size + bound + total + more - (number - first) * fewer > size:
            block_encode(packed, items + first, number - first, low, items[number - 1].key, shared, total, shapes)
            low, first, total, fewer = items[number - 1].key, number, 0, items[number].key.size
            with_shape = place_shape(items + first, 0, 0)
        total, shared, shapes = total + more, fewer, with_shape
    return block_encode(packed, items + first, count - first, low, high, shared, total, shapes)


cdef inline size_t place_shape(BlockItem* items, Py_ssize_t number, size_t shapes) noexcept nogil:
    """Set the `place` of a block's item. `shapes` is the bytes of the shapes before it; return those with its own."""
    cdef BlockItem* item = items + number
    cdef Py_ssize_t other
    if not item.shape.size:
        return shapes
    for other in range(number - 1, -1, -1):
        if items[other].shape.size == item.shape.size and (
            items[other].shape.data == item.shape.data or not text_order(items[other].shape, item.shape)
        ):
            item.place = items[other].place
            return shapes
    item.place = shapes
    return shapes + 2 + item.shape.size


cdef size_t put_shapes(unsigned char* block, const BlockItem* items, size_t count) noexcept nogil:
    """Write a block's shapes, and return where they end."""
    cdef size_t first = BLOCK_FIXED + 6 * count, end = first, number
    cdef const BlockItem* item
    for number in range(count):
        item = &items[number]
        set16(block + BLOCK_FIXED + 4 * count + 2 * number, first + item.place if item.shape.size else 0)
        if item.shape.size and first + item.place == end:
            set16(block + end, item.shape.size)
            memcpy(block + end + 2, item.shape.data, item.shape.size)
            end += 2 + item.shape.size
    return end


cdef inline size_t block_put(unsigned char* block, size_t number, size_t at, const unsigned char* data, size_t size) noexcept nogil:
    set16(block + BLOCK_HEAD + 2 * number, at)
    copy_short(block + at, data, size)
    return at + size


cdef int block_encode(
    Entries packed, const BlockItem* items, size_t count, BlockText low, BlockText high, size_t shared, size_t total,
    size_t shapes,
) except -1 nogil:
    """Add a block under the key `high`. `total` is the size of the entries with their offsets and full keys."""
    cdef Fresh fresh
    if shapes:
        total += shapes + 2 * count
    packed.make(high.size, BLOCK_FIXED + low.size + high.size + shared + total - count * shared, &fresh)
    memcpy(fresh.key, high.data, high.size)
    cdef unsigned char* data = fresh.value
    cdef size_t at = put_shapes(data, items, count) if shapes else BLOCK_FIXED + 4 * count, number, covered
    set16(data + 4, count)
    at = block_put(data, LOW_STRING, at, low.data, low.size)
    at = block_put(data, HIGH_STRING, at, high.data, high.size)
    at = block_put(data, PREFIX_STRING, at, items[0].key.data if count else low.data, shared)
    for number in range(count):
        at = block_put(data, KEY_STRINGS + number, at, items[number].key.data + shared, items[number].key.size - shared)
    covered = at
    cdef BlockText stretch = text_from(data, 0)  # values that were adjacent in their old block are copied at once
    for number in range(count):
        if items[number].value.data != stretch.data + stretch.size:
            set_text(data + at - stretch.size, stretch)
            stretch = text_from(items[number].value.data, 0)
        set16(data + BLOCK_HEAD + 2 * (KEY_STRINGS + count + number), at)
        stretch.size += items[number].value.size
        at += items[number].value.size
    set_text(data + at - stretch.size, stretch)
    set32(data, crc32(0, data + 4, covered - 4))
    return 0
