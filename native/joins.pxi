# The join of two versions of a row. It is total, commutative, associative and idempotent, even for ties.
#
# `clock` is the receiver's exact version vector from before the delta. Because it is exact, a row whose entire context
# it covers holds nothing new, and a live dot that it covers, on a row that is absent locally, was removed and stays
# removed. `ids` maps local actor indexes to 64-bit ids, so that every replica breaks a tie between registers the same
# way.


def row_join(bytes current, bytes incoming not None, dict clock not None, ids):
    """Return the joined row, or None if nothing changes."""
    cdef Image cur, inc
    cdef Known known
    open_known(&known, clock)
    parse_register(text_of(incoming), PyBytes_GET_SIZE(incoming), &inc)
    return join_row(current, &cur, &inc, &known, ids)


def row_repair(bytes current, bytes incoming not None, ids):
    """Join two rows without consulting a version vector, for repair. Always returns a row."""
    cdef Image cur, inc
    cdef Known known
    cdef dict nothing = {}
    open_known(&known, nothing)
    parse(incoming, &inc)
    if current is None:
        return incoming
    parse(current, &cur)
    return join_images(current, &cur, &inc, &known, ids)


def row_conflict(bytes current not None, bytes incoming not None):
    """Return whether both rows are registers and neither side had seen the other's winning write."""
    cdef Image cur, inc
    parse(current, &cur)
    parse(incoming, &inc)
    return <bint>conflict(&cur, &inc)


cdef bint conflict(const Image* cur, const Image* inc) noexcept nogil:
    if cur.kind != LATEST or inc.kind != LATEST:
        return False
    return (
        context_of(cur, inc.latest.actor) < inc.latest.seq
        and context_of(inc, cur.latest.actor) < cur.latest.seq
    )


cdef bytes join_row(bytes current, Image* cur, const Image* inc, Known* known, object ids):
    """Implement `row_join` for a parsed incoming row. If it returns a row, `cur` is the parsed current one, if any."""
    cdef bytes joined
    if current is None and inc.kind == LATEST:  # a clock that covers the row also covers its winner
        return None if knows(known, inc.latest.actor, inc.latest.seq) else image_bytes(inc)
    if knows_all(known, inc):
        return None
    if current is None:
        if inc.kind == CELL:
            return None if knows(known, inc.cell.owner, inc.cell.seq) else image_bytes(inc)
        empty_image(cur, inc.kind)
        if inc.events == 1 and inc.lives == 1 and has_last_dot(inc):  # `clock` does not cover it, so it survives
            return image_bytes(inc)
    else:
        parse(current, cur)
    joined = join_images(current, cur, inc, known, ids)
    return None if joined is current else joined


cdef inline bytes image_bytes(const Image* row):
    return PyBytes_FromStringAndSize(<const char*>row.data, row.size)


cdef inline bint has_last_dot(const Image* row) noexcept nogil:
    """Return whether the live dot of a row with one actor is that actor's last event in the row."""
    cdef Walk live = walk_live(row), context = walk_context(row)
    return step(&live) and step(&context) and live.seq == context.seq


cdef bytes join_images(bytes current, const Image* cur, const Image* inc, Known* clock, object ids):
    """Return the joined row, or `current` itself if nothing changes."""
    cdef Buffer out
    cdef Cell cell
    cdef const Image* winner
    if cur.kind != inc.kind:
        raise ValueError(f"row kinds differ: {cur.kind} and {inc.kind}")
    open_buffer(&out)
    try:
        # Counts and entries of the join are at most those of both sides together.
        reserve(&out, cur.size + inc.size + 2 * VARINT_MAX)
        put_byte(&out, <unsigned char>cur.kind)
        join_contexts(&out, cur, inc)
        if cur.kind == LATEST:
            winner = inc if beats(&inc.latest, &cur.latest, ids) else cur
            put_bytes(&out, winner.body, winner.data + winner.size - winner.body)
        elif cur.kind == CELL:
            join_cells(&cell, &cur.cell, &inc.cell)
            put_cell(&out, &cell)
        else:
            join_live(&out, cur, inc, clock)
        if current is not None and out.size == cur.size and memcmp(out.data, cur.data, out.size) == 0:
            return current
        return taken(&out)
    finally:
        close_buffer(&out)


cdef void join_contexts(Buffer* out, const Image* cur, const Image* inc) noexcept nogil:
    cdef Walk mine = walk_context(cur), theirs = walk_context(inc)
    cdef Py_ssize_t at = out.size
    cdef int width = varint_size(cur.events + inc.events)
    cdef uint64_t count = 0
    cdef bint more_mine = step(&mine), more_theirs = step(&theirs)
    out.size += width
    while more_mine or more_theirs:
        count += 1
        if not more_theirs or (more_mine and mine.actor < theirs.actor):
            put(out, mine.actor)
            put(out, mine.seq)
            more_mine = step(&mine)
        elif not more_mine or theirs.actor < mine.actor:
            put(out, theirs.actor)
            put(out, theirs.seq)
            more_theirs = step(&theirs)
        else:
            put(out, mine.actor)
            put(out, mine.seq if mine.seq > theirs.seq else theirs.seq)
            more_mine = step(&mine)
            more_theirs = step(&theirs)
    set_count(out, at, width, count)


cdef inline void put_live(Buffer* out, const Walk* dot) noexcept nogil:
    put(out, dot.actor)
    put(out, dot.seq)
    if dot.payloads:
        put(out, <uint64_t>dot.length)
        put_bytes(out, dot.payload, dot.length)


cdef int join_live(Buffer* out, const Image* cur, const Image* inc, Known* clock) except -1:
    """Keep each dot that both sides have or that the other has not seen (add wins). At most one per actor survives."""
    cdef Walk mine = walk_live(cur), theirs = walk_live(inc)
    cdef Walk known = walk_context(cur), seen = walk_context(inc)
    cdef Py_ssize_t at = out.size
    cdef int width = varint_size(cur.lives + inc.lives)
    cdef uint64_t count = 0
    cdef bint more_mine = step(&mine), more_theirs = step(&theirs), both
    out.size += width
    while more_mine or more_theirs:
        both = more_mine and more_theirs and mine.actor == theirs.actor
        if both and mine.seq == theirs.seq:
            put_live(out, &mine)
            count += 1
            more_mine = step(&mine)
            more_theirs = step(&theirs)
        elif more_mine and (both or not more_theirs or mine.actor < theirs.actor):
            # When both sides have a dot of this actor, theirs gets its turn in the next round.
            if mine.seq > seek(&seen, mine.actor):
                put_live(out, &mine)
                count += 1
            more_mine = step(&mine)
        else:
            if theirs.seq > seek(&known, theirs.actor) and not knows(clock, theirs.actor, theirs.seq):
                put_live(out, &theirs)
                count += 1
            more_theirs = step(&theirs)
    set_count(out, at, width, count)
    return 0


cdef int beats(const Latest* theirs, const Latest* mine, object ids) except -1:
    """Return whether their write wins: by timestamp, then by actor id, which is the same on every replica."""
    if theirs.stamp != mine.stamp:
        return theirs.stamp > mine.stamp
    if theirs.actor == mine.actor:
        return theirs.seq > mine.seq
    return ids[theirs.actor] > ids[mine.actor]


cdef int join_cells(Cell* out, const Cell* cur, const Cell* inc) except -1:
    """Take the counts with the greater seq and the base with the greater base_seq; on ties, the maximum of each.

    The maximum keeps a carry, which raises a base without changing its base_seq, and it keeps the join sound for
    incorrect rows.
    """
    if cur.owner != inc.owner:
        raise ValueError(f"cell owners differ: {cur.owner} and {inc.owner}")
    out[0] = cur[0]
    if inc.seq > cur.seq:
        out.start, out.seq, out.p, out.n = inc.start, inc.seq, inc.p, inc.n
    elif inc.seq == cur.seq:
        out.start, out.p, out.n = max(cur.start, inc.start), max(cur.p, inc.p), max(cur.n, inc.n)
    if max(cur.base_seq, cur.start) < out.start:  # the base predates the cell's re-creation
        out.base_seq = out.base_p = out.base_n = 0
    if max(inc.base_seq, inc.start) < out.start:
        return 0
    if inc.base_seq > out.base_seq:
        out.base_seq, out.base_p, out.base_n = inc.base_seq, inc.base_p, inc.base_n
    elif inc.base_seq == out.base_seq:
        out.base_p, out.base_n = max(out.base_p, inc.base_p), max(out.base_n, inc.base_n)
    return 0
