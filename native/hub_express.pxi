# Takes the ordinary events of a page through the stages one event at a time, while its data is in the processor's
# cache. The reference is `Intake._apply_page`, and tests/hub/test_settled.py compares the two.

cdef enum:
    TEXT_MAX = 256  # as in `inbound.arrivals`

cdef bytes NO_ID = b"\xa0"


@cython.final
cdef class Lane:
    """One flow's share of a page."""

    cdef ColumnReader columns
    cdef public SettledReader reader  # set it once `keys` are loaded
    cdef public bint may_overtake  # after one of its events was left to the stages, other records' may be taken
    cdef public bint are_all_new  # see `EntityWork.are_all_new`; then `keys` need not be loaded
    cdef readonly list keys, edited_keys  # of all its events, and of those that are no echoes
    cdef readonly list delays  # s from change to arrival, of the latter
    cdef readonly Py_ssize_t applied, unchanged
    cdef readonly bytearray created  # for each event of the page, NO_LINK if the lane has created its record
    cdef readonly bytearray amended  # the same if it is the first update of a record that the page has created

    def __cinit__(self, ColumnReader columns not None, Py_ssize_t events):
        self.columns, self.keys, self.edited_keys, self.delays = columns, [], [], []
        self.created, self.amended = bytearray(events), bytearray(events)


@cython.final
cdef class Express:
    """For one page. `readers` are by resource, or under "" for all resources. `event_type` is `PackedEvent`."""

    cdef Codec codec
    cdef Maker events  # reads the fields of both kinds of events
    cdef dict readers
    cdef object checksum, origin
    cdef bint is_scan  # of a backfill, whose events have no entry in the event log and may lack a time
    cdef list found  # the lane and the key of each event that may be taken, in turn
    cdef readonly dict lanes  # like `readers`, those that have events
    cdef readonly list entries  # for each event, its packed entry in the event log, or None
    cdef Buffer correlation  # of the present event, packed

    def __cinit__(self, Codec codec not None, event_type, dict readers not None, checksum, origin):
        self.codec, self.events, self.readers, self.checksum = codec, maker_of(event_type), readers, checksum
        self.origin, self.is_scan, self.found, self.lanes = origin, origin.baseline, [], {}
        open_buffer(&self.correlation)

    def __dealloc__(self):
        close_buffer(&self.correlation)

    def find_keys(self, list events not None, double latest):
        """Give the lanes the keys of the leading events that each concern one record, up to the time `latest`."""
        cdef Lane lane = None
        decoded_type, last_resource = dataclass_of(self.events.kind), MISSING
        for event in events:
            if not (type(event) is self.events.kind or type(event) is decoded_type):
                return
            if not self.is_ordinary(event, latest):
                return
            if (resource := self.events.get(event, RESOURCE)) is not last_resource:
                lane, last_resource = self.lane_of(resource, len(events)), resource
            key = None if lane is None else self.key_of(event, lane.columns)
            if key is None:
                return
            lane.keys.append(key)
            if not self.events.get(event, OWN):
                lane.edited_keys.append(key)
            self.found.append(lane)
            self.found.append(key)

    cdef Lane lane_of(self, resource, Py_ssize_t events):
        if resource not in self.readers:
            resource = ""
        lane = self.lanes.get(resource)
        if lane is None and resource in self.readers:
            lane = self.lanes[resource] = Lane(self.readers[resource], events)
        return <Lane>lane

    cdef object key_of(self, event, ColumnReader columns):
        data = self.events.get(event, DATA)
        if type(event) is self.events.kind:
            if type(data) is bytes:
                return columns.key_of_packed(data)
            data = event.data
        return columns.key_of(data) if type(data) is dict else None

    cdef bint is_ordinary(self, event, double latest) except -1:
        cdef Maker fields = self.events
        time, kind = fields.get(event, TIME), fields.get(event, TYPE)
        if not ((type(time) is float and 0 < <double>time <= latest) or (time is None and self.is_scan)):
            return False
        if not (self.is_scan or (type(kind) is str and 0 < len(<str>kind) <= TEXT_MAX)):
            return False
        return not (
            fields.get(event, VERSION) is None
            or fields.get(event, ID)
            or fields.get(event, ALIASES)
            or fields.get(event, PREVIOUS)
            or fields.get(event, CORRELATION)
            or fields.get(event, ERASE)
            or fields.get(event, ERROR)
        )

    def take(self, list events not None, str prefix not None):
        """Apply those of the events with keys that do not need the stages. Returns the numbers of all others.

        The later events of a record whose event was left are left too, so that they stay in order.
        """
        cdef Snapshot snapshot = Snapshot()
        cdef Py_ssize_t number = 0
        cdef Lane lane
        cdef list left = []
        cdef set left_records = set()
        cdef bytes correlation_start = prefix.encode()
        self.entries = [None] * len(events)
        snapshot.received, snapshot.baseline, snapshot.trace = self.origin.received, self.is_scan, ""
        while 2 * number < len(self.found):
            lane, snapshot.key = self.found[2 * number], self.found[2 * number + 1]
            if lane.reader is None:
                break
            let_others_run(number)
            snapshot.correlation, snapshot.is_new = self.correlation_of(correlation_start, number), lane.are_all_new
            follows_left = left and lane.reader.prefix + snapshot.key in left_records
            if follows_left or not self.take_event(lane, events[number], number, snapshot):
                if not lane.may_overtake:
                    break
                left.append(number)
                left_records.add(lane.reader.prefix + snapshot.key)
            number += 1
        left.extend(range(number, len(events)))
        return left

    cdef Span correlation_of(self, bytes start, Py_ssize_t number) except *:
        cdef char digits[DECIMAL_MAX]
        cdef int width = 1
        cdef Py_ssize_t limit = 10
        while number >= limit:
            width, limit = width + 1, 10 * limit
        set_digits(digits, width, number)
        self.correlation.size = 0
        put_joined(&self.correlation, span_of(start), Span(<const unsigned char*>digits, width))
        return Span(self.correlation.data, self.correlation.size)

    cdef bint take_event(self, Lane lane, event, Py_ssize_t number, Snapshot snapshot) except -1:
        cdef Maker fields = self.events
        cdef bytes packed = None if fields.get(event, DELETED) else self.packed_data(event)
        snapshot.packed = None if packed is None else lane.columns.packed_fields(packed)
        if snapshot.packed is None:
            return False
        time = fields.get(event, TIME)
        snapshot.time, snapshot.version = snapshot.received if time is None else time, fields.get(event, VERSION)
        snapshot.own, snapshot.ref = fields.get(event, OWN), fields.get(event, REF)
        snapshot.transaction, snapshot.type = fields.get(event, TRANSACTION), fields.get(event, TYPE)
        outcome = lane.reader.take_snapshot(snapshot)
        if outcome is None:
            return False
        if outcome is UNCHANGED:
            lane.unchanged += 1
        else:
            lane.applied += 1
        if snapshot.has_created:
            lane.created[number] = NO_LINK
        elif outcome is APPLIED and lane.reader.has_amended():
            lane.amended[number] = NO_LINK
        if not (snapshot.own or self.is_scan):
            lane.delays.append(snapshot.received - snapshot.time)
        if not (self.is_scan or (snapshot.own and outcome is UNCHANGED)):
            self.entries[number] = self.entry(lane, fields.get(event, TYPE), snapshot, outcome, packed)
        return True

    cdef bytes packed_data(self, event):
        """None if it has a value that cannot be stored."""
        data = self.events.get(event, DATA)
        return data if type(data) is bytes else packed_or_none(self.codec, data)

    cdef bytes entry(self, Lane lane, kind, Snapshot snapshot, outcome, bytes packed):
        """The packed `event_log.Entry`."""
        cdef Buffer out
        open_buffer(&out)
        try:
            put_container(&out, ARRAY, 8)
            put_span(&out, span_of(NO_ID))
            put_text(&out, kind)
            self.codec.put_value(&out, snapshot.time, 0)
            put_text(&out, outcome)
            put_text(&out, self.checksum(packed))
            put_span(&out, snapshot.correlation)
            put_container(&out, ARRAY, 1)
            put_text(&out, lane.reader.prefix + snapshot.key)
            put_span(&out, NIL_SPAN)
            return taken(&out)
        finally:
            close_buffer(&out)


cdef bytes packed_or_none(Codec codec, data):
    try:
        return codec.pack(data)
    except (TypeError, ValueError):
        return None
