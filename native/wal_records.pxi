# Appending one record to the write-ahead log, and applying it. storage/wal/ has the segments and the syncs.

cdef extern from *:
    """
    #if PY_VERSION_HEX >= 0x030C0000
    #define frames_left() (PyThreadState_Get()->py_recursion_remaining)
    #else
    #define frames_left() (PyThreadState_Get()->recursion_remaining)
    #endif
    """
    int frames_left()

cdef enum:
    APPLY_FRAMES = 12  # the most stack frames that applying a record needs
    RECEIVED_BYTES = 65536  # a larger record from a peer always wakes the flusher, which also creates the next segment


cdef class JournalState:
    """The everyday part of crdtsync.storage.wal.journal.Journal, which has the methods for the rare steps."""
    cdef public WalTail tail
    cdef public object failed
    cdef public object _segment
    cdef public object _appended
    cdef public Py_ssize_t _room
    cdef public bint _torn

    def append(self, bytes payload not None, bint wake=True):
        """Append a payload, split into several records if it is too large for one. Return the last record's number.

        Without `wake`, a single record does not set `appended`. Raises DiskFull or JournalFailed. The payload is then
        not in the WAL, and a replay after a crash will not find it.
        """
        if self.failed:
            from crdtsync.errors import JournalFailed

            raise JournalFailed(self.failed)
        if len(payload) > self._room:
            return (<object>self)._append_split(payload)
        return self._append(payload, 0, wake)

    cpdef _append(self, bytes payload, uint32_t flags, bint wake=True):
        cdef uint64_t number
        if self.tail.offset + RECORD_SIZE + len(payload) > self._segment.size:
            (<object>self)._activate()
        try:
            number = self.tail.add(text_of(payload), len(payload), flags)
        except BaseException as error:  # including KeyboardInterrupt
            self._torn = True
            if isinstance(error, OSError):
                raise (<object>self).fail(error) from error
            raise
        if wake and not self._appended.up:
            self._appended.set()
        return number


cdef class LogState:
    """The everyday part of crdtsync.storage.wal.log.WriteAheadLog."""
    cdef public JournalState _journal  # None while it is not open
    cdef public object _notify
    cdef public bint has_received
    cdef public bint is_polled

    def record(self, bytes data not None, apply, tuple notification=None, bint received=False):
        """Append `data`, call `apply` to put it in memory, and notify the listeners. Return the record's number.

        This is atomic even if a signal handler raises in between (Ctrl-C). `apply` then runs a second time, so it must
        be idempotent; otherwise the next write would reuse this one's dots. `notification` is the bucket, its changed
        row keys, and whether the write is local. `received` says that the rows are a peer's, which has them too.
        Raises DiskFull, JournalFailed.
        """
        cdef JournalState journal = self._journal
        cdef bint wake = True, is_appended
        if journal is None:
            journal = (<object>self).journal  # which raises
        cdef uint64_t number = journal.tail.next
        if received and len(data) <= RECEIVED_BYTES:
            self.has_received, wake = True, not self.is_polled
        if frames_left() <= APPLY_FRAMES:
            raise RecursionError("maximum recursion depth exceeded before a write")
        try:
            record = journal.append(data, wake)
            apply()
        except BaseException:
            is_appended = journal.tail.next != number and not journal.failed
            try:
                if is_appended:
                    apply()
            except BaseException:  # out of memory
                (<object>journal).fail_out_of_memory()
                raise
            if is_appended and notification is not None:
                self._notify(*notification)
            raise
        if notification is not None:
            try:
                self._notify(*notification)
            except BaseException:
                self._notify(*notification)
                raise
        return record
