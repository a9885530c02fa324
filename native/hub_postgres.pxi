# Rows in PostgreSQL's text format. The parsers and the decoder are in crdtsync.hub.connectors.postgres.

cdef enum:
    DIGITS_MAX = 18  # any number of this length fits in 63 bits
    UUID_LENGTH = 36
    TUPLE_START = 6  # in a change: after the message's type, the table's OID and the tuple's type
    BEGIN_SIZE = 21
    COMMIT_SIZE = 26
    POSTGRES_EPOCH = 946684800  # `pgoutput.EPOCH`
    NUMBER_BITS = 12  # as in `rows`
    NUMBER_MAX = 4095


def parse_numeric(str text not None):
    """A Decimal. NaN and Infinity stay text."""
    if not text or text[len(text) - 1] > "9":
        return text
    return Decimal(text)


def parse_uuid(str text not None):
    """`UUID(text)`, without running its constructor for the form that PostgreSQL prints."""
    cdef uint64_t high = 0, low = 0
    cdef int digits = 0
    cdef Py_UCS4 character
    if len(text) != UUID_LENGTH:
        return UUID(text)
    for character in text:
        if character == "-":
            continue
        high = high << 4 | low >> 60
        if "0" <= character <= "9":
            low = low << 4 | (<uint64_t>character - 48)
        elif "a" <= character <= "f":
            low = low << 4 | (<uint64_t>character - 87)
        else:
            return UUID(text)
        digits += 1
    if digits != 32:
        return UUID(text)
    value = UUID.__new__(UUID)
    PyObject_GenericSetAttr(value, "int", <object>high << 64 | <object>low)
    PyObject_GenericSetAttr(value, "is_safe", UNKNOWN_SAFETY)
    return value


cdef inline object parse_text(object parser, object text):
    if parser is None:
        return text
    try:
        return parser(text)
    except ValueError:
        return text


cdef inline object parse_bytes(object parser, const unsigned char* data, Py_ssize_t size):
    cdef int64_t number = 0
    cdef Py_ssize_t index
    if parser is int and 0 < size <= DIGITS_MAX:
        for index in range(size):
            if not 48 <= data[index] <= 57:
                break
            number = number * 10 + (data[index] - 48)
        else:
            return number
    return parse_text(parser, PyUnicode_DecodeUTF8(<const char*>data, size, NULL))


cpdef dict parse_row(list columns, texts):
    """A row from the text of each column. A text that its parser refuses stays text."""
    cdef dict data = {}
    cdef Py_ssize_t index
    if len(texts) != len(columns):
        raise ValueError(f"A row has {len(texts)} values for {len(columns)} columns")
    for index in range(len(columns)):
        name, parser = columns[index]
        text = texts[index]
        data[name] = None if text is None else parse_text(parser, text)
    return data


@cython.final
@cython.no_gc
cdef class TextRow:
    """What a `packed.PackedEvent` holds of a row that a query has returned: the arguments of `parse_row`."""

    cdef list columns
    cdef object texts

    def __cinit__(self, list columns not None, texts):
        self.columns, self.texts = columns, texts

    def parsed(self):
        return parse_row(self.columns, self.texts)

    cdef bint includes(self, dict part, bint as_keys) except -1:
        """Whether it has all items of a dict. Only those are parsed, and with `as_keys` turned into a key's text."""
        cdef Py_ssize_t index, found = 0
        for index in range(len(self.columns)):
            name, parser = self.columns[index]
            value = part.get(name, MISSING)
            if value is not MISSING:
                text = self.texts[index]
                stored = None if text is None else parse_text(parser, text)
                if (plain_key(stored) if as_keys else stored) != value:
                    return False
                found += 1
        return found == len(part)


def read_events(resource, list columns not None, rows, version, own, event_type):
    """The events of `rows.Source.read`, before it completes them. `event_type` is `Event` or `PackedEvent`."""
    cdef Maker maker = maker_of(event_type)
    cdef bint parses = event_type is dataclass_of(event_type)
    cdef list events = []
    for texts in rows:
        data = parse_row(columns, texts) if parses else TextRow(columns, texts)
        events.append(maker.make((resource, data, False, "", None, version, True, own)))
    return events


cdef inline uint32_t uint32_at(const unsigned char* data) noexcept:
    return <uint32_t>data[0] << 24 | <uint32_t>data[1] << 16 | <uint32_t>data[2] << 8 | data[3]


cdef int cut_off() except -1:
    raise ValueError("A row in the replication stream is cut off")


cdef Py_ssize_t take_tuple(bytes message, Py_ssize_t at, list columns, dict data) except -1:
    """Add the row at an offset to `data`, and return where it ends."""
    cdef const unsigned char* content = <const unsigned char*>PyBytes_AS_STRING(message)
    cdef Py_ssize_t end = PyBytes_GET_SIZE(message)
    cdef uint32_t size
    cdef unsigned char kind
    if not 0 <= at <= end - 2:
        cut_off()
    at += 2
    for name, parser in columns:
        if at >= end:
            cut_off()
        kind = content[at]
        at += 1
        if kind == c"t":
            if end - at < 4:
                cut_off()
            size = uint32_at(content + at)
            at += 4
            if size > <uint64_t>(end - at):
                cut_off()
            data[name] = parse_bytes(parser, content + at, size)
            at += size
        elif kind == c"n":
            data[name] = None
    return at


def read_tuple(bytes message not None, Py_ssize_t at, list columns not None):
    """The row at an offset, and where it ends. An unchanged TOAST value is left out."""
    cdef dict data = {}
    at = take_tuple(message, at, columns, data)
    return data, at


cdef inline bint take_logged_cell(Span* rest, Span* text) noexcept:
    """Read the next column of a row. NULL has no data. Returns false if the value is left out or cut off."""
    cdef uint64_t kind, size
    if not take_number(rest, 1, &kind):
        return False
    if kind == c"n":
        text[0] = Span(NULL, 0)
        return True
    if kind != c"t" or not take_number(rest, 4, &size):
        return False
    text[0] = Span(rest.data, size)
    return skip_bytes(rest, size)


@cython.final
@cython.internal
cdef class PlainTable:
    """What the changes of a table have in common, as long as it has the same `pgoutput._Layout`."""

    cdef object layout
    cdef list columns, packed_names, parsers
    cdef tuple fields  # the first ones of an event
    cdef bytes is_key, is_counter  # by column

    def __cinit__(self, layout, Codec codec):
        self.layout, self.columns, self.fields = layout, layout.columns, (layout.source.resource, None)
        self.parsers = [parser for _, parser in self.columns]
        self.is_key = bytes([name in layout.source.keys for name, _ in self.columns])
        self.is_counter = bytes([name in layout.source.counters for name, _ in self.columns])
        try:
            self.packed_names = None if codec is None else [codec.pack(name) for name, _ in self.columns]
        except ValueError:  # a name is not Unicode
            self.packed_names = None

    cdef Py_ssize_t take_old_row(self, bytes message, dict counters) except -1:
        """Add the old values of an update's counters to a dict, and return where its new row begins.

        Returns 0 unless both rows are whole and have the same key.
        """
        cdef Span old = span_of(message), new, before, after
        cdef Py_ssize_t index, start
        if not skip_bytes(&old, TUPLE_START + 2):
            return 0
        new = old
        for index in range(len(self.columns)):
            if not take_logged_cell(&new, &before):
                return 0
        start = len(message) - new.size + 1
        if not skip_bytes(&new, 3):
            return 0
        for index in range(len(self.columns)):
            if not (take_logged_cell(&old, &before) and take_logged_cell(&new, &after)):
                return 0
            if self.is_key[index]:
                if before.data == NULL or after.data == NULL or before.size != after.size:
                    return 0
                if memcmp(before.data, after.data, before.size):
                    return 0
            if self.is_counter[index]:
                name, parser = self.columns[index]
                counters[name] = None if before.data == NULL else parse_bytes(parser, before.data, before.size)
        return start


@cython.final
@cython.internal
cdef class ChangeEvents:
    """Makes the events of changes. `event_type` is `Event`, or `PackedEvent` to leave rows packed where it can."""

    cdef Maker decoded, packed
    cdef Codec codec  # None: no row is packed
    cdef dict tables  # by OID

    def __cinit__(self, event_type):
        self.decoded, self.packed = maker_of(dataclass_of(event_type)), maker_of(event_type)
        self.codec, self.tables = getattr(event_type, "compiled_codec", None), {}

    cdef PlainTable table_of(self, oid, layout):
        """None unless the table is plain."""
        cdef PlainTable table = self.tables.get(oid)
        if table is None or table.layout is not layout:
            if layout is None or not layout.source.plain:
                return None
            table = self.tables[oid] = PlainTable(layout, self.codec)
        return table

    cdef object row_of(self, bytes message, Py_ssize_t at, PlainTable table):
        """The new row of a change, as bytes or as a dict."""
        names = table.packed_names
        data = None if names is None else packed_tuple(self.codec, message, at, names, table.parsers)
        if data is not None:
            return data
        cdef dict row = {}
        take_tuple(message, at, table.columns, row)
        return row

    cdef bint is_marked(self, mark, layout, event, data) except -1:
        """`pgoutput._Mark.covers`, which is called unless the keys are parsed and are one integer or text."""
        if mark.covers_all:
            return True
        keys, names = mark._keys, mark._names
        if keys is not None and len(names) == 1:
            value = key_in(data, self.codec.pack(names[0])) if type(data) is bytes else data.get(names[0])
            if type(value) is int or type(value) is str:
                return value in keys
        return mark.covers(layout, event.data)


cdef object simple_event(bytes message, dict layouts, transaction, ChangeEvents events):
    """The event that `pgoutput.Decoder` makes of an insert, or of an update that keeps its key, in a plain table.

    Returns None, and changes nothing, for any other message.
    """
    cdef const unsigned char* content = <const unsigned char*>PyBytes_AS_STRING(message)
    cdef Maker maker
    cdef Py_ssize_t at = TUPLE_START
    cdef dict old = None
    if PyBytes_GET_SIZE(message) < TUPLE_START or content[0] not in b"IU" or content[TUPLE_START - 1] not in b"NO":
        return None
    oid = <object>uint32_at(content + 1)
    cdef PlainTable table = events.table_of(oid, layouts.get(oid))
    if table is None:
        return None
    if content[TUPLE_START - 1] == c"O":
        old = {}
        at = table.take_old_row(message, old)
        if at == 0:
            return None
    data = events.row_of(message, at, table)
    version = transaction.version
    current = version >= transaction.version_max
    if not current:
        version += 1
        transaction.version = version
    maker = events.packed if type(data) is bytes else events.decoded
    event = maker.make(table.fields)
    maker.set(event, DATA, data)
    maker.set(event, TIME, transaction.time)
    maker.set(event, VERSION, version)
    maker.set(event, CURRENT, current)
    maker.set(event, TYPE, "insert" if content[0] == c"I" else "update")
    maker.set(event, TRANSACTION, transaction.id)
    if old:
        maker.set(event, OLD_VALUES, old)
    mark = transaction.mark
    if mark is not None and mark.table == oid:
        maker.set(event, OWN, events.is_marked(mark, table.layout, event, data))
    return event


cdef inline uint64_t uint64_at(const unsigned char* data) noexcept:
    return <uint64_t>uint32_at(data) << 32 | uint32_at(data + 4)


cdef bint feed_boundary(decoder, bytes message, Maker transactions) except -1:
    """Decode a BEGIN or a COMMIT. Returns False, and changes nothing, for any other message."""
    cdef const unsigned char* content = <const unsigned char*>PyBytes_AS_STRING(message)
    cdef Py_ssize_t size = PyBytes_GET_SIZE(message)
    cdef object lsn, version
    if size == BEGIN_SIZE and content[0] == c"B":
        lsn = uint64_at(content + 1)
        version = (lsn + decoder._offset) << <object>NUMBER_BITS
        began = <double>POSTGRES_EPOCH + <double><int64_t>uint64_at(content + 9) / 1e6
        name = str(uint32_at(content + 17))
        decoder._transaction = transactions.make((name, began, version, version + <object>NUMBER_MAX))
        decoder.in_transaction = True
    elif size == COMMIT_SIZE and content[0] == c"C":
        lsn = uint64_at(content + 10)
        decoder.in_transaction = False
    else:
        return False
    if lsn > decoder.lsn:
        decoder.lsn = lsn
    return True


def read_page(read, waits, decoder, confirmed, stored, tuple limits not None, transaction_type, event_type):
    """See `pgoutput.read_page`, which also says why a page ends at a confirmed LSN."""
    cdef ChangeEvents event_maker = ChangeEvents(event_type)
    cdef Maker transactions = maker_of(transaction_type)
    cdef list events = decoder.events
    cdef dict layouts = decoder._layouts
    cdef Py_ssize_t messages_max, events_max, bytes_max, number, size = 0
    cdef bytes payload
    cdef bint may_confirm = True
    messages_max, events_max, bytes_max = limits
    for number in range(messages_max):
        let_others_run(number)
        message = read()
        if message is None:
            if not waits():
                return False
            continue
        payload = message.payload
        if not feed_boundary(decoder, payload, transactions):
            event = simple_event(payload, layouts, decoder._transaction, event_maker)
            if event is None:
                decoder.feed(payload)
            else:
                events.append(event)
        size += <Py_ssize_t>message.data_size
        may_confirm = message.data_start <= confirmed
        if may_confirm and (stored is None or (events and decoder.lsn > stored)):
            break
        if len(events) >= events_max or size >= bytes_max:
            break
    return not may_confirm
