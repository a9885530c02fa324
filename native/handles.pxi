# Creation of places and handles from key names.
#
# Places are kept in a direct-mapped cache: a new place replaces the one in its slot, so memory is bounded and lookups
# never search. The benefit is that a counter's place also caches the row key of its cell.

cdef extern from *:
    """
    static CYTHON_INLINE PyObject* allocate(PyObject* kind, PyObject* empty) {
        return ((PyTypeObject*)kind)->tp_new((PyTypeObject*)kind, empty, NULL);
    }
    """
    object allocate(object kind, tuple empty)  # allocates an object without __init__ or type.__call__

cdef tuple EMPTY = ()

cdef enum:
    RECENT_PLACES = 31


@cython.final
cdef class Places:
    """A cache of places by key name and type, shared by all buckets."""
    cdef object kind
    cdef Py_ssize_t most
    cdef list slots

    def __init__(self, type kind not None, Py_ssize_t most, Py_ssize_t count):
        """Cache up to `count` places of class `kind`, for names of up to `most` bytes."""
        if not issubclass(kind, PlaceState):
            raise TypeError("kind must be a subclass of PlaceState")
        if count < 1:
            raise ValueError("count must be at least 1")
        self.kind = kind
        self.most = most
        self.slots = [None] * count

    cpdef PlaceState of(self, name, bytes code):
        """Return the place of the object of type `code` under a key, or None if `name_prefix` rejects the name."""
        cdef Py_ssize_t slot
        cdef PlaceState place
        if code is None:
            raise TypeError("code must be bytes")
        if type(name) is not str:
            return None
        slot = slot_of(name, code, PyList_GET_SIZE(self.slots))
        found = <object>PyList_GET_ITEM(self.slots, slot)
        if found is not None:
            place = <PlaceState>found
            if (place.name is name or (hash(place.name) == hash(name) and place.name == name)) and place.code == code:
                return place
        place = self.make(name, code)
        if place is not None:
            self.slots[slot] = place
        return place

    cpdef PlaceState at(self, name, path, bytes code, Py_ssize_t depth_max):
        """Like `of`, for the field that `path` leads to, if any. Without a `code`, the place covers every type."""
        cdef Py_ssize_t left = len(path)
        cdef PlaceState place = self.of(name, b"m" if left else code)
        if left == 0 or code is None:
            return None if left else place
        for field in path:
            left -= 1
            if place is not None:
                place = place_inside(place, field, b"m" if left else code, depth_max, self.most)
        if place is not None and not code:
            place.levels = EMPTY
        return place

    cdef inline PlaceState make(self, name, bytes code):
        """Return a new place without caching it, or None for an invalid name."""
        cdef bytes prefix = name_prefix(name, code, self.most)
        cdef PlaceState place
        if prefix is None:
            return None
        place = <PlaceState>allocate(self.kind, EMPTY)
        place.name = <str>name
        place.fields = EMPTY
        place.code = code
        place.prefix = prefix
        place.levels = EMPTY
        place._actor = -1
        place._cell = b""
        PyObject_GC_UnTrack(<void*>place)  # as in `place_inside`
        return place


cdef inline Py_ssize_t slot_of(object name, bytes code, Py_ssize_t count) except -1:
    """Return a place's cache slot. The type byte is added so that two types of one name do not collide."""
    cdef size_t hashed = <size_t>hash(name)
    if PyBytes_GET_SIZE(code):
        hashed += <unsigned char>PyBytes_AS_STRING(code)[0]
    return <Py_ssize_t>(hashed % <size_t>count)


@cython.final
cdef class Handles:
    """A factory for the handles of one bucket's objects."""
    cdef object backend
    cdef Places places  # for counters, whose places also cache the row key of their cell
    cdef Places recent  # for other types; small enough to stay in the CPU cache
    cdef Writer writer
    cdef str bucket
    cdef object kind  # class of the last handle
    cdef bytes code

    def __init__(self, backend, Places places not None):
        """Invalid names are passed to `backend._place(name, code)`, which raises the error."""
        self.backend = backend
        self.places = places
        self.recent = Places(places.kind, places.most, RECENT_PLACES)
        self.writer = backend.writer
        self.bucket = backend.name

    @cython.binding(False)
    def make(self, type kind not None, name, /):
        """Return a handle of class `kind` for the key `name`. The class determines the object's type."""
        return self.handle(kind, name)

    cdef HandleState handle(self, type kind, name):
        cdef HandleState handle
        cdef bytes code = self.code
        if kind is not self.kind:
            code = kind.CODE
            self.kind, self.code = kind, code
        handle = <HandleState?>allocate(kind, EMPTY)
        if isinstance(handle, GCounterBase):  # its steps rely on `located`
            handle.located = self.places.of(name, code)
        elif is_name(name, self.places.most):
            handle.places, handle.key_name, handle.code = self.recent, <str>name, code
        if handle.located is None and handle.places is None:
            handle.located = self.backend._place(name, code)
        handle._backend = self.backend
        handle._hot = self.writer
        handle.bucket = self.bucket
        return handle


cdef inline int is_name(name, Py_ssize_t most) except -1:
    """Return whether name_prefix accepts the name."""
    cdef Py_ssize_t size
    if type(name) is not str or not PyUnicode_IS_ASCII(name):
        return name_prefix(name, b"", most) is not None
    size = PyUnicode_GET_LENGTH(name)
    return 1 <= size <= most and memchr(PyUnicode_DATA(name), 0, size) == NULL


def fast_handle(given):
    """Decorate the method `(name)` that makes a handle, to save its Python frames.

    `given` is the handle's class, or a function that returns a class that is defined later.
    """
    cdef type kind = None
    cdef bytes code = None

    def decorate(method):
        def make(self, name):
            nonlocal kind, code
            cdef Handles handles
            cdef HandleState handle
            if code is None:
                kind = given if isinstance(given, type) else given()
                code = kind.CODE
            if isinstance(self, HandleState):
                handle = field_handle(<HandleState>self, kind, code, name)
            else:
                handles = handles_of(self)
                handle = None if handles is None else handles.handle(kind, name)
            return method(self, name) if handle is None else handle

        return _update_wrapper(make, method)

    return decorate


def fast_set(verb):
    """Decorate a register's `set(value, *, ttl=None)`, which runs `verb`, to save its frame."""
    def decorate(method):
        def set(HandleState self not None, value, *, ttl=None):
            cdef bytes payload = None if ttl is not None else self.simple(value)
            if payload is None:
                method(self, value, ttl=ttl)
            else:
                self.put(verb, self.place(), payload)

        return _update_wrapper(set, method)

    return decorate


cdef Handles handles_of(owner):
    """Return the Handles whose `make` is a bucket's or node's `_object`, or None if it uses another factory."""
    make = getattr(owner, "_object", None)
    if PyCFunction_CheckExact(make) and PyCFunction_GET_SELF(make) != NULL:
        if type(<object>PyCFunction_GET_SELF(make)) is Handles:
            return <Handles>PyCFunction_GET_SELF(make)
    return None


cdef HandleState field_handle(HandleState outer, type kind, bytes code, name):
    """Return the handle of an object in a map's field, or None for a name that the slow path must reject."""
    cdef HandleState handle
    backend = outer._backend
    cdef PlaceState place = place_inside(outer.place(), name, code, backend.depth_max, backend.key_bytes_max)
    if place is None:
        return None
    handle = <HandleState?>allocate(kind, EMPTY)
    handle._backend = backend
    handle.located = place
    handle._hot = outer._hot
    handle.bucket = outer.bucket
    return handle


cdef PlaceState place_inside(PlaceState outer, field, bytes code, Py_ssize_t depth_max, Py_ssize_t most):
    """Like Place.inside, but return None instead of raising."""
    cdef bytes level = field_prefix(outer.prefix, field, most)
    cdef PlaceState place
    if level is None or len(outer.fields) >= depth_max:
        return None
    place = <PlaceState>allocate(type(outer), EMPTY)
    place.name = outer.name
    place.fields = outer.fields + (field,)
    place.code = code
    place.prefix = joined(level, text_of(code), PyBytes_GET_SIZE(code))
    place.levels = (level,) + outer.levels
    place._actor = -1
    place._cell = b""
    # These hold only str and bytes. A batch has thousands, which the garbage collector need not traverse.
    PyObject_GC_UnTrack(<void*>place.fields)
    PyObject_GC_UnTrack(<void*>place.levels)
    PyObject_GC_UnTrack(<void*>place)
    return place


cdef bytes field_prefix(bytes prefix, field, Py_ssize_t most):
    """Return the row key prefix of one field of the map `prefix`, or None for an invalid field name."""
    cdef const char* text
    cdef Py_ssize_t size = 0
    if type(field) is not str:
        return None
    try:
        text = PyUnicode_AsUTF8AndSize(field, &size)
    except UnicodeEncodeError:
        return None
    if size > most or memchr(text, 0, size) != NULL:
        return None
    return joined(prefix, <const unsigned char*>text, size + 1)  # with the NUL that ends the text
