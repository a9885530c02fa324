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
            found.append(rowkey[skip:])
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
            found.append(last := rowkey[:size])
    return found


def rows_payloads(list rows not None):
    """Return one MessagePack array that has, for each of these VALUES rows, the array of its payloads in any order."""
    cdef Py_ssize_t at
    cdef bytes image
    cdef Image row
    cdef Walk walk
    cdef Py_ssize_t count
    cdef Buffer out
    open_buffer(&out)
    try:
        out.size += container_head(out.data, 0x90, 0xDC, len(rows))
        for at in range(len(rows)):
            image = row_part(rows, at, 1)
            parse_kind_of(image, VALUES, &row)
            walk, count = walk_live(&row), 0
            while step(&walk):
                count += 1
            reserve(&out, 5 + PyBytes_GET_SIZE(image))
            out.size += container_head(out.data + out.size, 0x90, 0xDC, count)
            walk = walk_live(&row)
            while step(&walk):
                put_bytes(&out, walk.payload, walk.length)
        return taken(&out)
    finally:
        close_buffer(&out)


cdef inline bytes row_part(list rows, Py_ssize_t at, Py_ssize_t part):
    """Return the row key (0) or the encoded row (1) of a row in a list."""
    found = (<tuple?>rows[at])[part]
    if type(found) is not bytes:
        raise TypeError("a row is a pair of bytes")
    return <bytes>found
