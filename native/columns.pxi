# Packing rows into the two columns of a chunk, and unpacking them.
#
# The `images` column holds a varint length and the encoded row for each row. Within a chunk, actors are positions in
# the chunk's own actor table, so packing and remapping re-sort contexts and live dots.

cdef enum:
    STACK_DOTS = 16  # contexts up to this length are sorted without touching the heap
    ROWS_AHEAD = 8  # prefetch distance of `hint_pairs`


cdef struct Dot:
    uint64_t actor
    uint64_t seq
    const unsigned char* payload
    Py_ssize_t length


cdef struct Dots:
    Dot* items
    Py_ssize_t size
    Dot stack[16]


cdef inline void hint_pairs(list rows, Py_ssize_t number) noexcept:
    """Prefetch the (key, row) pairs that follow one. A sorted list has them scattered all over the heap."""
    cdef PyObject* pair
    if number + 2 * ROWS_AHEAD < PyList_GET_SIZE(rows):
        hint_object(PyList_GET_ITEM(rows, number + 2 * ROWS_AHEAD))
        pair = PyList_GET_ITEM(rows, number + ROWS_AHEAD)
        if type(<object>pair) is tuple and len(<tuple><object>pair) == 2:
            hint_object(PyTuple_GET_ITEM(<object>pair, 0))
            hint_object(PyTuple_GET_ITEM(<object>pair, 1))


cdef inline Entries as_entries(rows):
    return rows if type(rows) is Entries else Entries(list(rows))


def rows_pack(rows not None, dict positions not None, Py_ssize_t start=0, Py_ssize_t stop=PY_SSIZE_T_MAX):
    """Return the (keys, images) columns, with actors mapped to positions. Raises ValueError if one has none.

    `rows` are Entries or a list of pairs, of which it packs those at indexes range(start, stop).
    """
    cdef Entries entries = as_entries(rows)
    cdef Buffer keys, images, moved, one, other
    cdef Buffer* key = &one
    cdef Buffer* previous = &other
    cdef BlockText text
    cdef Image row
    cdef Py_ssize_t number
    open_buffer(&keys)
    open_buffer(&images)
    open_buffer(&moved)
    open_buffer(&one)
    open_buffer(&other)
    try:
        for number in range(max(start, 0), min(stop, entries.size)):
            entries.hint_ahead(number)
            text = value_in(entries, number)
            move_row(&moved, text.data, text.size, &row, positions)
            reserve(&images, VARINT_MAX + moved.size)
            put(&images, <uint64_t>moved.size)
            put_bytes(&images, moved.data, moved.size)
            text, key.size = key_in(entries, number), 0
            reserve(key, text.size)
            put_bytes(key, text.data, text.size)
            if row.kind == CELL:
                move_tail(key.data, key.size, positions)
            append_key(&keys, previous.data, previous.size, key.data, key.size)
            key, previous = previous, key
        return taken(&keys), taken(&images)
    finally:
        close_buffer(&keys)
        close_buffer(&images)
        close_buffer(&moved)
        close_buffer(&one)
        close_buffer(&other)


def rows_unpack(Py_ssize_t count, bytes keys not None, bytes images not None, actors):
    """Validate a chunk completely and return its rows, with actor positions unchanged. Raises ValueError."""
    cdef Cursor cursor = over(keys, 0), column = over(images, 0)
    cdef uint64_t length, table = u64(actors)
    cdef Py_ssize_t number, start
    cdef int kind
    cdef bytes key = b"", image
    cdef list rows = []
    for number in range(count):
        key = next_key(&cursor, key)
        kind = check_key(key)
        start = column.at
        take(&column, &length)
        if length > <uint64_t>(column.end - column.at):
            fail(b"image is cut off", start)
        image = PyBytes_FromStringAndSize(<const char*>column.data + column.at, <Py_ssize_t>length)
        column.at += <Py_ssize_t>length
        check_row(key, kind, image, table)
        rows.append((key, image))
    if cursor.at != cursor.end:
        fail(b"trailing bytes", cursor.at)
    if column.at != column.end:
        fail(b"trailing bytes", column.at)
    return rows


def rows_actors(rows not None, Py_ssize_t start=0, Py_ssize_t stop=PY_SSIZE_T_MAX):
    """Return every actor that the rows of `rows_pack` mention. A row's context lists all of its actors."""
    cdef Entries entries = as_entries(rows)
    cdef Image row
    cdef Walk walk
    cdef Cursor cursor
    cdef BlockText image
    cdef set actors = set()
    cdef uint64_t added = 0  # one bit for each of the first 64 actors
    cdef Py_ssize_t number
    for number in range(max(start, 0), min(stop, entries.size)):
        entries.hint_ahead(number)
        image = value_in(entries, number)
        cursor.data, cursor.at, cursor.end = image.data, 0, image.size
        parse_head(&cursor, &row)
        walk = walk_context(&row)
        while step(&walk):
            if walk.actor >= 64:
                actors.add(walk.actor)
            elif not added >> walk.actor & 1:
                actors.add(walk.actor)
                added |= <uint64_t>1 << walk.actor
    return actors


def rows_size(list rows not None):
    """Return the bytes of all keys and encoded rows."""
    cdef Py_ssize_t size = 0, number
    cdef bytes key, image
    for number, (key, image) in enumerate(rows):
        hint_pairs(rows, number)
        size += len(key) + len(image)
    return size


def rows_beyond(list rows not None, dict clock not None):
    """Return the index of the first row with an event that `clock` does not cover, or -1."""
    cdef Image row
    cdef bytes image
    cdef Py_ssize_t number = 0
    for _, image in rows:
        if image is None:
            raise TypeError("image must be bytes")
        parse_context(image, &row)
        if not clock_covers(clock, &row):
            return number
        number += 1
    return -1


def rows_newer(list rows not None, dict clock not None):
    """Return the rows with a maximal event (see `row_log_dots`) that `clock` does not cover."""
    cdef Known known
    cdef bytes image
    cdef list found = []
    open_known(&known, clock)
    for pair in rows:
        _, image = pair
        if image is None:
            raise TypeError("image must be bytes")
        if is_newer(&known, text_of(image), PyBytes_GET_SIZE(image)):
            found.append(pair)
    return found


cdef int check_row(bytes key, int kind, bytes image, uint64_t table) except -1:
    cdef Image row
    parse(image, &row)
    return fit_row(<const unsigned char*>PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key), kind, &row, table)


cdef int fit_row(const unsigned char* key, Py_ssize_t size, int kind, const Image* row, uint64_t table) except -1:
    """Check that a row matches its key, and that its actors are below `table`."""
    cdef Walk walk
    if row.kind != kind:
        raise ValueError(f"row kind {row.kind} does not fit the key's type")
    walk = walk_context(row)
    while step(&walk):
        pass
    if walk.actor >= table:
        raise ValueError(f"actor {walk.actor} is not in the table")
    if kind == CELL and tail_at(key + size - TAIL) != row.cell.owner:
        raise ValueError("row key and cell have different owners")
    return 0


cdef inline int move_row(Buffer* out, const unsigned char* data, Py_ssize_t size, Image* row, positions) except -1:
    """Parse a row, and replace the content of `out` by its remapped copy."""
    parse_register(data, size, row)
    out.size = 0
    # A remapped actor can grow from one byte to five, and every entry has at least two bytes.
    reserve(out, 3 * row.size + 2 * VARINT_MAX)
    return move_image(out, row, positions)


cdef int move_image(Buffer* out, Image* row, object positions) except -1:
    """Write the row with its actors mapped to their positions and re-sorted."""
    cdef unsigned char* copy = out.data + out.size
    cdef uint64_t place
    if row.kind == LATEST and row.events == 1 and row.latest.actor < 0x80:
        position(positions, row.latest.actor, &place)
        if place < 0x80:  # the common case: only two bytes change
            put_bytes(out, row.data, row.size)
            copy[row.context - row.data] = copy[row.body - row.data] = <unsigned char>place
            return 0
    elif row.kind == PRESENCE and row.events == 1 and row.lives == 1 and row.context[0] < 0x80:
        position(positions, row.context[0], &place)
        if place < 0x80:  # likewise
            put_bytes(out, row.data, row.size)
            copy[row.context - row.data] = copy[row.live - row.data] = <unsigned char>place
            return 0
    put_byte(out, <unsigned char>row.kind)
    move_dots(out, walk_context(row), positions)
    if row.kind == LATEST:
        position(positions, row.latest.actor, &row.latest.actor)
        put_latest(out, &row.latest)
    elif row.kind == CELL:
        position(positions, row.cell.owner, &row.cell.owner)
        put_cell(out, &row.cell)
    else:
        move_dots(out, walk_live(row), positions)
    return 0


cdef int move_dots(Buffer* out, Walk walk, object positions) except -1:
    cdef Dots dots
    cdef Dot* dot
    cdef Py_ssize_t number
    cdef uint64_t place
    cdef bint payloads = walk.payloads
    if walk.left <= 1:  # the common case
        put(out, walk.left)
        if step(&walk):
            position(positions, walk.actor, &place)
            put(out, place)
            put(out, walk.seq)
            if payloads:
                put(out, <uint64_t>walk.length)
                put_bytes(out, walk.payload, walk.length)
        return 0
    collect_dots(&dots, walk)
    try:
        for number in range(dots.size):
            position(positions, dots.items[number].actor, &dots.items[number].actor)
        sort_dots(&dots, by_actor)
        put(out, <uint64_t>dots.size)
        for number in range(dots.size):
            dot = &dots.items[number]
            if number and dot.actor == dots.items[number - 1].actor:
                raise ValueError("two actors share a position")
            put(out, dot.actor)
            put(out, dot.seq)
            if payloads:
                put(out, <uint64_t>dot.length)
                put_bytes(out, dot.payload, dot.length)
    finally:
        free_dots(&dots)
    return 0


cdef int collect_dots(Dots* dots, Walk walk) except -1 nogil:
    """Copy the entries of a walk into an array, which `free_dots` frees."""
    cdef Dot* dot
    dots.size = <Py_ssize_t>walk.left
    dots.items = dots.stack
    if dots.size > STACK_DOTS:
        dots.items = <Dot*>PyMem_RawMalloc(<size_t>dots.size * sizeof(Dot))
        if dots.items == NULL:
            return out_of_memory()
    dot = dots.items
    while step(&walk):
        dot.actor = walk.actor
        dot.seq = walk.seq
        dot.payload = walk.payload
        dot.length = walk.length
        dot += 1
    return 0


cdef inline void free_dots(Dots* dots) noexcept nogil:
    if dots.items != dots.stack:
        PyMem_RawFree(dots.items)


ctypedef int (*Compare)(const void*, const void*) noexcept nogil


cdef inline void sort_dots(Dots* dots, Compare compare) noexcept nogil:
    """Sort the dots, unless they are already sorted, as is usual."""
    cdef Py_ssize_t number
    for number in range(1, dots.size):
        if compare(&dots.items[number - 1], &dots.items[number]) > 0:
            qsort(dots.items, <size_t>dots.size, sizeof(Dot), compare)
            return


cdef int by_actor(const void* x, const void* y) noexcept nogil:
    cdef uint64_t a = (<const Dot*>x).actor, b = (<const Dot*>y).actor
    return (a > b) - (a < b)


cdef int by_meaning(const void* x, const void* y) noexcept nogil:
    """Compare by seq, then by payload bytes."""
    cdef const Dot* a = <const Dot*>x
    cdef const Dot* b = <const Dot*>y
    cdef int order
    if a.seq != b.seq:
        return 1 if a.seq > b.seq else -1
    order = memcmp(a.payload, b.payload, <size_t>min(a.length, b.length)) if a.length and b.length else 0
    return order if order else (a.length > b.length) - (a.length < b.length)
