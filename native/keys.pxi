# The grammar of row keys, and the keys column of a chunk.
#
#     rowkey := name 0x00 object | 0x00 extension      name: 1..255 bytes of UTF-8 without NUL
#     object := 'm' field 0x00 object                  field: 0..255 bytes, same rules
#             | type tail | extension
#     type   := g p (cells) | s o f (presence) | l (latest) | v (values)
#     tail   := g p: 4-byte big-endian actor | s o: element bytes, at least one | f l v: empty
#     extension := 'A'..'Z' kind bytes                 kind: the row kind, one byte; a cell's last 4 bytes are its actor
#
# An extension key states its own row kind, so the kernels need no change for a new type. Its type validates the rest.
#
# The column is prefix-compressed. Each key is a varint length of the prefix shared with the previous key (at most 255),
# a varint length of the rest, and the rest. Without the cap, a few hostile bytes per row could unpack into megabytes.

cdef enum:
    ROW_KEY_MAX = 65536 + 1024
    NAME_MAX = 255
    SHARED_MAX = 255
    TAIL = 4


def keys_pack(list keys not None, dict positions not None):
    """Pack only a keys column, with the actors of cells mapped to positions."""
    cdef Buffer out
    cdef bytes key, moved, previous = b""
    open_buffer(&out)
    try:
        for key in keys:
            moved = moved_key(key, check_key(key) == CELL, positions)
            append_key(&out, text_of(previous), len(previous), text_of(moved), len(moved))
            previous = moved
        return taken(&out)
    finally:
        close_buffer(&out)


def keys_unpack(Py_ssize_t count, bytes keys not None, actors):
    """Validate and unpack a keys column that has no rows, with actor positions unchanged."""
    cdef Cursor cursor = over(keys, 0)
    cdef bytes key = b""
    cdef list out = []
    cdef Py_ssize_t number
    cdef uint64_t table = u64(actors)
    for number in range(count):
        key = next_key(&cursor, key)
        if check_key(key) == CELL and cell_tail(key) >= table:
            raise ValueError(f"actor {cell_tail(key)} is not in the table")
        out.append(key)
    if cursor.at != cursor.end:
        fail(b"trailing bytes", cursor.at)
    return out


def keys_remap(list keys not None, list mapping not None):
    """Map the actor positions in the row keys of cells to local indexes."""
    cdef bytes key
    cdef list out = []
    for key in keys:
        out.append(moved_key(key, check_key(key) == CELL, mapping))
    return out


def keys_named(list keys not None, dict names not None):
    """Return the indexes of the row keys whose name is empty or in `names` (UTF-8)."""
    cdef list found = []
    cdef Py_ssize_t number
    cdef bytes key
    cdef const char* data
    cdef const char* end
    cdef bint some = len(names) > 0
    for number in range(len(keys)):
        key = <bytes?>keys[number]
        if key is None:
            raise TypeError("row key must be bytes")
        data = PyBytes_AS_STRING(key)
        if data[0] == 0:
            found.append(number)
        elif some:
            end = <const char*>memchr(data, 0, PyBytes_GET_SIZE(key) + 1)
            if PyBytes_FromStringAndSize(data, end - data) in names:
                found.append(number)
    return found


def keys_between(list keys not None, Py_ssize_t first, bytes start not None, bytes stop not None, Py_ssize_t most):
    """Return the first `most` keys from index `first` on with start <= key < stop."""
    cdef list found = []
    cdef Py_ssize_t number = max(first, 0)
    cdef bytes key
    while number < PyList_GET_SIZE(keys) and PyList_GET_SIZE(found) < most:
        if number + DICT_PROBES < PyList_GET_SIZE(keys):
            hint_object(PyList_GET_ITEM(keys, number + DICT_PROBES))
        key = keys[number]
        if key is None:
            raise TypeError("row key must be bytes")
        if text_order(block_text(start), block_text(key)) <= 0 and text_order(block_text(key), block_text(stop)) < 0:
            found.append(key)
        number += 1
    return found


def keys_bounds(list keys not None, Py_ssize_t first, Py_ssize_t size):
    """Return the least and the greatest of each full group of `size` keys from index `first` on."""
    cdef list bounds = []
    cdef Py_ssize_t number, count = PyList_GET_SIZE(keys)
    cdef bytes key, least, greatest
    if first < 0 or size < 1:
        raise ValueError("first must not be negative, and size must be positive")
    while size <= count - first:
        least = greatest = None
        for number in range(first, first + size):
            if number + DICT_PROBES < count:
                hint_object(PyList_GET_ITEM(keys, number + DICT_PROBES))
            key = keys[number]
            if key is None:
                raise TypeError("row key must be bytes")
            if least is None:
                least = greatest = key
            elif text_order(block_text(key), block_text(greatest)) > 0:
                greatest = key
            elif text_order(block_text(key), block_text(least)) < 0:
                least = key
        bounds.append((least, greatest))
        first, count = first + size, PyList_GET_SIZE(keys)
    return bounds


cdef struct Place:
    # A parsed row key.
    int kind  # the kind that its row must have
    Py_ssize_t at  # offset of the type byte
    Py_ssize_t fields  # number of enclosing fields


def name_prefix(name, bytes code not None, Py_ssize_t most):
    """Return the prefix of an object's row keys: `name` in UTF-8, NUL and `code`.

    Returns None unless `name` is a str of 1 to `most` bytes without NUL or lone surrogates.
    """
    cdef const char* text
    cdef Py_ssize_t size = 0, more = PyBytes_GET_SIZE(code)
    cdef bytes prefix
    cdef char* at
    if type(name) is not str:
        return None
    try:
        text = PyUnicode_AsUTF8AndSize(name, &size)
    except UnicodeEncodeError:
        return None
    if size < 1 or size > most or memchr(text, 0, size) != NULL:
        return None
    prefix = PyBytes_FromStringAndSize(NULL, size + 1 + more)
    at = PyBytes_AS_STRING(prefix)
    memcpy(at, text, size)
    at[size] = 0
    memcpy(at + size + 1, PyBytes_AS_STRING(code), more)
    return prefix


cdef int check_key(bytes key) except -1:
    """Validate a row key and return the kind that its row must have. Raises ValueError."""
    cdef Place place
    if key is None:
        raise TypeError("row key must be bytes")
    place_key(<const unsigned char*>PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key), &place)
    return place.kind


cdef int place_key(const unsigned char* data, Py_ssize_t size, Place* place) except -1:
    """Validate and parse a row key. Raises ValueError."""
    cdef Py_ssize_t at, tail
    cdef int kind
    cdef bint fits
    if size > ROW_KEY_MAX:
        raise ValueError("row key is too long")
    place.fields = 0
    at = 1 if size > 1 and data[0] == 0 and is_extension(data[1]) else check_name(data, size, 0, 1)
    while at < size and data[at] == c"m":
        at = check_name(data, size, at + 1, 0)
        place.fields += 1
    if at >= size:
        return fail(b"row key has no type", at)
    if is_extension(data[at]):
        tail = size - at - 2
        if tail < 0 or data[at + 1] > CELL or (data[at + 1] == CELL and tail < TAIL):
            return fail(b"row key has a wrong tail", at + 1)
        place.kind = data[at + 1]
        place.at = at
        return 0
    kind = kind_of_type(data[at])
    if kind < 0:
        PyErr_Format(ValueError, b"row key has unknown type %d at offset %zd", <int>data[at], at)
        return -1
    tail = size - at - 1
    if kind == CELL:
        fits = tail == TAIL
    elif data[at] == c"s" or data[at] == c"o":
        fits = tail >= 1
    else:
        fits = tail == 0
    if not fits:
        return fail(b"row key has a wrong tail", at + 1)
    place.kind = kind
    place.at = at
    return 0


cdef inline bint is_extension(unsigned char letter) noexcept nogil:
    return c"A" <= letter <= c"Z"


cdef inline int kind_of_type(unsigned char letter) noexcept nogil:
    if letter == c"g" or letter == c"p":
        return CELL
    if letter == c"s" or letter == c"o" or letter == c"f":
        return PRESENCE
    if letter == c"l":
        return LATEST
    if letter == c"v":
        return VALUES
    return -1


cdef Py_ssize_t check_name(const unsigned char* data, Py_ssize_t size, Py_ssize_t at, Py_ssize_t least) except -1:
    """Validate the name or field at `at`, and return the offset after its NUL."""
    cdef const unsigned char* end = NULL
    cdef Py_ssize_t length
    if at < size:
        end = <const unsigned char*>memchr(data + at, 0, size - at)
    if end == NULL:
        return fail(b"row key has a bad name", at)
    length = end - (data + at)
    if length < least or length > NAME_MAX or not is_utf8(data + at, end):
        return fail(b"row key has a bad name", at)
    return at + length + 1


cdef bint is_utf8(const unsigned char* at, const unsigned char* end) noexcept nogil:
    """Check for strict UTF-8: no overlong form, no surrogate, nothing above U+10FFFF."""
    cdef unsigned char lead, low, high
    cdef int more
    cdef uint64_t word
    while end - at >= 8:  # skip ASCII eight bytes at a time
        memcpy(&word, at, 8)
        if word & <uint64_t>0x8080808080808080:
            break
        at += 8
    while at < end:
        lead = at[0]
        at += 1
        if lead < 0x80:
            continue
        low, high = 0x80, 0xBF
        if 0xC2 <= lead <= 0xDF:
            more = 1
        elif 0xE0 <= lead <= 0xEF:
            more = 2
            if lead == 0xE0:
                low = 0xA0
            elif lead == 0xED:
                high = 0x9F
        elif 0xF0 <= lead <= 0xF4:
            more = 3
            if lead == 0xF0:
                low = 0x90
            elif lead == 0xF4:
                high = 0x8F
        else:
            return False
        if end - at < more:
            return False
        while more:
            if not low <= at[0] <= high:
                return False
            low, high = 0x80, 0xBF
            at += 1
            more -= 1
    return True


cdef uint64_t cell_tail(bytes key) except? 0:
    """Return the actor in a cell's row key."""
    if key is None:
        raise TypeError("row key must be bytes")
    if PyBytes_GET_SIZE(key) < TAIL:
        raise ValueError("row key of a cell is too short")
    return tail_at(<const unsigned char*>PyBytes_AS_STRING(key) + (PyBytes_GET_SIZE(key) - TAIL))


cdef inline uint64_t tail_at(const unsigned char* tail) noexcept nogil:
    return <uint32_t>tail[0] << 24 | <uint32_t>tail[1] << 16 | <uint32_t>tail[2] << 8 | <uint32_t>tail[3]


cdef bytes moved_key(bytes key, bint cell, object positions):
    """Return the key with a cell's actor mapped to its position."""
    cdef bytes moved
    if key is None:
        raise TypeError("row key must be bytes")
    if not cell:
        return key
    moved = PyBytes_FromStringAndSize(NULL, PyBytes_GET_SIZE(key))
    memcpy(PyBytes_AS_STRING(moved), PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
    move_tail(<unsigned char*>PyBytes_AS_STRING(moved), PyBytes_GET_SIZE(moved), positions)
    return moved


cdef inline int move_tail(unsigned char* key, Py_ssize_t size, object positions) except -1:
    """Replace the actor in a cell's row key by its position."""
    cdef uint64_t place
    if size < TAIL:
        raise ValueError("row key of a cell is too short")
    position(positions, tail_at(key + size - TAIL), &place)
    big32(key + size - TAIL, <uint32_t>place)
    return 0


cdef inline int position(object positions, uint64_t actor, uint64_t* place) except -1:
    """Look up the position of `actor` in a dict or a list. Raises ValueError if it has none."""
    cdef PyObject* found = NULL
    if type(positions) is list:
        if actor < <uint64_t>PyList_GET_SIZE(positions):
            found = <PyObject*>PyList_GET_ITEM(positions, <Py_ssize_t>actor)
    else:
        found = PyDict_GetItemWithError(positions, PyLong_FromUnsignedLongLong(actor))
    if found == NULL:
        raise ValueError(f"actor {actor} has no position")
    place[0] = index(<object>found)
    return 0


cdef int append_key(
    Buffer* out, const unsigned char* old, Py_ssize_t old_size, const unsigned char* new, Py_ssize_t size
) except -1:
    """Append the key `new` to the column, after the key `old`."""
    cdef Py_ssize_t shared = common_prefix(old, new, min(old_size, size, <Py_ssize_t>SHARED_MAX))
    reserve(out, 2 * VARINT_MAX + size - shared)
    put(out, <uint64_t>shared)
    put(out, <uint64_t>(size - shared))
    put_bytes(out, new + shared, size - shared)
    return 0


cdef bytes next_key(Cursor* cursor, bytes previous):
    """Return the unvalidated key at the cursor."""
    cdef uint64_t rest, shared = next_lengths(cursor, PyBytes_GET_SIZE(previous), &rest)
    cdef bytes key
    key = PyBytes_FromStringAndSize(NULL, <Py_ssize_t>(shared + rest))
    memcpy(PyBytes_AS_STRING(key), PyBytes_AS_STRING(previous), <size_t>shared)
    memcpy(PyBytes_AS_STRING(key) + shared, cursor.data + cursor.at, <size_t>rest)
    cursor.at += <Py_ssize_t>rest
    return key


cdef uint64_t next_lengths(Cursor* cursor, Py_ssize_t previous, uint64_t* rest) except? 0:
    """Return how many bytes the next key shares with the previous one, of `previous` bytes. Sets `rest`."""
    cdef Py_ssize_t start = cursor.at
    cdef uint64_t shared
    take(cursor, &shared)
    if shared > <uint64_t>previous or shared > SHARED_MAX:
        fail(b"shared prefix is too long", start)
    take(cursor, rest)
    if rest[0] > <uint64_t>(cursor.end - cursor.at):
        fail(b"row key is cut off", start)
    if shared + rest[0] > ROW_KEY_MAX:
        fail(b"row key is too long", start)
    return shared
