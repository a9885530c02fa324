# Adding an operation to an open batch. Contract: crdtsync/kernels/pure/batches.py.

cdef enum:
    OPERATION_BYTES = 64  # must match handles.batches


cdef class BatchState:
    cdef public object writer
    cdef public object bucket
    cdef public list operations
    cdef public object bytes
    cdef public object bytes_max
    cdef public bint open
    cdef public object scope
    cdef public unsigned long thread
    cdef public object task


cdef int note_operation(Writer writer, str name, verb, PlaceState place, argument) except -1:
    """Add to the innermost batch like Batch.of and Batch.add, if it is bound to this bucket. False: not done."""
    cdef object found = writer.batches.get()
    cdef BatchState batch
    cdef Py_ssize_t size = OPERATION_BYTES
    cdef int fast_path
    if not isinstance(found, BatchState):
        return False
    batch, fast_path = <BatchState>found, verb.fast_path
    if fast_path == SLOW_PATH or not batch.open or batch.writer is not writer.batch_owner or batch.bucket != name:
        return False
    if batch.thread != PyThread_get_thread_ident() or batch.scope() is None or batch.task is not found.running_task():
        return False
    if type(argument) is bytes:
        size += PyBytes_GET_SIZE(argument)
        if fast_path == BY_ELEMENT and PyBytes_GET_SIZE(place.prefix) + PyBytes_GET_SIZE(argument) > ELEMENT_KEY_MAX:
            return False
    total = batch.bytes + size
    if total > batch.bytes_max:
        return False
    batch.operations.append((verb, place, argument))
    batch.bytes = total
    return True
