# Packed entries: adjacent entries of the row table that belong to the fields of one map, stored as one.
#
# A packed entry is only an encoding. Readers get the entries that it stands for, byte for byte, and no other entry lies
# between them. It has the key of the last of them, a *shape* that names the fields, and a value:
#
#     shape := u8 kind; n x (field name, NUL)
#     value := u32 crc of (key, shape, body); body
#
# A field's row key is a *stem* (the map's prefix), its name, NUL and `l`. There are two kinds:
#
#     1  Rows: live registers that one actor has written, in key order. The stem is taken from the key.
#        body := varint actor, seq, stamp; n x (varint more seq, varint more stamp, varint len, payload)
#     2  Event log: consecutive events of one actor.
#        body := the stem
#
# Each number is below 2^63. If a value fails its checksum, every entry that it stands for fails its own, and so is
# quarantined like any corrupt row. Their keys are not lost, because the block's checksum covers the shape.
#
# A commit can put a packed entry as it is. Its value is then `u32 length of the shape; 0xff; shape; value`, which no
# row and no log entry can be. No other change of that commit may have a key from its first to its last.

cdef enum:
    OF_ROWS = 1
    OF_LOG = 2
    FIELDS_MAX = 64
    WEIGHT_MAX = 1300
    FIELD_WEIGHT = 4
    FIELD_KEY_MAX = 490
    SHAPE_MAX = 2048
    PACKED_PUT = 0xFF
    PUT_HEAD = 5  # bytes of a packed put before its shape
    UNCHECKED = -1


cdef struct Field:
    BlockText name
    uint64_t seq
    uint64_t stamp
    BlockText payload


cdef struct Owner:
    int kind
    uint32_t bucket
    uint64_t actor
    BlockText stem


cdef struct Shape:
    # The shape that was read last. Adjacent entries mostly have the same.
    BlockText text  # empty: none
    Field fields[FIELDS_MAX]  # only their names are set
    Py_ssize_t count
    size_t longest  # of the names


cdef struct Opened:
    # A packed entry that is being read. It points into the entry's memory.
    BlockItem item
    Field fields[FIELDS_MAX]  # only their names are set until `is_intact` has read the value
    Py_ssize_t count
    uint64_t actor
    int intact  # or UNCHECKED


cdef inline BlockText text_from(const unsigned char* data, size_t size) noexcept nogil:
    cdef BlockText text
    text.data, text.size = data, size
    return text


cdef inline void copy_short(unsigned char* to, const unsigned char* data, size_t size) noexcept nogil:
    """Like memcpy, but without a call for the few bytes of most names and values."""
    if size > 64:
        memmove(to, data, size)  # GCC turns a memcpy of a bounded size into `rep movs`, which is slow to start
    elif size > 32:
        memcpy(to, data, 32)
        memcpy(to + size - 32, data + size - 32, 32)
    elif size >= 16:
        memcpy(to, data, 16)
        memcpy(to + size - 16, data + size - 16, 16)
    elif size >= 8:
        memcpy(to, data, 8)
        memcpy(to + size - 8, data + size - 8, 8)
    elif size >= 4:
        memcpy(to, data, 4)
        memcpy(to + size - 4, data + size - 4, 4)
    elif size:
        to[0], to[size // 2], to[size - 1] = data[0], data[size // 2], data[size - 1]


cdef inline unsigned char* set_text(unsigned char* at, BlockText text) noexcept nogil:
    """Write a few bytes, and return where they end."""
    copy_short(at, text.data, text.size)
    return at + text.size


cdef inline void put_short(Buffer* out, const unsigned char* data, size_t size) noexcept nogil:
    copy_short(out.data + out.size, data, size)
    out.size += size


cdef inline int name_order(BlockText x, BlockText y) noexcept nogil:
    """Like `text_order`, for names, which mostly differ in their first byte."""
    return <int>x.data[0] - <int>y.data[0] if x.size and y.size and x.data[0] != y.data[0] else text_order(x, y)


cdef inline bint take_text(const unsigned char** at, const unsigned char* end, BlockText* text) noexcept nogil:
    """Read bytes that follow their length, and advance `at`. Returns False if they are cut off."""
    cdef uint64_t size
    if not try_varint(at, end, &size) or size > <uint64_t>(end - at[0]):
        return False
    text[0] = text_from(at[0], size)
    at[0] += size
    return True


cdef inline uint32_t get_big32(const unsigned char* at) noexcept nogil:
    return <uint32_t>at[0] << 24 | <uint32_t>at[1] << 16 | <uint32_t>at[2] << 8 | at[3]


cdef inline uint64_t seq_of_log_key(const unsigned char* key) noexcept nogil:
    return <uint64_t>get_big32(key + 8) << 32 | get_big32(key + 12)


cdef inline void set_log_seq(unsigned char* key, uint64_t seq) noexcept nogil:
    big32(key + 8, <uint32_t>(seq >> 32))
    big32(key + 12, <uint32_t>(seq & <uint64_t>0xFFFFFFFF))


cdef inline size_t set_field_key(unsigned char* at, BlockText stem, BlockText name) noexcept nogil:
    """Write the key of a field's register, and return its size."""
    copy_short(at, stem.data, stem.size)
    copy_short(at + stem.size, name.data, name.size)
    at[stem.size + name.size] = 0
    at[stem.size + name.size + 1] = c"l"
    return stem.size + name.size + 2


cdef inline size_t register_size(uint64_t actor, const Field* field) noexcept nogil:
    cdef size_t dot = varint_size(actor) + varint_size(field.seq)
    return 3 + 2 * dot + varint_size(field.stamp) + varint_size(field.payload.size) + field.payload.size


cdef inline void set_register(unsigned char* at, uint64_t actor, const Field* field) noexcept nogil:
    """Write the `register_size` bytes of a field's encoded row."""
    cdef Buffer out
    out.data, out.size = at, 0
    put_byte(&out, LATEST)
    put_byte(&out, 1)
    put(&out, actor)
    put(&out, field.seq)
    put(&out, actor)
    put(&out, field.seq)
    put(&out, field.stamp)
    put_byte(&out, 0)
    put(&out, field.payload.size)
    put_short(&out, field.payload.data, field.payload.size)


cdef inline uint32_t row_crc(BlockText key, BlockText value) noexcept nogil:
    return crc32(crc32(0, key.data, key.size), value.data + 4, value.size - 4)


cdef inline bint is_plain_row(BlockText key, BlockText value) noexcept nogil:
    """Return whether an entry of the rows is intact and has no long key."""
    return key.size >= PREFIX and value.size >= 6 and value.data[4] == 0 and get32(value.data) == row_crc(key, value)


cdef inline uint32_t log_crc(BlockText key, BlockText value) noexcept nogil:
    return crc32(crc32(crc32(0, key.data, key.size), key.data, PREFIX), value.data + 4, value.size - 4)


cdef inline uint32_t packed_crc(const BlockItem* item) noexcept nogil:
    cdef uint32_t crc = crc32(crc32(0, item.key.data, item.key.size), item.shape.data, item.shape.size)
    return crc32(crc, item.value.data + 4, item.value.size - 4)


# -- packing


cdef inline size_t weight_of(const Field* field, int kind) noexcept nogil:
    return FIELD_WEIGHT + field.name.size + (field.payload.size if kind == OF_ROWS else 0)


cdef inline Py_ssize_t portion_of(const Field* fields, Py_ssize_t count, int kind) noexcept nogil:
    """Return how many of the fields go into the first packed entry."""
    cdef size_t weight = 0
    cdef Py_ssize_t number
    for number in range(count):
        weight += weight_of(&fields[number], kind)
        if number and (number == FIELDS_MAX or weight > WEIGHT_MAX):
            return number
    return count


cdef int put_packed(Entries out, const Owner* owner, const Field* fields, Py_ssize_t count) except -1 nogil:
    """Add the put of one packed entry."""
    cdef const Field* field
    cdef uint64_t seq = fields[0].seq, stamp = fields[0].stamp
    cdef size_t key = LOG_KEY, shape = 1 + count, body_max = owner.stem.size
    cdef Py_ssize_t number
    cdef Fresh fresh
    for number in range(count):
        shape += fields[number].name.size
    if owner.kind == OF_ROWS:
        key = PREFIX + owner.stem.size + fields[count - 1].name.size + 2
        body_max = 3 * VARINT_MAX * (1 + count)
        for number in range(count):
            seq, stamp = min(seq, fields[number].seq), min(stamp, fields[number].stamp)
            body_max += fields[number].payload.size
    out.make(key, PUT_HEAD + shape + 4 + body_max, &fresh)
    big32(fresh.key, owner.bucket)
    set32(fresh.value, <uint32_t>shape)
    fresh.value[4], fresh.value[PUT_HEAD] = PACKED_PUT, owner.kind
    cdef unsigned char* at = fresh.value + PUT_HEAD + 1
    for number in range(count):
        at = set_text(at, fields[number].name)
        at[0] = 0
        at += 1
    cdef unsigned char* body = at + 4
    if owner.kind == OF_LOG:
        big32(fresh.key + PREFIX, <uint32_t>owner.actor)
        set_log_seq(fresh.key, fields[count - 1].seq)
        at = set_text(body, owner.stem)
    else:
        set_field_key(fresh.key + PREFIX, owner.stem, fields[count - 1].name)
        at = set_varint(set_varint(set_varint(body, owner.actor), seq), stamp)
        for number in range(count):
            field = &fields[number]
            at = set_varint(set_varint(at, field.seq - seq), field.stamp - stamp)
            at = set_text(set_varint(at, field.payload.size), field.payload)
    out.cut_last(at)
    set32(body - 4, crc32(crc32(crc32(0, fresh.key, key), fresh.value + PUT_HEAD, shape), body, at - body))
    return 0


cdef Py_ssize_t items_pack_fields(BlockItem* items, Py_ssize_t count, Entries made) except -1 nogil:
    """Pack each run of fresh fields in place, and return the new number of items. `made` then owns the packed ones."""
    cdef Field fields[FIELDS_MAX]
    cdef Owner owner, other
    cdef Py_ssize_t at = 0, kept = 0, run
    cdef size_t weight
    made.size = made.used = 0
    while at < count:
        run = field_of(&items[at], &owner, fields)
        weight = weight_of(fields, owner.kind) if run else 0
        while run and run < FIELDS_MAX and at + run < count and field_of(&items[at + run], &other, &fields[run]):
            if other.kind != owner.kind or other.bucket != owner.bucket or other.actor != owner.actor:
                break
            if text_order(other.stem, owner.stem) or (owner.kind == OF_LOG and fields[run].seq != fields[0].seq + run):
                break
            weight += weight_of(&fields[run], owner.kind)
            if weight > WEIGHT_MAX:
                break
            run += 1
        items[kept] = items[at]
        if run > 1:
            put_packed(made, &owner, fields, run)
            items[kept].key.data = NULL  # filled in below, since `made` may still move
        at += max(run, 1)
        kept += 1
    run = 0
    for at in range(kept if made.size else 0):
        if items[at].key.data == NULL:
            items[at] = split_put(item_at(made, run))
            run += 1
    return kept


cdef inline bint field_of(const BlockItem* item, Owner* owner, Field* field) noexcept nogil:
    """Return whether an item is fresh, intact and can be packed. If so, split it."""
    cdef BlockText key = item.key, value = item.value
    if not item.fresh or item.shape.size or key.size < PREFIX or value.size < 4:
        return False
    if split_field_key(text_from(key.data + PREFIX, key.size - PREFIX), owner, field):
        if take_register(value, &owner.actor, field) and (
            item.source == OF_ROWS or get32(value.data) == row_crc(key, value)
        ):
            owner.kind, owner.bucket = OF_ROWS, get_big32(key.data)
            return True
    if key.size != LOG_KEY or not split_field_key(text_from(value.data + 4, value.size - 4), owner, field):
        return False
    owner.kind, owner.bucket, owner.actor = OF_LOG, get_big32(key.data), get_big32(key.data + PREFIX)
    field.seq, field.stamp, field.payload = seq_of_log_key(key.data), 0, text_from(NULL, 0)
    return item.source == OF_LOG or get32(value.data) == log_crc(key, value)


cdef inline bint split_field_key(BlockText rowkey, Owner* owner, Field* field) noexcept nogil:
    """Return whether this is the row key of a register in a map. If so, set the stem and the field's name."""
    cdef Py_ssize_t end = <Py_ssize_t>rowkey.size - 2, at = end - 1
    if not 4 <= rowkey.size <= FIELD_KEY_MAX or rowkey.data[end] or rowkey.data[end + 1] != c"l":
        return False
    if memchr(rowkey.data, 0, end) == NULL:
        return False
    while rowkey.data[at]:
        at -= 1
    if rowkey.data[at + 1] != c"m":
        return False
    owner.stem, field.name = text_from(rowkey.data, at + 2), text_from(rowkey.data + at + 2, end - at - 2)
    return True


cdef inline bint take_register(BlockText value, uint64_t* actor, Field* field) noexcept nogil:
    """Return whether a table value has a row that `set_register` would write. If so, read it."""
    cdef const unsigned char* end = value.data + value.size
    cdef const unsigned char* at
    cdef uint64_t winner, seq, flags, size
    if value.size < 7 or value.data[4] or value.data[5] != LATEST or value.data[6] != 1:
        return False
    at = value.data + 7
    if not (
        try_varint(&at, end, actor) and try_varint(&at, end, &field.seq) and try_varint(&at, end, &winner)
        and try_varint(&at, end, &seq) and try_varint(&at, end, &field.stamp) and try_varint(&at, end, &flags)
        and try_varint(&at, end, &size)
    ):
        return False
    field.payload = text_from(at, end - at)
    return winner == actor[0] and seq == field.seq and flags == 0 and size == field.payload.size


# -- unpacking


cdef Py_ssize_t shape_names(const BlockItem* item, Field* fields) noexcept nogil:
    """Set the names of a packed entry's fields, and return their number; 0 for an impossible shape."""
    cdef size_t longest
    cdef Py_ssize_t count = read_shape(item.shape, fields, &longest)
    return count if count and key_fits_shape(item, fields, count, longest) else 0


cdef inline Py_ssize_t read_shape(BlockText shape, Field* fields, size_t* longest) noexcept nogil:
    """The part of `shape_names` that does not depend on the entry's key. It also finds the size of the longest name."""
    cdef const unsigned char* at = shape.data + 1
    cdef const unsigned char* end = shape.data + shape.size
    cdef Py_ssize_t count = 0
    longest[0] = 0
    if shape.size < 2 or (end - 1)[0] or shape.data[0] not in (OF_ROWS, OF_LOG):
        return 0
    while at < end:
        if count == FIELDS_MAX:
            return 0
        fields[count].name = text_from(at, strlen(<const char*>at))
        if count and shape.data[0] == OF_ROWS and name_order(fields[count - 1].name, fields[count].name) >= 0:
            return 0
        longest[0] = max(longest[0], fields[count].name.size)
        at += fields[count].name.size + 1
        count += 1
    return count


cdef inline bint key_fits_shape(const BlockItem* item, const Field* fields, Py_ssize_t count, size_t longest) noexcept nogil:
    cdef BlockText key = item.key, last = fields[count - 1].name
    if item.shape.data[0] == OF_LOG:
        return key.size == LOG_KEY and seq_of_log_key(key.data) >= <uint64_t>(count - 1)
    if key.size < PREFIX + last.size + 2 or key.data[key.size - 1] != c"l":
        return False
    cdef size_t stem = key.size - last.size - 2
    return stem + longest + 2 <= BLOCK_KEY_MAX and memcmp(key.data + stem, last.data, last.size + 1) == 0


cdef inline size_t set_entry_key(
    unsigned char* at, const BlockItem* item, const Field* fields, Py_ssize_t count, Py_ssize_t number
) noexcept nogil:
    """Write the key of one of the `count` entries that a packed entry stands for, and return its size."""
    if item.shape.data[0] == OF_ROWS:
        return set_field_key(
            at, text_from(item.key.data, item.key.size - fields[count - 1].name.size - 2), fields[number].name
        )
    memcpy(at, item.key.data, LOG_KEY)
    set_log_seq(at, seq_of_log_key(item.key.data) - (count - 1 - number))
    return LOG_KEY


cdef int fail_malformed() except -1 with gil:
    raise ValueError(BLOCK_MALFORMED)


cdef int first_key(const BlockItem* item, unsigned char* room, BlockText* key) except -1 nogil:
    """Set `key` to the first key that an item stands for. It may be written to `room`, of BLOCK_KEY_MAX bytes."""
    cdef Field fields[FIELDS_MAX]
    cdef Py_ssize_t count
    key[0] = item.key
    if item.shape.size:
        count = shape_names(item, fields)
        if count == 0:
            return fail_malformed()
        key[0] = text_from(room, set_entry_key(room, item, fields, count, 0))
    return 0


cdef bint take_fields(BlockText value, uint64_t* actor, Field* fields, Py_ssize_t count) noexcept nogil:
    """Read the body of packed rows, and return whether it is well formed."""
    cdef const unsigned char* at = value.data + 4
    cdef const unsigned char* end = value.data + value.size
    cdef uint64_t seq, stamp, more_seq, more_stamp
    cdef Py_ssize_t number
    if not (try_varint(&at, end, actor) and try_varint(&at, end, &seq) and try_varint(&at, end, &stamp)):
        return False
    for number in range(count):
        if not (try_varint(&at, end, &more_seq) and try_varint(&at, end, &more_stamp)):
            return False
        if not take_text(&at, end, &fields[number].payload):
            return False
        fields[number].seq, fields[number].stamp = seq + more_seq, stamp + more_stamp
    return at == end


cdef inline bint open_packed(const BlockItem* item, Opened* opened) noexcept nogil:
    """Begin to read a packed entry. False: its shape is impossible."""
    opened.item, opened.count, opened.intact = item[0], shape_names(item, opened.fields), UNCHECKED
    return opened.count > 0


cdef inline bint is_intact(Opened* opened) noexcept nogil:
    """Return whether the value passes its checksum and is well formed. The first call reads it."""
    cdef const BlockItem* item = &opened.item
    if opened.intact == UNCHECKED:
        opened.intact = item.value.size >= 4 and get32(item.value.data) == packed_crc(item) and (
            item.shape.data[0] == OF_LOG or take_fields(item.value, &opened.actor, opened.fields, opened.count)
        )
    return opened.intact


cdef inline bint has_intact_rows(Opened* opened) noexcept nogil:
    return opened.item.shape.data[0] == OF_ROWS and is_intact(opened)


cdef inline size_t entry_size(Opened* opened, Py_ssize_t number) noexcept nogil:
    """Return the size of the value of one of the entries that a packed entry stands for."""
    if has_intact_rows(opened):
        return 5 + register_size(opened.actor, &opened.fields[number])
    return opened.item.value.size + opened.fields[number].name.size + 2 if is_intact(opened) else 1


cdef void set_entry_value(unsigned char* at, size_t size, Opened* opened, Py_ssize_t number, BlockText key) noexcept nogil:
    """Write that value. `size` is its `entry_size`, and `key` the entry's key."""
    cdef BlockText packed = opened.item.value
    if has_intact_rows(opened):
        at[4] = 0
        set_register(at + 5, opened.actor, &opened.fields[number])
        set32(at, row_crc(key, text_from(at, size)))
    elif is_intact(opened):
        set_field_key(at + 4, text_from(packed.data + 4, packed.size - 4), opened.fields[number].name)
        set32(at, log_crc(key, text_from(at, size)))
    else:
        at[0] = 0


cdef int item_unpack(const BlockItem* item, Entries out) except -1 nogil:
    """Add the entries that a packed entry stands for."""
    cdef Opened opened
    cdef unsigned char[BLOCK_KEY_MAX] room
    cdef BlockText key
    cdef Py_ssize_t number
    cdef size_t size
    cdef Fresh at
    if not open_packed(item, &opened):
        return fail_malformed()
    for number in range(opened.count):
        key = text_from(room, set_entry_key(room, item, opened.fields, opened.count, number))
        size = entry_size(&opened, number)
        out.make(key.size, size, &at)
        copy_short(at.key, room, key.size)
        set_entry_value(at.value, size, &opened, number, key)
    return 0


# -- puts


cdef inline BlockItem split_put(BlockItem item) noexcept nogil:
    """Return the packed entry in a put that has one."""
    item.shape = text_from(item.value.data + PUT_HEAD, get32(item.value.data))
    item.value = text_from(item.shape.data + item.shape.size, item.value.size - PUT_HEAD - item.shape.size)
    return item


cdef inline BlockItem item_of_put(
    Entries puts, Py_ssize_t number, Shape* known, unsigned char* room, BlockText* first
) noexcept nogil:
    """Return the item that a put stands for, and set `first` like `first_key`. `known` must come from the same puts."""
    cdef BlockItem item = item_at(puts, number)
    first[0] = item.key
    if item.value.size >= PUT_HEAD + 4 and item.value.data[4] == PACKED_PUT:
        take_packed_put(&item, known, room, first)
    return item


cdef inline void take_packed_put(BlockItem* item, Shape* known, unsigned char* room, BlockText* first) noexcept nogil:
    if not 0 < get32(item.value.data) <= min(<size_t>SHAPE_MAX, item.value.size - PUT_HEAD - 4):
        return
    cdef BlockItem packed = split_put(item[0])
    if packed.shape.size != known.text.size or memcmp(packed.shape.data, known.text.data, known.text.size):
        known.text, known.count = packed.shape, read_shape(packed.shape, known.fields, &known.longest)
    if known.count and key_fits_shape(&packed, known.fields, known.count, known.longest):
        packed.shape = known.text  # the same address spares `place_shape` a comparison
        item[0], first[0] = packed, text_from(room, set_entry_key(room, &packed, known.fields, known.count, 0))


cdef int unpack_puts(Entries puts, Py_ssize_t start, Py_ssize_t stop, Entries out) except -1 nogil:
    cdef unsigned char[BLOCK_KEY_MAX] room
    cdef BlockText first
    cdef Py_ssize_t number
    cdef BlockItem item
    cdef Shape known
    known.text.size = 0
    for number in range(start, stop):
        item = item_of_put(puts, number, &known, room, &first)
        if item.shape.size:
            item_unpack(&item, out)
        else:
            out.copy(puts, number, number + 1)
    return 0


def puts_overlap(Entries puts not None):
    """Return whether one of the sorted puts has a key from the first to the last key of another."""
    cdef unsigned char[BLOCK_KEY_MAX] room
    cdef BlockText first
    cdef Py_ssize_t number
    cdef Shape known
    known.text.size = 0
    for number in range(1, puts.size):
        item_of_put(puts, number, &known, room, &first)
        if text_order(item_at(puts, number - 1).key, first) >= 0:
            return True
    return False


def puts_unpack(Entries puts not None):
    """Return the puts in the same order, with each packed entry replaced by the entries that it stands for."""
    cdef Entries unpacked = Entries()
    unpack_puts(puts, 0, puts.size, unpacked)
    return unpacked
