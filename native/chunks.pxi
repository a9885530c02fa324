# Receiving a chunk (`part`): validating it in one pass, remapping its actors, and merging it with local rows.

cdef enum:
    MERGED_ROWS = 512  # rows that are looked up and then merged, while they are in the processor's cache


def part_check(
    Py_ssize_t count, bytes keys not None, bytes images not None, actors, uint64_t stamp_last, Py_ssize_t depth_max,
    Py_ssize_t bytes_max,
):
    """Validate every byte of a chunk like `rows_unpack`. Raises ValueError.

    Returns:

    - for each actor in the chunk's table, the highest seq in any row (0 if none);
    - the indexes of the rows that need a full check, because the kernel cannot confirm that values and elements are
      canonical, that a G-Counter only grows, or that timestamps (`stamp_last`), nesting (`depth_max`) and sizes
      (`bytes_max`) are within their limits;
    - the first and the last row key, without a cell's actor;
    - whether the keys are strictly ascending, which rules out duplicates.
    """
    cdef Cursor cursor = over(keys, 0), column = over(images, 0)
    cdef Buffer key
    cdef Place place
    cdef Image row
    cdef Walk walk
    cdef uint64_t table = u64(actors), length
    cdef uint64_t* last = <uint64_t*>PyMem_Calloc(<size_t>table + 1, sizeof(uint64_t))
    cdef Py_ssize_t number, start
    cdef bytes first = b"", final = b""
    cdef list unclear = []
    cdef bint ascending = True
    if last == NULL:
        raise MemoryError
    open_buffer(&key)
    try:
        for number in range(count):
            if not follow_key(&cursor, &key):
                ascending = False
            place_key(key.data, key.size, &place)
            start = column.at
            take(&column, &length)
            if length > <uint64_t>(column.end - column.at):
                fail(b"image is cut off", start)
            parse_register(column.data + column.at, <Py_ssize_t>length, &row)
            column.at += <Py_ssize_t>length
            fit_row(key.data, key.size, place.kind, &row, table)
            walk = walk_context(&row)
            while step(&walk):
                if last[walk.actor] < walk.seq:
                    last[walk.actor] = walk.seq
            if not is_clear(key.data, key.size, &place, &row, stamp_last, depth_max, bytes_max):
                unclear.append(number)
            if number == 0:
                first = stem_of(&key, place.kind)
        if count > 0:
            final = stem_of(&key, place.kind)
        if cursor.at != cursor.end:
            fail(b"trailing bytes", cursor.at)
        if column.at != column.end:
            fail(b"trailing bytes", column.at)
        return [last[number] for number in range(<Py_ssize_t>table)], unclear, first, final, bool(ascending)
    finally:
        close_buffer(&key)
        PyMem_Free(last)


def records_check(bytes column not None, Py_ssize_t actors, uint64_t stamp_last, Py_ssize_t bytes_max):
    """Like `part_check`, for the `records` column. Raises ValueError.

    Returns the highest seq of each actor, the values that need a full check, and the number and the unpacked size of
    the rows that the records stand for.
    """
    cdef _ColumnRecords each = _ColumnRecords(column)
    cdef Field fields[SENT_FIELDS_MAX]  # the next record usually has the same names, which then need no check
    cdef Fields walk
    cdef Py_ssize_t number, known = 0, count = 0, size = 0
    cdef bint has_known_names
    cdef list last = [0] * actors, unclear = []
    while each.advance(&walk):
        if walk.actor >= <uint64_t>len(last) or walk.field.stamp > stamp_last or walk.left > SENT_FIELDS_MAX:
            fail_record()
        if map_prefix_size(walk.prefix) != walk.prefix.size or not is_valid_name(walk.prefix.data, walk.prefix.size - 2):
            fail_record()
        number, has_known_names = 0, walk.left == <uint64_t>known
        while next_field(&walk):
            has_known_names = has_known_names and text_order(fields[number].name, walk.field.name) == 0
            fields[number] = walk.field
            number += 1
            size += walk.prefix.size + walk.field.name.size + 2 + field_row_size(&walk)
            if not is_plain(walk.field.payload.data, walk.field.payload.size, bytes_max):
                unclear.append(block_bytes(walk.field.payload))
        if not (has_known_names or has_valid_names(fields, number)):
            fail_record()
        known, count = number, count + number
        if walk.field.seq > <uint64_t>last[walk.actor]:
            last[walk.actor] = walk.field.seq
    return last, unclear, count, size


cdef inline bint is_valid_name(const unsigned char* name, size_t size) noexcept:
    return size <= NAME_MAX and memchr(name, 0, size) == NULL and is_utf8(name, name + size)


cdef bint has_valid_names(const Field* fields, Py_ssize_t count) noexcept:
    """Return whether up to SENT_FIELDS_MAX fields have names that are valid and distinct."""
    cdef Field ordered[SENT_FIELDS_MAX]
    cdef Py_ssize_t at
    memcpy(ordered, fields, count * sizeof(Field))
    qsort(ordered, count, sizeof(Field), by_name)
    for at in range(count):
        if not is_valid_name(ordered[at].name.data, ordered[at].name.size) or (at and by_name(&ordered[at - 1], &ordered[at]) == 0):
            return False
    return True


def part_distinct(Py_ssize_t count, bytes images not None, bytes records not None=b""):
    """Return whether no dot belongs to more than one row, given these columns of a validated chunk."""
    cdef Cursor column = over(images, 0)
    cdef Cursor image
    cdef Buffer dots
    cdef Image row
    cdef Walk walk
    cdef uint64_t length, actor, seq
    cdef Py_ssize_t number, start
    if not records and winners_ascend(count, images):
        return True
    open_buffer(&dots)
    try:
        for number in range(count):
            start = column.at
            take(&column, &length)
            if length > <uint64_t>(column.end - column.at):
                fail(b"image is cut off", start)
            image.data, image.at, image.end = column.data + column.at, 0, <Py_ssize_t>length
            column.at += <Py_ssize_t>length
            parse_head(&image, &row)
            if row.kind == LATEST:  # only the winner, which follows the context
                parse_dot(&image, False, 0, &actor, &seq)
                put_dot(&dots, actor, seq)
                continue
            walk = walk_context(&row)
            while step(&walk):
                put_dot(&dots, walk.actor, walk.seq)
        if records:
            put_record_dots(&dots, records)
        return are_distinct(<Entry*>dots.data, dots.size // <Py_ssize_t>sizeof(Entry))
    finally:
        close_buffer(&dots)


cdef int put_record_dots(Buffer* dots, bytes records) except -1:
    cdef _ColumnRecords each = _ColumnRecords(records)
    cdef Fields walk
    while each.advance(&walk):
        while next_field(&walk):
            put_dot(dots, walk.actor, walk.field.seq)
    return 0


cdef bint winners_ascend(Py_ssize_t count, bytes images) noexcept:
    """Return whether all rows are registers with one event each, at ascending seqs. That needs no list of dots."""
    cdef const unsigned char* at = <const unsigned char*>PyBytes_AS_STRING(images)
    cdef const unsigned char* end = at + PyBytes_GET_SIZE(images)
    cdef const unsigned char* after
    cdef const unsigned char* dot
    cdef uint64_t length, actor, seq, previous = 0
    cdef Py_ssize_t size
    for _ in range(count):
        if not try_varint(&at, end, &length) or length > <uint64_t>(end - at) or length < 2:
            return False
        if at[0] != LATEST or at[1] != 1:
            return False
        after = at + length
        at += 2
        dot = at
        if not (try_varint(&at, after, &actor) and try_varint(&at, after, &seq)):
            return False
        size = at - dot
        if actor > ACTOR_MAX or seq <= previous or after - at < size or memcmp(dot, at, size):
            return False
        previous, at = seq, after
    return True


cdef inline int put_dot(Buffer* out, uint64_t actor, uint64_t seq) except -1:
    cdef Entry dot
    dot.head = seq
    dot.at = actor
    dot.key = dot.value = 0
    reserve(out, sizeof(Entry))
    put_bytes(out, <const unsigned char*>&dot, sizeof(Entry))
    return 0


cdef bint are_distinct(Entry* dots, Py_ssize_t count) noexcept nogil:
    cdef Py_ssize_t number
    cdef bint ascending = True
    for number in range(1, count):
        ascending = ascending and by_dot(&dots[number - 1], &dots[number]) < 0
    if ascending:
        return True
    if count < FEW or not sort_heads(dots, count):
        qsort(dots, <size_t>count, sizeof(Entry), by_dot)
    else:
        sort_ties(dots, count, by_dot)
    for number in range(1, count):
        if by_dot(&dots[number - 1], &dots[number]) == 0:
            return False
    return True


cdef int by_dot(const void* x, const void* y) noexcept nogil:
    cdef const Entry* a = <const Entry*>x
    cdef const Entry* b = <const Entry*>y
    if a.head != b.head:
        return 1 if a.head > b.head else -1
    return (a.at > b.at) - (a.at < b.at)


cdef bytes stem_of(Buffer* key, int kind):
    return PyBytes_FromStringAndSize(<const char*>key.data, key.size - TAIL if kind == CELL else key.size)


cdef int follow_key(Cursor* cursor, Buffer* key) except -1:
    """Replace the previous key with the one at the cursor. Returns whether the new key is greater."""
    cdef Py_ssize_t same
    cdef uint64_t shared, rest
    cdef const unsigned char* data
    cdef int order
    shared = next_lengths(cursor, key.size, &rest)
    data = cursor.data + cursor.at
    same = min(key.size - <Py_ssize_t>shared, <Py_ssize_t>rest)
    order = memcmp(data, key.data + shared, <size_t>same) if same else 0
    if order == 0:
        order = 1 if <Py_ssize_t>(shared + rest) > key.size else -1
    key.size = <Py_ssize_t>shared
    reserve(key, <Py_ssize_t>rest)
    put_bytes(key, data, <Py_ssize_t>rest)
    cursor.at += <Py_ssize_t>rest
    return order > 0


cdef bint is_clear(
    const unsigned char* key, Py_ssize_t size, const Place* place, const Image* row, uint64_t stamp_last,
    Py_ssize_t depth_max, Py_ssize_t bytes_max,
) noexcept nogil:
    cdef Walk walk
    if place.fields > depth_max or is_extension(key[place.at]):
        return False
    if row.kind == PRESENCE:
        return key[place.at] == c"f" or is_plain(key + place.at + 1, size - place.at - 1, bytes_max)
    if row.kind == VALUES:
        walk = walk_live(row)
        while step(&walk):
            if not is_plain(walk.payload, walk.length, bytes_max):
                return False
        return True
    if row.kind == LATEST:
        if row.latest.stamp > stamp_last:
            return False
        return row.latest.deleted or is_plain(row.latest.payload, row.latest.length, bytes_max)
    return key[place.at] == c"p" or row.cell.n == 0


cdef bint is_plain(const unsigned char* value, Py_ssize_t size, Py_ssize_t bytes_max) noexcept nogil:
    """Return whether `value` is canonical MessagePack for None, a bool, a number, a string or bytes."""
    cdef unsigned char tag
    cdef int width
    cdef uint64_t number
    if size <= 0 or size > bytes_max:
        return False
    tag = value[0]
    if tag < 0x80 or tag >= 0xE0 or tag == 0xC0 or tag == 0xC2 or tag == 0xC3:
        return size == 1
    if 0xA0 <= tag <= 0xBF:
        return size == tag - 0xA0 + 1 and is_utf8(value + 1, value + size)
    width = width_of(tag)
    if width == 0 or size < 1 + width:
        return False
    number = big(value + 1, width)
    if tag <= 0xC6 or tag >= 0xD9:
        if number != <uint64_t>(size - 1 - width) or number < (0 if tag == 0xC4 else 32 if tag == 0xD9 else least_of(width)):
            return False
        return tag <= 0xC6 or is_utf8(value + 1 + width, value + size)
    if size != 1 + width:
        return False
    if tag == 0xCB:  # neither -0.0 nor a NaN
        return number != <uint64_t>1 << 63 and (number & COUNT_MAX) <= <uint64_t>0x7FF << 52
    if tag <= 0xCF:
        return number >= (128 if width == 1 else least_of(width))
    # Canonical only if it is too negative for the next shorter form. Sign-extend it and compare.
    number |= ~<uint64_t>0 << (8 * width - 1) if number >> (8 * width - 1) & 1 else 0
    return <int64_t>number < (-32 if width == 1 else -(<int64_t>1 << (4 * width - 1)))


cdef inline int width_of(unsigned char tag) noexcept nogil:
    """Return the width of the length or number after a lead byte; 0 if it has none or is not a scalar."""
    if tag == 0xC4 or tag == 0xCC or tag == 0xD0 or tag == 0xD9:
        return 1
    if tag == 0xC5 or tag == 0xCD or tag == 0xD1 or tag == 0xDA:
        return 2
    if tag == 0xC6 or tag == 0xCE or tag == 0xD2 or tag == 0xDB:
        return 4
    if tag == 0xCB or tag == 0xCF or tag == 0xD3:
        return 8
    return 0


cdef inline uint64_t least_of(int width) noexcept nogil:
    """Return the smallest number that does not fit in half of `width` bytes."""
    return <uint64_t>1 << 4 * width


cdef inline uint64_t big(const unsigned char* at, int width) noexcept nogil:
    cdef uint64_t value = 0
    cdef int number
    for number in range(width):
        value = value << 8 | at[number]
    return value


def part_rows(Py_ssize_t count, bytes keys not None, bytes images not None, list mapping not None):
    """Return the rows of a validated chunk as Entries, with actor positions remapped to local indexes."""
    cdef Cursor cursor = over(keys, 0), column = over(images, 0)
    cdef Buffer key, moved
    cdef Image row
    cdef uint64_t length
    cdef Py_ssize_t number, start
    cdef Entries rows = Entries()
    open_buffer(&key)
    open_buffer(&moved)
    try:
        rows.expect(min(count, cursor.end), column.end + 4 * cursor.end)
        for number in range(count):
            follow_key(&cursor, &key)
            start = column.at
            take(&column, &length)
            if length > <uint64_t>(column.end - column.at):
                fail(b"image is cut off", start)
            move_row(&moved, column.data + column.at, <Py_ssize_t>length, &row, mapping)
            column.at += <Py_ssize_t>length
            put_pair(rows, text_from(key.data, key.size), text_from(moved.data, moved.size))
            if row.kind == CELL:
                move_tail(rows.data + rows.entries[number].at, key.size, mapping)
        if cursor.at != cursor.end:
            fail(b"trailing bytes", cursor.at)
        if column.at != column.end:
            fail(b"trailing bytes", column.at)
        return rows
    finally:
        close_buffer(&key)
        close_buffer(&moved)


def rows_merge(BucketState bucket, Entries incoming not None, dict clock not None, ids, uint64_t alarm):
    """Apply `row_join` to the incoming rows and those of a bucket (None: an empty one), without changing it.

    Needs the store's lock. Raises RowDamaged. It makes objects only for what the memtable is going to keep. Returns:

    - the keys, new versions and previous versions of the rows that change;
    - how many of those are registers whose incoming timestamp exceeds `alarm`;
    - for each changed register with a conflict (`row_conflict`), its index in those lists and in `incoming`, as a flat
      sequence;
    - the key and both versions of changed rows that suggest equivocation: one dot with two contents, or an actor that
      regresses;
    - the incoming tombstones that find no row and are not stored.
    """
    cdef Py_ssize_t number, at, skewed = 0
    cdef Py_ssize_t[2] places
    cdef list changed = untracked([]), images = untracked([]), before = untracked([]), suspects = [], unstored = []
    cdef list keys = None, current = None
    cdef bytes old, new
    cdef BlockText image
    cdef Buffer conflicts
    cdef Image cur, inc
    cdef Known known
    open_known(&known, clock)
    open_buffer(&conflicts)
    try:
        for number in range(incoming.size):
            at = number % MERGED_ROWS
            if at == 0:
                keys = keys_shared(incoming, number, number + MERGED_ROWS, {} if bucket is None else bucket.active.loose)
                current = [None] * len(keys) if bucket is None else layer_find(bucket, keys)
            old, image = current[at], value_in(incoming, number)
            parse_register(image.data, image.size, &inc)
            new = join_row(old, &cur, &inc, &known, ids)
            if new is None:
                if old is None and dead(&inc):
                    unstored.append(image_bytes(&inc))
                continue
            skewed += inc.kind == LATEST and inc.latest.stamp > alarm
            if old is not None and conflict(&cur, &inc):
                places[0], places[1] = PyList_GET_SIZE(changed), number
                reserve(&conflicts, sizeof(places))
                put_bytes(&conflicts, <const unsigned char*>places, sizeof(places))
            if old is not None and is_suspect(&cur, &inc):
                suspects.append((keys[at], old, image_bytes(&inc)))
            changed.append(keys[at])
            images.append(new)
            before.append(old)
        clashes = memoryview(taken(&conflicts)).cast("n") if conflicts.size else ()
        return changed, images, before, skewed, clashes, suspects, unstored
    finally:
        close_buffer(&conflicts)


cdef list keys_shared(Entries entries, Py_ssize_t start, Py_ssize_t stop, dict rows):
    """Return the keys at indexes range(start, stop). Most that `rows` has already are its own objects."""
    cdef Py_hash_t hashes[DICT_PROBES]
    cdef unsigned char which[DICT_PROBES]
    cdef const dict_entry* found[DICT_PROBES]
    cdef Py_ssize_t at, count
    cdef BlockText key
    cdef bint probed
    cdef list keys = untracked([])
    stop = min(stop, entries.size)
    while start < stop:
        count = min(<Py_ssize_t>DICT_PROBES, stop - start)
        for at in range(count):
            key = key_in(entries, start + at)
            hashes[at], which[at] = bytes_hash(key.data, key.size), <unsigned char>at
        probed = dict_probe(<PyObject*>rows, hashes, which, count, found)
        for at in range(count):  # creating bytes runs no Python code, so the dict's entries stay valid
            key = key_in(entries, start + at)
            if probed and found[at] != NULL and is_owned_bytes(found[at].key) and not text_order(text_in(found[at].key), key):
                keys.append(<object>found[at].key)
            else:
                keys.append(block_bytes(key))
        start += count
    return keys


cdef bint is_suspect(const Image* mine, const Image* theirs) noexcept nogil:
    """Return whether one dot has two contents, or an actor regresses."""
    cdef const Image* older = mine if mine_is_older(mine, theirs) else theirs
    cdef const Image* newer = theirs if older is mine else mine
    cdef Walk one, other
    cdef bint differs = False
    if mine.kind == LATEST:
        if mine.latest.actor != theirs.latest.actor:
            return False
        if mine.latest.seq != theirs.latest.seq:
            return older.latest.stamp >= newer.latest.stamp
        return (
            mine.latest.stamp != theirs.latest.stamp or mine.latest.expiry != theirs.latest.expiry
            or mine.latest.deleted != theirs.latest.deleted
            or differ(mine.latest.payload, mine.latest.length, theirs.latest.payload, theirs.latest.length)
        )
    if mine.kind == CELL:
        if older.cell.seq == newer.cell.seq and (
            older.cell.start != newer.cell.start or older.cell.p != newer.cell.p or older.cell.n != newer.cell.n
        ):
            return True
        if older.cell.start == newer.cell.start and (newer.cell.p < older.cell.p or newer.cell.n < older.cell.n):
            return True
        return older.cell.base_seq > 0 and older.cell.base_seq == newer.cell.base_seq and (
            older.cell.base_p != newer.cell.base_p or older.cell.base_n != newer.cell.base_n
        )
    if mine.kind != VALUES or mine.lives != theirs.lives:
        return False
    one, other = walk_live(mine), walk_live(theirs)
    while step(&one) and step(&other):
        if one.actor != other.actor or one.seq != other.seq:
            return False
        if differ(one.payload, one.length, other.payload, other.length):
            differs = True
    return differs


cdef inline bint mine_is_older(const Image* mine, const Image* theirs) noexcept nogil:
    if mine.kind == LATEST:
        return mine.latest.seq <= theirs.latest.seq
    return mine.kind != CELL or mine.cell.seq <= theirs.cell.seq


cdef inline bint differ(
    const unsigned char* one, Py_ssize_t size, const unsigned char* other, Py_ssize_t length
) noexcept nogil:
    return size != length or (size > 0 and memcmp(one, other, <size_t>size) != 0)


cdef enum:
    AHEAD = 8  # prefetch distance, in rows


def pairs_pack(list keys not None, list images not None, bytes head not None=b"", dict records=None):
    """Append key, row, key, row, ... to `head` as MessagePack array items. None marks a row that was removed.

    Packed `records` follow the rows, in the same form.
    """
    cdef Py_ssize_t number, count = PyList_GET_SIZE(keys), size = PyBytes_GET_SIZE(head)
    cdef bytes key, image, out
    cdef Buffer window
    if PyList_GET_SIZE(images) != count:
        raise ValueError("lists differ in length")
    for number in range(count):
        if number + AHEAD < count:
            hint_object(PyList_GET_ITEM(keys, number + AHEAD))
            hint_object(PyList_GET_ITEM(images, number + AHEAD))
        key = keys[number]
        image = images[number]
        size += binary_size(key) + (1 if image is None else binary_size(image))
    if records is not None:
        for key, image in records.items():
            size += binary_size(key) + binary_size(image)
    out = PyBytes_FromStringAndSize(NULL, size)
    window.data = <unsigned char*>PyBytes_AS_STRING(out)
    window.size = 0
    window.room = size
    put_bytes(&window, <const unsigned char*>PyBytes_AS_STRING(head), PyBytes_GET_SIZE(head))
    for number in range(count):
        key = keys[number]
        image = images[number]
        put_binary(&window, key)
        if image is None:
            put_byte(&window, 0xC0)
        else:
            put_binary(&window, image)
    if records is not None:
        for key, image in records.items():
            put_binary(&window, key)
            put_binary(&window, image)
    return out


cdef inline Py_ssize_t binary_size(bytes data) except -1:
    """Return the number of bytes that `put_binary` writes."""
    cdef Py_ssize_t size
    if data is None:
        raise TypeError("row key must be bytes")
    size = PyBytes_GET_SIZE(data)
    return size + (2 if size <= 0xFF else 3 if size <= 0xFFFF else 5)
