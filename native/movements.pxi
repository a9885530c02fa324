# The loops over a ledger's movements. `datatypes/ledger.py` has their format.
#
# Each takes `winner(image)`, which returns (revision, time, amount) of a row with concurrent versions or unusual
# numbers.


@cython.final
cdef class MovementSum(RowSink):
    """A sink that adds up the movements with a time later than `after`."""
    cdef public int64_t after
    cdef readonly Py_ssize_t live  # the number of movements, whatever their time
    cdef readonly int64_t latest  # no movement is later
    cdef int64_t small  # this and `large` add up to `moved`
    cdef object large, winner
    cdef int sign

    def __init__(self, int64_t after, winner):
        self.after, self.latest, self.sign, self.large, self.winner = after, after, 1, 0, winner

    @property
    def moved(self):
        return self.large + self.small

    @moved.setter
    def moved(self, moved):
        self.large, self.small = moved, 0

    def subtract(self, list rows not None):
        """Undo `feed` for rows that have been replaced. `latest` stays."""
        self.sign = -1
        try:
            self.feed(rows)
        finally:
            self.sign = 1

    cdef int take(self, BlockText rowkey, BlockText image) except -1:
        cdef Movement movement
        large = read_movement(image, self.winner, &movement)
        if not movement.is_live:
            return 0
        self.live += self.sign
        self.latest = max(self.latest, movement.time)
        if movement.time <= self.after:
            return 0
        if large is None and is_addable(movement.amount) and is_addable(self.small):
            self.small += self.sign * movement.amount
        else:
            self.moved += self.sign * (<object>movement.amount if large is None else large)
        return 0


cdef inline bint is_addable(int64_t number) noexcept:
    """Return whether the sum or difference of two such numbers fits in 64 bits."""
    return -0x3FFFFFFFFFFFFFFFLL <= number <= 0x3FFFFFFFFFFFFFFFLL


def movements_between(list rows not None, int64_t after, int64_t until, winner):
    """Return the live rows with after < time <= until."""
    cdef list found = []
    cdef Py_ssize_t at
    cdef Movement movement
    for at in range(len(rows)):
        read_movement(block_text(row_part(rows, at, 1)), winner, &movement)
        if movement.is_live and after < movement.time <= until:
            found.append(rows[at])
    return found


def movements_read(list rows not None, size_t skip, winner):
    """Return {id, amount, at} of each live row. Its id follows the first `skip` bytes of its key."""
    cdef list found = []
    cdef Py_ssize_t at
    cdef Movement movement
    for at in range(len(rows)):
        large = read_movement(block_text(row_part(rows, at, 1)), winner, &movement)
        if not movement.is_live:
            continue
        if (time := datetime_at(movement.time, UTC)) is None:
            raise OverflowError("date value out of range")
        id = bytes_from(row_part(rows, at, 0), skip).decode()
        found.append({"id": id, "amount": <object>movement.amount if large is None else large, "at": time})
    return found


cdef struct Movement:
    bint is_live
    int64_t time
    int64_t amount


cdef object read_movement(BlockText image, winner, Movement* movement):
    """Read a row. Returns None, or in place of `movement.amount` an amount that may be of any size."""
    cdef int64_t[3] numbers
    cdef Image row
    cdef Walk walk
    parse_at(image.data, image.size, &row)
    if row.kind != VALUES:
        raise ValueError("a movement is a row of values")
    walk = walk_live(&row)
    movement.is_live = step(&walk)
    if not movement.is_live:
        return None
    if row.lives == 1 and read_three_ints(walk.payload, walk.length, numbers):
        movement.time, movement.amount = numbers[1], numbers[2]
        return None
    _, movement.time, amount = winner(block_bytes(image))
    return amount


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
