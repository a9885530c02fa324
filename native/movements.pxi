# The loop over a ledger's movements. `datatypes/ledger.py` has their format.


def movements_after(list rows not None, after, winner):
    """Return the live rows with a time later than `after` and their sum, and the number and latest time of all.

    `winner(image)` returns (revision, time, amount) of a row with concurrent versions or unusual numbers. The latest
    time is None if no row is live.
    """
    cdef list found = []
    cdef Py_ssize_t at, live = 0
    cdef int64_t[3] numbers
    cdef bytes image
    cdef Image row
    cdef Walk walk
    total, latest = 0, None
    for at in range(len(rows)):
        image = row_part(rows, at, 1)
        parse_kind_of(image, VALUES, &row)
        walk = walk_live(&row)
        if not step(&walk):
            continue
        if read_three_ints(walk.payload, walk.length, numbers) and not step(&walk):
            time, amount = <object>numbers[1], <object>numbers[2]
        else:
            _, time, amount = winner(image)
        live += 1
        if latest is None or time > latest:
            latest = time
        if time > after:
            found.append(rows[at])
            total += amount
    return found, total, live, latest


cdef bint read_three_ints(const unsigned char* data, Py_ssize_t size, int64_t* numbers) noexcept:
    """Read a MessagePack array of three signed 64-bit ints. False: the data is anything else."""
    cdef const unsigned char* end = data + size
    cdef int at, width
    cdef unsigned char lead
    if size < 4 or data[0] != 0x93:
        return False
    data += 1
    for at in range(3):
        if data >= end:
            return False
        lead, data = data[0], data + 1
        if lead < 0x80 or lead >= 0xE0:
            numbers[at] = <signed char>lead
            continue
        width = 1 << (lead & 3)
        if not 0xCC <= lead <= 0xD3 or width > end - data:
            return False
        numbers[at] = <int64_t>big(data, width)
        if lead >= 0xD0:
            numbers[at] = <int64_t>(<uint64_t>numbers[at] << 64 - 8 * width) >> 64 - 8 * width
        elif numbers[at] < 0:
            return False
        data += width
    return data == end
