# Loops over lists of (row key, encoded row).


cpdef list rows_live(list rows):
    """Return the rows that are no tombstones."""
    cdef Py_ssize_t at
    return [rows[at] for at in range(len(rows)) if is_live(row_part(rows, at, 1))]


def rows_elements(list rows not None, size_t skip, load=None):
    """Return what follows the first `skip` bytes of each live row's key. With `load`, decode it as a value."""
    cdef Py_ssize_t at
    cdef bytes rowkey
    cdef list found = []
    for at in range(len(rows)):
        rowkey = row_part(rows, at, 0)
        if skip > <size_t>PyBytes_GET_SIZE(rowkey):
            raise ValueError("a row key is shorter than its prefix")
        if not is_live(row_part(rows, at, 1)):
            continue
        if load is None:
            found.append(bytes_from(rowkey, skip))
        else:
            found.append(unpacked_value(load, text_of(rowkey) + skip, PyBytes_GET_SIZE(rowkey) - skip))
    return found


def rows_names(list rows not None, Py_ssize_t start):
    """Return each live row's key up to its first NUL from offset `start` on, without consecutive repeats."""
    cdef Py_ssize_t at, size
    cdef bytes rowkey, last = None
    cdef list found = []
    for at in range(len(rows)):
        rowkey = row_part(rows, at, 0)
        size = start + strlen(PyBytes_AS_STRING(rowkey) + start) if 0 <= start <= len(rowkey) else len(rowkey)
        if size == len(rowkey):
            raise ValueError("a row key has no such name")
        if last is not None and compare_spans(text_of(last), len(last), text_of(rowkey), size) == 0:
            continue
        if is_live(row_part(rows, at, 1)):
            found.append(last := PyBytes_FromStringAndSize(PyBytes_AS_STRING(rowkey), size))
    return found


def rows_scores(list rows not None, size_t skip, dict cells not None, score_of):
    """Return [member, score] for a sorted set's rows of values. A member follows the first `skip` bytes of its key.

    `score_of(image, cells)` decides for concurrent values, and for a member with increments, which it takes out of
    `cells`. The members are as `values.text_or_bytes` returns them.
    """
    cdef list found = []
    cdef Py_ssize_t at
    cdef bytes image, member
    cdef Image row
    cdef Walk walk
    for at in range(len(rows)):
        member, image = bytes_from(row_part(rows, at, 0), skip), row_part(rows, at, 1)
        parse_kind_of(image, VALUES, &row)
        walk = walk_live(&row)
        if row.lives > 1 or (cells and member in cells):
            score = score_of(image, cells.pop(member, EMPTY))
        elif not step(&walk):
            continue
        elif is_int_and_double(walk.payload, walk.length):  # [time, score]
            score = unpacked_value(None, walk.payload + walk.length - 9, 9)
        else:
            score = score_of(image, EMPTY)
        try:
            name = member.decode()
        except UnicodeDecodeError:
            name = member
        found.append([name, score])
    return found


cdef inline bint is_int_and_double(const unsigned char* data, Py_ssize_t size) noexcept:
    """Return whether MessagePack is an array of an int and a 64-bit float, which then has the last nine bytes."""
    if size < 11 or data[0] != 0x92 or data[size - 9] != 0xCB:
        return False
    if 0xCC <= data[1] <= 0xD3:
        return size == 11 + (1 << (data[1] & 3))
    return size == 11 and (data[1] < 0x80 or data[1] >= 0xE0)


cdef inline bytes bytes_from(bytes data, size_t start):
    """Return `data[start:]`, without making a slice object."""
    start = min(start, <size_t>PyBytes_GET_SIZE(data))
    return PyBytes_FromStringAndSize(PyBytes_AS_STRING(data) + start, PyBytes_GET_SIZE(data) - start)


cdef inline bytes row_part(list rows, Py_ssize_t at, Py_ssize_t part):
    """Return the row key (0) or the encoded row (1) of a row in a list."""
    found = (<tuple?>rows[at])[part]
    if type(found) is not bytes:
        raise TypeError("a row is a pair of bytes")
    return <bytes>found
