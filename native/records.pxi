# Conversion of records to operations. Contract: crdtsync/kernels/pure/records.py.


@cython.final
cdef class FastRecords:
    cdef object assign
    cdef object encode

    def __init__(self, assign, encode):
        self.assign = assign
        self.encode = encode

    cpdef list operations(self, backend, PlaceState place, record):
        cdef list found = []
        cdef Limits limits
        if type(record) is not dict or place is None:
            return None
        read_limits(backend, &limits)
        return found if self.add_record(found, backend, &limits, place, <dict>record) else None

    def update(self, method):
        def update(HandleState handle not None, record, *, ttl=None):
            cdef list operations = None if ttl is not None else self.operations(handle._backend, handle.place(), record)
            if operations is None:
                method(handle, record, ttl=ttl)
            else:
                write_through(handle, operations)

        return _update_wrapper(update, method)

    def set_item(self, method):
        def __setitem__(HandleState handle not None, field, value):
            cdef list operations = []
            cdef Limits limits
            read_limits(handle._backend, &limits)
            if self.add_field(operations, handle._backend, &limits, handle.place(), field, value):
                write_through(handle, operations)
            else:
                method(handle, field, value)

        return _update_wrapper(__setitem__, method)

    cdef int add_record(self, list found, backend, const Limits* limits, PlaceState place, dict record) except -1:
        """Append a record's operations to `found`. Returns False if the slow path is needed."""
        cdef PlaceState inner
        for field, value in record.items():
            if type(value) is dict:
                inner = place_inside(place, field, b"m", limits.depth, limits.key_bytes)
                if inner is None or not value or not self.add_record(found, backend, limits, inner, <dict>value):
                    return False
            elif not self.add_field(found, backend, limits, place, field, value):
                return False
        return True

    cdef int add_field(self, list found, backend, const Limits* limits, PlaceState place, field, value) except -1:
        cdef PlaceState register = place_inside(place, field, b"l", limits.depth, limits.key_bytes)
        cdef bytes payload = packed_value(value, limits.value_bytes)
        cdef tuple operation
        if payload is None:
            payload = self.encode(backend, value)
        if register is None or payload is None:
            return False
        operation = (self.assign, register, payload)
        PyObject_GC_UnTrack(<void*>operation)  # the verb outlives it, and the rest is not tracked either
        found.append(operation)
        return True


cdef struct Limits:
    Py_ssize_t depth
    Py_ssize_t key_bytes
    Py_ssize_t value_bytes


cdef inline int read_limits(backend, Limits* limits) except -1:
    limits.depth = backend.depth_max
    limits.key_bytes = backend.key_bytes_max
    limits.value_bytes = backend.value_bytes_max
    return 0


cdef int write_through(HandleState handle, list operations) except -1:
    """Like HandleState.put, for several operations."""
    cdef Writer writer = handle._hot
    if writer is None or writer.refuses_writes or writer.each or not writer.unbatched():
        handle._backend.write_all(operations)
    elif not write_operations(writer, handle.bucket, operations):
        handle._backend.write_all(operations)
    elif writer.after_write is not None:
        writer.after_write()
    return 0
