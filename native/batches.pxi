# The fast paths of batches: opening one, adding an operation, and applying a small one.
#
# `BatchState` lets a handle add a single-row write to the batch without a Python frame.

from cpython.weakref cimport PyWeakref_NewRef

cdef enum:
    OPERATION_BYTES = 64  # must match handles.batches
    SMALL_BATCH = 64  # operations; more would be costly to run again on the slow path, whose overhead they outweigh

cdef dict MODULES = __import__("sys").modules
cdef object running_loop = None  # asyncio._get_running_loop, once asyncio is loaded


cdef class BatchState:
    """See crdtsync.handles.batches.Batch, which also has the method `running_task()`."""
    cdef public object writer
    cdef public object bucket
    cdef public list operations
    cdef public Py_ssize_t bytes
    cdef public Py_ssize_t bytes_max
    cdef public bint open
    cdef public object scope
    cdef public unsigned long thread
    cdef public object task
    cdef Writer noted_by  # the writer that added an operation on the fast path


cdef int note_operation(Writer writer, str name, verb, PlaceState place, argument, Py_ssize_t size=-1) except -1:
    """Add to the innermost batch like Batch.of and Batch.add, unless it has another bucket. False: not done.

    `size`, if given, is what the operation counts towards the batch's limit.
    """
    cdef BatchState batch = open_batch(writer, name)
    cdef int fast_path = writer.fast_path_of(verb)
    cdef Py_ssize_t length = PyBytes_GET_SIZE(argument) if type(argument) is bytes else 0
    if batch is None or fast_path == SLOW_PATH:
        return False
    if fast_path == BY_ELEMENT and PyBytes_GET_SIZE(place.prefix) + length > ELEMENT_KEY_MAX:
        return False
    size = batch.bytes + (OPERATION_BYTES + length if size < 0 else size)
    if size > batch.bytes_max:
        return False
    batch.operations.append(operation_of(verb, place, argument))
    batch.bytes, batch.bucket, batch.noted_by = size, name, writer
    return True


def operations_size(list operations not None):
    """Return what operations count towards a batch's limit, and whether one is durable. Raises ValueTooLarge."""
    cdef Py_ssize_t size = 0
    cdef bint is_durable = False, are_elements = False
    cdef object last = None
    cdef PlaceState place
    for verb, place, argument in operations:
        if verb is not last:
            last, is_durable, are_elements = verb, is_durable or verb.durable, verb.takes in ("element", "elements")
        for part in <list>argument if type(argument) is list else [argument]:
            size += OPERATION_BYTES + (len(part) if type(part) is bytes else 0)
            if are_elements and len(place.prefix) + len(part) > ELEMENT_KEY_MAX:
                (<object>place).element(part)  # which raises
    return size, is_durable


def batch_registers(backend, verb, keys, values):
    """Add an operation that sets an lwwregister for each key to a node's open batch, as the handles would.

    Takes two lists, of keys and of scalars. Returns False if nothing has changed and the slow path is needed.
    """
    cdef Handles handles = handles_of(backend)
    cdef BatchState batch = batch_of(handles)
    cdef list operations = []
    cdef Py_ssize_t size = 0, at
    cdef PlaceState place
    cdef bytes payload
    if batch is None or type(keys) is not list or type(values) is not list or len(keys) != len(values):
        return False
    for at in range(len(keys)):
        place = handles.recent.make((<list>keys)[at], b"l")
        payload = packed_value((<list>values)[at], handles.writer.value_max)
        if place is None or payload is None:
            return False
        size += OPERATION_BYTES + PyBytes_GET_SIZE(payload)
        if size > batch.bytes_max:
            return False
        operations.append(operation_of(verb, place, payload))
    return note_operations(batch, handles, operations, size)


def batch_records(backend, records, FastRecords fast not None, bint nested):
    """Like `batch_registers`, for a dict of records by key, each of which is flat or can be converted by `fast`.

    `nested` is as in `update_many`.
    """
    cdef Handles handles = handles_of(backend)
    cdef BatchState batch = batch_of(handles)
    cdef list operations = []
    cdef Py_ssize_t size = 0, weight = 0
    cdef PlaceState place
    cdef bytes fields
    cdef Limits limits
    if batch is None or type(records) is not dict:
        return False
    read_limits(backend, &limits, nested)
    for key, record in (<dict>records).items():
        place = handles.recent.make(key, b"m")
        if place is None:
            return False
        fields = packed_fields(backend, &limits, place, record, &weight, fast.encode)
        if fields is not None:
            operations.append(operation_of(RECORD_VERB, place, fields))
            size += weight
        elif assignments := (fast.operations(backend, place, record) if nested else None):
            operations += assignments
            for _, _, payload in assignments:
                size += OPERATION_BYTES + len(payload)
        else:
            return False
        if size > batch.bytes_max:
            return False
    return note_operations(batch, handles, operations, size)


cdef bint note_operations(BatchState batch, Handles handles, list operations, Py_ssize_t size) except -1:
    """Add operations that count `size` bytes to a batch. False: there are none, or they do not fit."""
    if not operations or batch.bytes + size > batch.bytes_max:
        return False
    batch.operations.extend(operations)
    batch.bytes, batch.bucket, batch.noted_by = batch.bytes + size, handles.bucket, handles.writer
    return True


cdef inline tuple operation_of(verb, PlaceState place, argument):
    cdef tuple operation = (verb, place, argument)
    PyObject_GC_UnTrack(<void*>operation)  # a batch has thousands, and none is part of a cycle
    return operation


cdef inline BatchState batch_of(Handles handles):
    return None if handles is None or handles.writer is None else open_batch(handles.writer, handles.bucket)


cdef BatchState open_batch(Writer writer, str name):
    """Return the innermost batch if a write to the bucket `name` belongs to it. None: only Batch.of can tell."""
    cdef PyObject* current = NULL
    cdef BatchState batch
    PyContextVar_Get(writer.batches, NULL, &current)
    if current == NULL:
        return None
    found = <object>current
    Py_DECREF(found)
    if not isinstance(found, BatchState):
        return None
    batch = <BatchState>found
    if not batch.open or batch.writer is not writer.batch_owner:
        return None
    if batch.bucket is not name and batch.bucket is not None and batch.bucket != name:
        return None
    if batch.thread != PyThread_get_thread_ident() or batch.scope() is None or batch.task is not task_of(batch):
        return None
    return batch


cdef object task_of(BatchState batch):
    """Like Batch.running_task, but without a Python frame unless an event loop is running."""
    global running_loop
    if running_loop is None:
        if "asyncio" not in MODULES:
            return None
        running_loop = getattr(MODULES["asyncio"], "_get_running_loop", None)  # None while it is being imported
    return None if running_loop is None or running_loop() is None else (<object>batch).running_task()


cdef uint64_t write_small(Writer writer, str name, list operations, uint64_t* dot) except? 0:
    if writer.refuses_writes or len(operations) > SMALL_BATCH:
        return 0
    return <uint64_t>max(write_operations(writer, name, operations, dot), 0)


def fast_enter(type kind not None, current):
    """Decorate `BatchScope.__enter__`. Outside any other batch, it creates a `kind` and makes it the `current` one."""
    if not issubclass(kind, BatchState):
        raise TypeError("kind must be a subclass of BatchState")
    from threading import get_ident  # as in Batch.of: under gevent, it identifies the greenlet

    def decorate(method):
        def __enter__(self):
            cdef BatchState batch
            if self._batch is not None or current.get() is not None:
                return method(self)
            found = allocate(kind, EMPTY)
            batch = <BatchState>found
            batch.writer, batch.bucket, batch.operations, batch.open = self._writer, self._bucket, [], True
            batch.bytes, batch.bytes_max, batch.scope = 0, batch.writer.batch_bytes_max, PyWeakref_NewRef(self, None)
            batch.thread, batch.task = get_ident(), task_of(batch)
            found.sync, found.request_id, found.ended = self._sync, self._request_id, False
            found.outer = found.answer = found.timeout = None
            self._batch = batch
            self._token = current.set(batch)
            return self

        return _update_wrapper(__enter__, method)

    return decorate


def fast_exit(method):
    """Decorate `BatchScope.__exit__`. It applies a node's small batch, and waits for the disk if it has to.

    The batch's answer is `writer.outcome(actor, last seq, False, None, first seq)`.
    """
    def __exit__(self, kind, error, trace):
        cdef uint64_t[3] dot
        cdef uint64_t record
        cdef BatchState batch = self._batch
        cdef Writer writer = None if batch is None else batch.noted_by
        cdef object found = batch
        if writer is None or kind is not None or not batch.open or not batch.operations:
            return method(self, kind, error, trace)
        if self._before is not None or found.request_id is not None:
            return method(self, kind, error, trace)
        batch.open = False
        writer.batches.reset(self._token)
        self._token = None
        record = write_small(writer, batch.bucket, batch.operations, dot)
        if not record:
            return method(self, kind, error, trace)
        if writer.each:
            writer.core.wal.wait_durable(record)
        if writer.after_write is not None:
            writer.after_write()
        found.answer, found.ended = batch.writer.outcome(dot[0], dot[1], False, None, dot[2]), True
        if found.sync:
            writer.core.wal.wait_durable(record)

    return _update_wrapper(__exit__, method)
