# Packed slices: rows of a snapshot that stay in Entries, in the write-ahead log, the memtable and the checkpoint.
#
# A slice is sorted and not empty, and never changes. It has no system row, and none of its rows replaces another. The
# slices of a memtable ascend without overlapping. A slice becomes ordinary rows when something looks at a key in its
# range, so the rows of a large snapshot mostly reach the row table without a Python object for each.


def slice_pack(Entries rows not None, bytes head not None):
    """Like `pairs_pack`, for the rows of a slice."""
    cdef Py_ssize_t number
    cdef size_t size = PyBytes_GET_SIZE(head)
    for number in range(rows.size):
        size += logged_size(rows.entries[number].key) + logged_size(rows.entries[number].value)
    cdef bytes packed = PyBytes_FromStringAndSize(NULL, size)
    cdef unsigned char* at = set_text(<unsigned char*>PyBytes_AS_STRING(packed), block_text(head))
    for number in range(rows.size):
        at = set_text(at + sized_head(at, 0xC4, rows.entries[number].key), key_in(rows, number))
        at = set_text(at + sized_head(at, 0xC4, rows.entries[number].value), value_in(rows, number))
    return packed


def layer_put_slice(LayerState layer not None, Entries rows not None, ObjectCache objects not None):
    """Install a slice in a memtable, and update `objects`. Raises ValueError unless it follows the other slices."""
    cdef Py_ssize_t number
    cdef bytes key, previous = None
    if rows.size == 0 or rows.sorted_size != rows.size or rows.key(0) < b"\1":
        raise ValueError("a slice must be sorted, and have rows but no system rows")
    if first_slice_from(layer.slices, key_in(rows, 0)) < len(layer.slices):
        raise ValueError("a slice must follow the other slices")
    objects.clear()
    for number in range(rows.size):
        key = block_bytes(key_in(rows, number))
        objects.note_element(key)
        if not has_name_of(previous, key):
            objects.note_name(key)
        previous = key
    layer.slices.append(rows)
    layer.packed_rows += rows.size


cdef Py_ssize_t first_slice_from(list slices, BlockText key) except -1:
    """Return the index of the first slice that does not end before `key`."""
    cdef Py_ssize_t low = 0, high = len(slices), middle
    cdef Entries rows
    while low < high:
        middle = (low + high) // 2
        rows = slices[middle]
        if text_order(key_in(rows, rows.size - 1), key) < 0:
            low = middle + 1
        else:
            high = middle
    return low


cdef int unpack_slices_of(LayerState layer, bytes rowkey) except -1:
    """Unpack the slices that may have rows of the key that a row key belongs to."""
    cdef bytes name = rowkey[: name_size(rowkey) - 1]
    return unpack_slices_between(layer, name + b"\0", name + b"\1")


cdef int unpack_slices_between(LayerState layer, bytes start, bytes stop) except -1:
    """Unpack the slices that may have a row with start <= key < stop. None is no upper bound."""
    cdef Py_ssize_t at = first_slice_from(layer.slices, block_text(start))
    cdef Entries rows
    while at < len(layer.slices):
        rows = layer.slices[at]
        if stop is not None and text_order(key_in(rows, 0), block_text(stop)) >= 0:
            break
        unpack_slice(layer, rows)
        del layer.slices[at]
        layer.packed_rows -= rows.size
    return 0


cdef int unpack_slice(LayerState layer, Entries rows) except -1:
    """Add all rows of a slice to `loose`, or none if memory runs out."""
    cdef list keys, images
    cdef Py_ssize_t number
    keys, images = rows.columns()
    layer.unshare()
    try:
        for number in range(rows.size):
            if number % DICT_PROBES == 0:
                hint_rows(layer.loose, keys, number, min(number + DICT_PROBES, rows.size))
            if layer.pending is not None:
                PyDict_SetDefault(layer.pending, keys[number], None)
            layer.loose[keys[number]] = images[number]
        layer._fresh.extend(keys)
    except BaseException:
        for key in keys:
            layer.loose.pop(key, None)
        raise
    return 0


def table_slices(uint32_t number, list slices not None, changes, physical):
    """Like `table_rows`, for the rows of slices."""
    cdef _RowEncoder encoder = _RowEncoder(number, changes)
    cdef Entries rows
    cdef Py_ssize_t count = 0
    cdef size_t size = 0
    cdef Py_ssize_t at, total = len(slices)
    for at in range(total):
        rows = <Entries?>slices[at]
        if rows is None:
            raise TypeError("a slice must be Entries")
        count, size = count + rows.size, size + rows.used
    cdef tuple owned = tuple(slices)
    cdef PyObject** each = tuple_items(owned)
    if count >= ROWS_WITHOUT_GIL or size >= BYTES_WITHOUT_GIL:
        with nogil:
            encode_slices(encoder, each, total, <PyObject*>physical)
    else:
        encode_slices(encoder, each, total, <PyObject*>physical)
    return encoder.more, encoder.tombstones, encoder.size, encoder.digest()


cdef extern from "Python.h":
    PyObject** tuple_items "PySequence_Fast_ITEMS"(object items)


cdef int encode_slices(_RowEncoder encoder, PyObject** slices, Py_ssize_t count, PyObject* physical) except -1 nogil:
    cdef Py_ssize_t at
    for at in range(count):
        encode_slice(encoder, <Entries>slices[at], physical)
    return 0


cdef int encode_slice(_RowEncoder encoder, Entries rows, PyObject* physical) except -1 nogil:
    cdef Py_ssize_t at
    cdef BlockText key, image, nothing = text_from(NULL, 0)
    for at in range(rows.size):
        key = text_from(rows.data + rows.entries[at].at, rows.entries[at].key)
        image = text_from(key.data + key.size, rows.entries[at].value)
        if key.size > PLAIN_MAX:
            encode_long_key(encoder, key, image, physical)
        else:
            encoder.encode(key, image, nothing, nothing)
    return 0


cdef int encode_long_key(_RowEncoder encoder, BlockText key, BlockText image, PyObject* physical) except -1 with gil:
    cdef bytes long_key = encoder.long_key_of(block_bytes(key), <object>physical)
    return encoder.encode(key, image, text_from(NULL, 0), block_text(long_key))
