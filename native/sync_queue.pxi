# The queue of threads that wait for the disk: group commit without a thundering herd.
#
# Threads take turns in the order of their arrival. On its turn, a thread syncs the log unless its record is durable
# already, and then wakes the next. After one sync the group thus resumes one thread at a time, which is all that the
# GIL lets run, and none of them takes the store's lock. The next sync begins when the group has had time to write
# again.
#
# Waking a thread on another core costs more than a small write, and a thread that finds the GIL taken must be woken a
# second time. In a long queue, a thread that goes to sleep therefore wakes the next but one, after releasing the GIL.
# That one spins briefly, until its predecessor has gone to sleep too.
#
# This pays only while the threads come straight back. If a handover stalls, because they have other work or another
# thread holds the GIL, all are woken, and for a while they bypass the queue.
#
# The queue only schedules: `sync` is safe for any number of threads.

cdef enum:
    LONG_QUEUE = 8  # waiters; with fewer, a thread that has had its turn is unlikely to be back soon
    SPIN_US = 100  # the longest that a thread spins
    STALL_US = 300  # a handover without progress for this long has stalled
    HERD_FACTOR = 8  # after a stalled handover, threads bypass the queue for this many times as long as it stalled
    HERD_US_MAX = 80_000


cdef inline int64_t monotonic_us() noexcept nogil:
    return PyTime_PerfCounterRaw() // 1000  # on Windows, Python's monotonic clock moves in steps of 16 ms


@cython.final
cdef class _SyncWaiter:
    cdef PyThread_type_lock asleep  # released once, by the thread that sets `woken`
    cdef unsigned long thread
    cdef uint64_t record
    cdef bint woken
    cdef bint spins  # once woken, it spins until it is admitted

    def __cinit__(self):
        self.asleep = PyThread_allocate_lock()
        if self.asleep == NULL:
            raise MemoryError
        PyThread_acquire_lock_timed(self.asleep, 0, 0)

    def __dealloc__(self):
        if self.asleep != NULL:
            PyThread_free_lock(self.asleep)


@cython.final
cdef class SyncQueue:
    """The threads that wait for records of one log. The GIL guards all fields but `admitted`, which is only a hint."""

    cdef WalTail tail
    cdef list waiters
    cdef unsigned long holder  # the thread whose turn it is; 0: none, and then there are no waiters
    cdef volatile unsigned long admitted  # the holder, once another thread has released the GIL to sleep here
    cdef int64_t moved_at  # the last handover, or a later arrival; 0 once the holder is awake
    cdef int64_t herd_until
    cdef uint64_t forks

    def __init__(self, WalTail tail not None):
        self.tail = tail
        self.waiters = []
        self.forks = FORKS

    def __len__(self):
        """Return the number of threads that wait for their turn."""
        return len(self.waiters)

    def wait(self, uint64_t record, sync):
        """Return once `record` is durable, calling `sync(record)` if necessary. Raises what that raises."""
        cdef unsigned long me = PyThread_get_thread_ident()
        # In a signal handler that interrupted the holder, or in a forked child, the turn would never come.
        if self.holder == me or self.forks != FORKS or monotonic_us() < self.herd_until:
            self.run(record, sync)
            return
        while self.holder != me:
            if self.tail.synced >= record:
                return
            if self.holder:
                self.sleep(me, record)
            else:
                self.holder = me
        try:
            self.run(record, sync)
        finally:
            self.hand_over()

    cdef int run(self, uint64_t record, sync) except -1:
        if self.tail.synced < record:
            sync(record)
            self.tail.unmapped = UNMAPPED_RECORDS
        return 0

    cdef int sleep(self, unsigned long me, uint64_t record) except -1:
        """Wait in the queue. Returns with or without the turn, possibly after a signal handler has run."""
        cdef _SyncWaiter waiter = _SyncWaiter.__new__(_SyncWaiter), early
        cdef unsigned long holder = self.holder
        cdef bint wakes, interrupted
        cdef int64_t began
        if not holder:  # the allocation ran the garbage collector, and with it other threads
            return 0
        waiter.thread, waiter.record = me, record
        self.waiters.append(waiter)
        self.note_progress()
        early = self.waiters[0]
        wakes = len(self.waiters) >= LONG_QUEUE and not early.woken and early.record <= self.tail.synced
        if wakes:
            early.woken = early.spins = True
        with nogil:
            self.admitted = holder
            if wakes:
                PyThread_release_lock(early.asleep)
            interrupted = PyThread_acquire_lock_timed(waiter.asleep, -1, 1) != PY_LOCK_ACQUIRED
            if not interrupted and waiter.spins:
                began = monotonic_us()
                while self.admitted != me and monotonic_us() - began <= SPIN_US:
                    yield_processor()
        if self.holder != me:
            if waiter in self.waiters:
                self.waiters.remove(waiter)
        elif interrupted:  # leave first: the handler may raise, block, or wait for the disk itself
            self.hand_over()
        else:
            self.note_progress()
            self.moved_at = 0
        return PyErr_CheckSignals() if interrupted else 0

    cdef void note_progress(self) noexcept:
        """Detect a stalled handover. Waiting for other writers is no stall, or one herd would cause the next."""
        cdef int64_t now
        if self.moved_at:
            now = monotonic_us()
            if now - self.moved_at > STALL_US:
                self.herd_until = now + min(HERD_FACTOR * (now - self.moved_at), <int64_t>HERD_US_MAX)
            self.moved_at = now

    cdef int hand_over(self) except -1:
        cdef _SyncWaiter waiter
        cdef int64_t now = monotonic_us()
        cdef bint herd = now < self.herd_until
        self.holder = self.admitted = 0
        while self.waiters and not self.holder:
            waiter = self.waiters.pop(0)
            if not herd:
                self.holder = waiter.thread
            if not waiter.woken:
                waiter.woken, waiter.spins = True, not herd and len(self.waiters) >= LONG_QUEUE
                PyThread_release_lock(waiter.asleep)
        self.moved_at = now if self.holder else 0
        return 0
