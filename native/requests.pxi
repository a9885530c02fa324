# The node's reader of requests that write and read.
#
# An ApplyRequest is split into its operations and its other fields. An operation is decoded here if it is certainly
# valid, and has its fields in the order that every protobuf encoder gives them. Any other is left to the generated code
# in service/operations.py, which also converts values from their own kinds of message, and words the errors.
# The queries of a ReadRequest are treated in the same way.

cdef enum:
    TAKES_NOTHING = 0
    TAKES_GROWTH = 1
    TAKES_STEP = 2
    TAKES_VALUE = 3
    TAKES_ELEMENT = 4
    TAKES_ARGUMENTS = 5
    TAKES_ELEMENTS = 6
    TAKES_FIELD = 7
    TAG_WANTS_VALUE = 0x10  # of Query
    OTHER_FIELDS_MAX = 8
    TEXT_HEAD_MAX = 5
    ARGUMENT_WEIGHT = 32  # bytes of an undecoded operation that cost as much as applying one argument

cdef dict TAKES = {
    "nothing": TAKES_NOTHING, "growth": TAKES_GROWTH, "step": TAKES_STEP, "value": TAKES_VALUE,
    "element": TAKES_ELEMENT, "arguments": TAKES_ARGUMENTS, "elements": TAKES_ELEMENTS, "field": TAKES_FIELD,
}


@cython.final
cdef class RequestReader:
    """Reads the ApplyRequests and ReadRequests of one node."""
    cdef dict verbs
    cdef dict codes
    cdef Places places
    cdef Py_ssize_t depth_max
    cdef Py_ssize_t bytes_max
    cdef Py_ssize_t most

    def __cinit__(
        self, dict verbs not None, dict codes not None, Places places not None, Py_ssize_t depth_max,
        Py_ssize_t bytes_max, Py_ssize_t most,
    ):
        """`verbs` has the type byte that each verb needs, or None for any. `codes` has that of each type's name.

        `depth_max` and `bytes_max` limit a value, and `most` the number of operations.
        """
        self.verbs = {verb.name.encode(): (verb, code, TAKES[verb.takes]) for verb, code in verbs.items()}
        self.codes = {name.encode(): code for name, code in codes.items()}
        self.places, self.depth_max, self.bytes_max, self.most = places, depth_max, bytes_max, most

    def operations(self, bytes data not None):
        """Return an ApplyRequest's other fields, its operations, the indexes of the undecoded ones, and its weight.

        The fields are in the order of their numbers. An operation is (verb, place, argument), or its bytes if it is
        undecoded. The weight estimates the work that is left, in bytes of a request that the generated code would read.
        Returns None for a request that is malformed, has an unknown field, or has too many operations.
        """
        cdef Span span = span_over(data), content
        cdef uint64_t tag, number, instance = 0
        cdef unsigned char first
        cdef Py_ssize_t weight = 0
        cdef list found = [], undecoded = []
        cdef str bucket = "", request_id = "", after = ""
        cdef bint sync = False, without_token = False
        while span.at < span.end:
            first = span.at[0]
            if not take_wire_field(&span, &tag, &number, &content) or tag != first:
                return None
            if tag == TAG_OPERATIONS and len(found) < self.most:
                if (operation := self.operation(content)) is None:
                    undecoded.append(len(found))
                    found.append(span_bytes(content))
                    weight += ARGUMENT_WEIGHT + number
                else:
                    found.append(operation)
                    weight += ARGUMENT_WEIGHT * (1 + len(operation[2]) if type(operation[2]) is list else 1)
            elif tag == TAG_INSTANCE:
                instance = fixed64_of(content)
            elif tag == TAG_SYNC:
                sync = number != 0
            elif tag == TAG_WITHOUT_TOKEN:
                without_token = number != 0
            elif tag == TAG_BUCKET and is_utf8(content.at, content.end):
                bucket = span_text(content)
            elif tag == TAG_REQUEST_ID and is_utf8(content.at, content.end):
                request_id = span_text(content)
            elif tag == TAG_AFTER and is_utf8(content.at, content.end):
                after = span_text(content)
            else:
                return None
        return (bucket, request_id, sync, after, without_token, instance), found, undecoded, weight

    def queries(self, bytes data not None):
        """Return a ReadRequest's bucket, instance and `packed`, its other fields, and its queries.

        A query for a value is its place. Any other is its place and its encoded question, or None and all its bytes if
        it is undecoded. Returns None for a request that is malformed, or has more fields than a ReadRequest knows.
        """
        cdef Span span = span_over(data), content
        cdef const unsigned char* begin
        cdef uint64_t tag, number, instance = 0
        cdef bint packed = False
        cdef list found = [], rest = []
        cdef str bucket = ""
        while span.at < span.end:
            begin = span.at
            if not take_wire_field(&span, &tag, &number, &content):
                return None
            if tag == TAG_QUERIES:
                found.append(self.query(content))
            elif tag == TAG_BUCKET and is_utf8(content.at, content.end):
                bucket = span_text(content)
            elif tag == TAG_INSTANCE:
                instance = fixed64_of(content)
            elif tag == TAG_WANTS_PACKED:
                packed = number != 0
            elif len(rest) < OTHER_FIELDS_MAX:
                rest.append(PyBytes_FromStringAndSize(<const char*>begin, span.at - begin))
            else:
                return None
        return bucket, instance, packed, b"".join(rest), found

    cdef object query(self, Span whole):
        cdef Span question = whole, where, rest, content
        cdef uint64_t tag, number
        cdef PlaceState place = self.place(where) if take_content(&question, TAG_PLACE, &where) else None
        rest = question
        if place is None or not take_wire_field(&rest, &tag, &number, &content) or rest.at != rest.end or tag >> 3 == 1:
            return None, span_bytes(whole)
        return place if tag == TAG_WANTS_VALUE and number == 1 else (place, span_bytes(question))

    cdef tuple operation(self, Span span):
        cdef Span where, name
        if not take_content(&span, TAG_PLACE, &where) or not take_content(&span, TAG_VERB, &name):
            return None
        known = self.verbs.get(span_bytes(name))
        cdef PlaceState place = None if known is None else self.place(where)
        if place is None:
            return None
        verb, code, takes = <tuple>known
        if code is not None and code != place.code:
            return None
        if takes == TAKES_NOTHING:
            return (verb, place, None) if span.at == span.end else None
        argument = self.argument(span, takes)
        return None if argument is None else (verb, place, argument)

    cdef PlaceState place(self, Span span):
        cdef Span key, part = span
        cdef list path = None
        if not take_content(&span, TAG_KEY, &key) or not is_utf8(key.at, key.end):
            return None
        while take_content(&span, TAG_PATH, &part):
            path = path or []
            if len(path) == self.depth_max or not is_utf8(part.at, part.end):
                return None
            path.append(span_text(part))
        code = self.codes.get(span_bytes(part)) if take_content(&span, TAG_TYPE, &part) else b""
        if code is None or span.at != span.end:
            return None
        return self.places.at(span_text(key), path or EMPTY, code, self.depth_max)

    cdef object argument(self, Span span, int takes):
        cdef Span value, text
        cdef uint64_t tag, number
        cdef bint is_list = takes == TAKES_ARGUMENTS or takes == TAKES_ELEMENTS
        if not take_content(&span, TAG_ARGUMENTS if is_list else TAG_ARGUMENT, &value) or span.at != span.end:
            return None
        if is_list:
            return self.payloads(value, takes == TAKES_ELEMENTS)
        if takes == TAKES_VALUE or takes == TAKES_ELEMENT:
            return self.payload(value, takes == TAKES_ELEMENT)
        if not take_wire_field(&value, &tag, &number, &text) or value.at != value.end:
            return None
        if takes == TAKES_FIELD:
            if tag != TAG_TEXT or number > <uint64_t>self.places.most or memchr(text.at, 0, number) != NULL:
                return None
            return span_bytes(text) if is_utf8(text.at, text.end) else None
        if tag != TAG_INTEGER or number == 0 or number == ~<uint64_t>0 or (number & 1 and takes == TAKES_GROWTH):
            return None
        return unzigzagged(number)

    cdef list payloads(self, Span span, bint are_elements):
        cdef Span value
        cdef list found = []
        while span.at < span.end:
            payload = self.payload(value, are_elements) if take_content(&span, TAG_EACH, &value) else None
            if payload is None:
                return None
            found.append(payload)
        return (list(dict.fromkeys(found)) or None) if are_elements else found

    cdef bytes payload(self, Span value, bint is_element):
        """Return the canonical bytes of a Value that has them, or has text."""
        cdef Span content
        cdef BlockText rest
        cdef uint64_t tag, size
        cdef unsigned char[9] head
        if not take_wire_field(&value, &tag, &size, &content) or value.at != value.end:
            return None
        if tag == TAG_PACKED and size <= <uint64_t>self.bytes_max:
            rest = text_from(content.at, size)
            if take_canonical(&rest, 0 if is_element else self.depth_max) and rest.size == 0:
                return span_bytes(content)
        elif tag == TAG_TEXT and size + TEXT_HEAD_MAX <= <uint64_t>self.bytes_max and is_utf8(content.at, content.end):
            return joined((<char*>head)[: text_head(head, size)], content.at, size)
        return None
