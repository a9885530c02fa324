# Reads and changes the links that the records of a page share. crdtsync/hub/records/shared_links.py defines them, and
# its `SharedLinks.add_to` is the reference for reading.

cdef enum:
    NOT_SHARED, NO_LINK, FIRST_STATE  # choices
    CHOICES = 64  # more than `shared_links.STATES_MAX` allows
    PAGES_KEPT_MAX = 500  # each of their links takes a few kilobytes
    EVENT_DIGITS_MAX = 5  # as in `shared_links.CORRELATION`


@cython.final
@cython.internal
cdef class SharedLink:
    """A `shared_links.SharedLink`, with the choice that was made last."""

    cdef object stored
    cdef bytes name  # packed
    cdef bytearray choices
    cdef list states
    cdef int last_choice  # that `choice_for` has made
    cdef Link known[CHOICES]  # the states that have been read, by choice; a version without a size marks the others

    def __cinit__(self, bytes name not None, stored):
        self.name, self.stored, self.choices, self.states = name, stored, stored.choices, stored.states

    cdef inline int choice_of(self, Py_ssize_t number) except -1:
        if number >= PyByteArray_GET_SIZE(self.choices):
            return NOT_SHARED
        return <unsigned char>PyByteArray_AS_STRING(self.choices)[number]

    cdef bint read_state(self, int choice, Link* link) except -1:
        cdef tuple state
        if choice >= CHOICES:
            return False
        cdef Link* known = &self.known[choice]
        if not known.version.size:
            state = <tuple>self.states[choice - FIRST_STATE]
            if not as_time(state[2], &known.synced):
                return False
            known.creation, known.version = <Creation><int>state[0], span_of(state[1])
        link.creation, link.version, link.synced = known.creation, known.version, known.synced
        return True

    cdef int choice_for(self, Link* link, Span version) except -1:
        cdef Link last
        if self.last_choice and self.read_state(self.last_choice, &last):
            if last.creation == link.creation and last.synced.seconds == link.synced.seconds:
                if equal_bytes(last.version, version):
                    return self.last_choice
        self.last_choice = self.stored.choice_for(<int>link.creation, bytes_of(version), time_object(link.synced))
        return self.last_choice


@cython.final
@cython.internal
cdef class SharedLinks:
    """Finds a row's place in a `shared_links.SharedLinks`. Consecutive rows are mostly of one page."""

    cdef object stored
    cdef Codec codec
    cdef dict pages  # by version and id, the links of the pages that were found
    cdef int64_t version
    cdef bytes page_id
    cdef list links  # of that page
    cdef bint is_changed  # that page was noted as changed
    cdef Py_ssize_t number  # of the row's event in it, or -1

    def __cinit__(self, Codec codec not None, stored):
        self.codec, self.stored, self.page_id, self.links, self.version, self.number = codec, stored, b"", [], -1, -1
        self.pages = {}

    cdef int find(self, Row row) except -1:
        cdef Span text
        cdef Py_ssize_t digits = 0, number = 0, weight = 1
        self.number = -1
        if not is_text(row.correlation):
            return 0
        text = text_in(row.correlation)
        while text.size and digits < EVENT_DIGITS_MAX and is_digit(text.data[text.size - 1]):
            text.size -= 1
            number += weight * (text.data[text.size] - c"0")
            digits, weight = digits + 1, 10 * weight
        if not (digits and text.size and text.data[text.size - 1] == c"-"):
            return 0
        text.size -= 1
        if row.version != self.version or not equal_bytes(text, span_of(self.page_id)):
            page_id = bytes_of(text)
            self.links = self.links_of(row.version, page_id)
            self.version, self.page_id, self.is_changed = row.version, page_id, False
        self.number = number
        return 0

    cdef list links_of(self, version, bytes page_id):
        """Updates of scattered records come back to the same pages. One without links may still get some."""
        cdef list links = self.pages.get((version, page_id))
        if links is None:
            found = self.stored.of(version, page_id.decode())
            links = [SharedLink(self.codec.pack(name), link) for name, link in found.items()]
            if links and len(self.pages) < PAGES_KEPT_MAX:
                self.pages[version, page_id] = links
        return links

    cdef bint add_to(self, Row row) except -1:
        """Returns false if the row has no room for them."""
        cdef SharedLink shared
        cdef int choice
        self.find(row)
        if self.number < 0:
            return True
        for shared in self.links:
            choice = shared.choice_of(self.number)
            if choice < FIRST_STATE or row.find_link(shared.name) >= 0:
                continue
            if row.link_count == LINKS_MAX or not shared.read_state(choice, &row.links[row.add_link(span_of(shared.name))]):
                return False
        return True

    cdef bint store(self, Link* link, Span version) except -1:
        """Keep a link of the row that was found last. Returns false, and has changed nothing, if it is not shared."""
        cdef SharedLink shared
        cdef int choice
        if self.number < 0:
            return False
        for shared in self.links:
            if equal_bytes(span_of(shared.name), link.name) and shared.choice_of(self.number) != NOT_SHARED:
                choice = shared.choice_for(link, version)
                if choice == NOT_SHARED:
                    return False
                if not self.is_changed:
                    self.stored.note_changed(self.version, self.page_id.decode())
                    self.is_changed = True
                shared.choices[self.number] = choice
                return True
        return False
