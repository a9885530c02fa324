# Appending CRC-chained records to the write-ahead log. docs/reference/store-format.md specifies the format.
#
# A *run* is a record that ends with two slots, for a counter's cell that is written repeatedly. As long as no record
# follows it and no sync has begun, the cell's next step overwrites the older slot. The first step is written to both,
# because an empty slot would be indistinguishable from one that the disk lost. The next record's CRC is chained on the
# last step, so if the disk loses that step, the following record is invalid too.

from libc.errno cimport EINTR

cdef enum:
    RECORD_SIZE = 24
    SLOT_SIZE = 28
    RUN = 1 << 29
    UNMAPPED_RECORDS = 8  # about as many pwrite calls as cost one page fault and its write protection
    ZEROS_SIZE = 1 << 16
    UNMAPPED_SIZE = 1 << 15  # bytes from which a record's page faults in the mapping cost more than a pwrite call
    LARGE_RECORD = 1 << 18  # bytes from which checksumming and copying a record is worth releasing the GIL


cdef inline void set32(unsigned char* at, uint32_t value) noexcept nogil:
    at[0] = value & 0xFF
    at[1] = value >> 8 & 0xFF
    at[2] = value >> 16 & 0xFF
    at[3] = value >> 24


cdef inline void set64(unsigned char* at, uint64_t value) noexcept nogil:
    set32(at, value & <uint64_t>0xFFFFFFFF)
    set32(at + 4, value >> 32)


cdef void encode_head(
    unsigned char* at, uint32_t length, uint32_t* crc, uint64_t number, uint64_t synced,
    const unsigned char* payload, Py_ssize_t size,
) noexcept nogil:
    """Write a record's header. `crc` holds the seed on entry and the record's crc on return."""
    cdef unsigned char sealed[20]
    set32(sealed, length)
    set64(sealed + 4, number)
    set64(sealed + 12, synced)
    crc[0] = crc32(crc32(crc[0], sealed, 20), payload, size)
    set32(at, length)
    set32(at + 4, crc[0])
    memcpy(at + 8, sealed + 4, 16)


cdef inline void encode_slot(unsigned char* at, uint64_t seq, uint64_t ups, uint64_t downs, uint32_t seed) noexcept nogil:
    set64(at, seq)
    set64(at + 8, ups)
    set64(at + 16, downs)
    set32(at + 24, crc32(seed, at, 24))


def write_zeros(int file, Py_ssize_t size):
    """Fill the first `size` bytes of a file with zeros. Raises OSError.

    Linux caches a file in units (folios) as large as the writes that created it, and a write through a mapping dirties
    a whole unit. Larger writes would make every sync write more, and smaller ones would cause more page faults.
    """
    cdef bytes zeros = bytes(ZEROS_SIZE)
    cdef const char* start = zeros
    cdef Py_ssize_t offset = 0, done
    cdef int failure = 0
    with nogil:
        while offset < size and not failure:
            done = write_at(file, start, min(size - offset, <Py_ssize_t>ZEROS_SIZE), offset)
            if done >= 0:
                offset += done
            elif errno != EINTR:
                failure = errno
    if failure:
        raise OSError(failure, _strerror(failure))


cdef class WalTail:
    """The end of the current WAL segment. Its owner checks for space and handles failures."""
    cdef public uint64_t next
    cdef public uint64_t synced
    cdef public Py_ssize_t offset
    cdef public Py_ssize_t synced_offset  # the segment is synced up to here; 0: not yet synced
    cdef public uint32_t seed
    cdef public object segment
    cdef Py_ssize_t size  # of the segment
    cdef object memory  # view of a mapped segment
    cdef unsigned char* base  # its first byte; NULL: it is not mapped
    cdef int file  # descriptor of a segment that is a file; -1: writes go through segment.write
    cdef Py_ssize_t run  # offset of the open run's slots; 0: no run is open
    cdef uint32_t run_crc  # the run's crc, which seeds its slots
    cdef int turn
    cdef bint alone  # writing a step lets no other thread run, so it needs no lock
    # How many more records bypass the mapping. A sync write-protects the mapped pages, so a writer that waits for the
    # disk after every few records would pay for a page fault each time.
    cdef int unmapped

    def __init__(self, uint64_t next, uint32_t seed, uint64_t synced):
        """`next` is the next record's number, `seed` the crc it is chained on, `synced` the last durable number."""
        self.next = next
        self.seed = seed
        self.synced = synced
        self.file = -1

    cdef int release(self) except -1:
        self.run = 0
        self.base = NULL
        self.file = -1
        if self.memory is not None:
            memory, self.memory = self.memory, None
            memory.release()
        return 0

    def begin(self, segment, Py_ssize_t offset):
        """Continue in another segment."""
        self.release()
        self.segment = segment
        self.offset = offset
        self.synced_offset = 0
        self.size = segment.size
        memory = getattr(segment, "memory", None)
        if memory is not None:
            self.memory = memoryview(memory)
            self.base = <unsigned char*>PyMemoryView_GET_BUFFER(self.memory).buf
        self.file = getattr(segment, "file", -1)
        self.alone = self.base != NULL or getattr(segment, "alone", False)

    def release_segment(self):
        """Release the segment before it is closed."""
        self.release()
        self.segment = None

    def append(self, bytes payload not None, uint32_t flags=0):
        """Append a record and return its number. Raises OSError, after which the record's state is unknown."""
        return self.add(<const unsigned char*>PyBytes_AS_STRING(payload), PyBytes_GET_SIZE(payload), flags)

    def append_run(self, bytes payload not None, uint64_t seq, uint64_t ups, uint64_t downs):
        """Append an open run with its first step, and return its number. Raises OSError."""
        return self.add_run(
            <const unsigned char*>PyBytes_AS_STRING(payload), PyBytes_GET_SIZE(payload), seq, ups, downs
        )

    cdef uint64_t add(self, const unsigned char* payload, Py_ssize_t size, uint32_t flags) except? 0:
        cdef unsigned char[RECORD_SIZE] head
        cdef uint32_t crc = self.seed
        self.run = 0
        if size >= LARGE_RECORD and self.base != NULL:
            return self.add_large(payload, size, flags)
        encode_head(head, <uint32_t>size | flags, &crc, self.next, self.synced, payload, size)
        if self.base != NULL and not self.bypasses_mapping(size):
            self.check_room(RECORD_SIZE + size)
            memcpy(self.base + self.offset, head, RECORD_SIZE)
            memcpy(self.base + self.offset + RECORD_SIZE, payload, size)
        else:
            self.put(self.offset, <bytes>head[:RECORD_SIZE] + <bytes>payload[:size])
        return self.added(RECORD_SIZE + size, crc)

    cdef uint64_t add_large(self, const unsigned char* payload, Py_ssize_t size, uint32_t flags) except? 0:
        """Like `add` for a mapped segment, but other threads run meanwhile. The store's lock keeps them out."""
        cdef unsigned char[RECORD_SIZE] head
        cdef uint32_t crc = self.seed
        cdef uint64_t number = self.next, synced = self.synced
        cdef Py_ssize_t offset = self.offset
        cdef unsigned char* at
        cdef Py_buffer mapping
        cdef int file = self.file if self.bypasses_mapping(size) else -1
        self.check_room(RECORD_SIZE + size)
        PyObject_GetBuffer(self.memory.obj, &mapping, PyBUF_WRITABLE)  # now nothing can unmap it
        at = self.base + offset
        with nogil:
            encode_head(head, <uint32_t>size | flags, &crc, number, synced, payload, size)
            if (
                file < 0 or write_at(file, head, RECORD_SIZE, offset) != RECORD_SIZE
                or write_at(file, payload, size, offset + RECORD_SIZE) != size
            ):
                memcpy(at, head, RECORD_SIZE)
                memcpy(at + RECORD_SIZE, payload, size)
        PyBuffer_Release(&mapping)
        return self.added(RECORD_SIZE + size, crc)

    cdef uint64_t add_run(
        self, const unsigned char* payload, Py_ssize_t size, uint64_t seq, uint64_t ups, uint64_t downs
    ) except? 0:
        cdef unsigned char[RECORD_SIZE] head
        cdef unsigned char[2 * SLOT_SIZE] slots
        cdef uint32_t crc = self.seed
        cdef Py_ssize_t total = RECORD_SIZE + size + 2 * SLOT_SIZE
        cdef uint64_t number
        self.run = 0
        encode_head(head, <uint32_t>(size + 2 * SLOT_SIZE) | RUN, &crc, self.next, self.synced, payload, size)
        encode_slot(slots, seq, ups, downs, crc)
        memcpy(slots + SLOT_SIZE, slots, SLOT_SIZE)
        if self.base != NULL and not self.bypasses_mapping(size):
            self.check_room(total)
            memcpy(self.base + self.offset, head, RECORD_SIZE)
            memcpy(self.base + self.offset + RECORD_SIZE, payload, size)
            memcpy(self.base + self.offset + RECORD_SIZE + size, slots, 2 * SLOT_SIZE)
        else:
            self.put(
                self.offset, <bytes>head[:RECORD_SIZE] + <bytes>payload[:size] + <bytes>slots[:2 * SLOT_SIZE]
            )
        number = self.added(total, get32(slots + 24))
        self.run = self.offset - 2 * SLOT_SIZE
        self.run_crc = crc
        self.turn = 1
        return number

    cdef inline bint bypasses_mapping(self, Py_ssize_t size) noexcept:
        if self.file < 0:
            return False
        if self.unmapped == 0:
            return size >= UNMAPPED_SIZE
        self.unmapped -= 1
        return True

    cdef int put(self, Py_ssize_t at, bytes data) except -1:
        """Call pwrite directly if there is a file. Otherwise, or if that falls short, let the segment write or raise.
        """
        cdef const char* start = PyBytes_AS_STRING(data)
        cdef Py_ssize_t size = PyBytes_GET_SIZE(data), done = -1
        if self.base != NULL:  # keep the GIL, as a page fault would: a thread that releases it may wait long for it
            self.check_room(size)
            done = write_at(self.file, start, size, at)
        elif self.file >= 0:
            with nogil:
                done = write_at(self.file, start, size, at)
        if done != size:
            self.segment.write(at, data)
        return 0

    cdef int check_room(self, Py_ssize_t size) except -1:
        if size > self.size - self.offset:
            raise ValueError("the record passes the end of its segment")
        return 0

    cdef uint64_t added(self, Py_ssize_t size, uint32_t seed) noexcept:
        cdef uint64_t number = self.next
        self.offset += size
        self.next = number + 1
        self.seed = seed
        return number

    cdef int put_step(self, uint64_t seq, uint64_t ups, uint64_t downs) except -1:
        cdef unsigned char[SLOT_SIZE] slot
        cdef Py_ssize_t at = self.run + self.turn * SLOT_SIZE
        encode_slot(slot, seq, ups, downs, self.run_crc)
        if self.base != NULL:
            memcpy(self.base + at, slot, SLOT_SIZE)
        else:
            self.put(at, <bytes>slot[:SLOT_SIZE])
        self.seed = get32(slot + 24)
        self.turn = 1 - self.turn
        return 0

    def step(self, uint64_t seq, uint64_t ups, uint64_t downs):
        """Write a step over the open run's older slot. Raises OSError, or ValueError if no run is open."""
        if not self.run:
            raise ValueError("no run is open")
        self.put_step(seq, ups, downs)

    @property
    def open(self):
        """Whether the last record is a run that accepts more steps."""
        return self.run > 0

    def seal(self):
        """Close the open run. A record must not change once a sync or a checkpoint covers it."""
        self.run = 0
