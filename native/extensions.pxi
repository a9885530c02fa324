# Datetimes, dates, Decimals and UUIDs as MessagePack extensions. See `value_pack` in values.pxi.

from cpython.datetime cimport (
    PyDateTime_DATE_GET_HOUR, PyDateTime_DATE_GET_MICROSECOND, PyDateTime_DATE_GET_MINUTE, PyDateTime_DATE_GET_SECOND,
    PyDateTime_DELTA_GET_DAYS, PyDateTime_DELTA_GET_MICROSECONDS, PyDateTime_DELTA_GET_SECONDS, PyDateTime_GET_DAY,
    PyDateTime_GET_MONTH, PyDateTime_GET_YEAR, date_new, datetime_new, datetime_tzinfo, import_datetime,
)

from datetime import UTC as _UTC, date as _date, datetime as _datetime, timedelta as _timedelta, timezone as _timezone
from decimal import Decimal as _Decimal
from uuid import UUID as _UUID

import_datetime()

cdef enum:
    EXT_NAIVE = 3  # must match rows.msgpack_ext
    EXT_AWARE = 4
    EXT_DECIMAL = 5
    EXT_UUID = 6
    EXT_DATE = 7
    DECIMAL_DIGITS_MAX = 200
    DECIMAL_EXPONENT_MAX = 999_999
    FIRST_DAY = -719162  # 0001-01-01, in days since 1970
    LAST_DAY = 2932896  # 9999-12-31
    MARCH_OF_YEAR_0 = -719468  # the calendar is counted from here, so that a leap day ends its year
    DAYS_IN_400_YEARS = 146097

cdef int64_t DAY_US = 86_400_000_000LL
cdef object DATETIME = _datetime, DATE = _date, DECIMAL = _Decimal, UUID = _UUID, UTC = _UTC
cdef object last_zone = UTC  # the zone of the last decoded datetime, which the next one probably shares
cdef int64_t last_zone_us = 0


# -- encoding


cdef bytes packed_extension(object value):
    """Encode a datetime, a date, a Decimal or a UUID. None: another type, or a value that needs the full encoder."""
    cdef unsigned char[4] data
    cdef bytes unique
    kind = type(value)
    if kind is DATETIME:
        return packed_datetime(value)
    if kind is DECIMAL:
        return packed_decimal(value)
    if kind is UUID:
        unique = int.to_bytes(value.int, 16, "big")
        return extension(EXT_UUID, text_of(unique), 16)
    if kind is not DATE:
        return None
    big32(data, <uint32_t>day_number(value))
    return extension(EXT_DATE, data, 4)


cdef bytes packed_datetime(object value):
    cdef unsigned char[16] data
    cdef int64_t seconds = day_number(value) * 86400 + PyDateTime_DATE_GET_HOUR(value) * 3600
    seconds += PyDateTime_DATE_GET_MINUTE(value) * 60 + PyDateTime_DATE_GET_SECOND(value)
    big64(data, seconds * 1_000_000 + PyDateTime_DATE_GET_MICROSECOND(value))
    if datetime_tzinfo(value) is UTC:
        big64(data + 8, 0)
        return extension(EXT_AWARE, data, 16)
    try:
        offset = value.utcoffset()
    except Exception:  # the full encoder reports it
        return None
    if offset is None:
        return extension(EXT_NAIVE, data, 8)
    seconds = <int64_t>PyDateTime_DELTA_GET_DAYS(offset) * 86400 + PyDateTime_DELTA_GET_SECONDS(offset)
    big64(data + 8, seconds * 1_000_000 + PyDateTime_DELTA_GET_MICROSECONDS(offset))
    return extension(EXT_AWARE, data, 16)


cdef bytes packed_decimal(object value):
    """Rewrite the text of a finite Decimal, such as -0.0120 or 1.2E+7, as its digits and exponent: -120E-4, 12E6."""
    cdef str text = str(value)
    cdef const char* at = PyUnicode_AsUTF8AndSize(text, NULL)
    cdef unsigned char[DECIMAL_DIGITS_MAX + 16] data
    cdef int sign = at[0] == c"-", size = sign
    cdef long long exponent = 0, written
    cdef bint fraction = False
    data[0] = c"-"
    at += sign
    if not c"0" <= at[0] <= c"9":
        return None
    while at[0] == c"." or c"0" <= at[0] <= c"9":
        if at[0] == c".":
            fraction = True
        else:
            exponent -= fraction
            if size - sign == DECIMAL_DIGITS_MAX:
                return None
            if at[0] != c"0" or size > sign:
                data[size] = at[0]
                size += 1
        at += 1
    if size == sign:
        data[size] = c"0"
        size += 1
    if at[0]:  # "E" or "e", as the context says
        written = strtoll(at + 1, NULL, 10)
        if not -2 * DECIMAL_EXPONENT_MAX <= written <= 2 * DECIMAL_EXPONENT_MAX:
            return None
        exponent += written
    if not -DECIMAL_EXPONENT_MAX <= exponent <= DECIMAL_EXPONENT_MAX:
        return None
    data[size] = c"E"
    return extension(EXT_DECIMAL, data, size + 1 + put_digits(data + size + 1, <int>exponent))


cdef inline int put_digits(unsigned char* out, int number) noexcept:
    """Write a number in ASCII, and return its length."""
    cdef int sign = number < 0, size = sign + 1, rest, at
    out[0] = c"-"
    number = rest = -number if sign else number
    while rest >= 10:
        rest //= 10
        size += 1
    for at in range(size - 1, sign - 1, -1):
        out[at] = c"0" + number % 10
        number //= 10
    return size


cdef bytes extension(unsigned char code, const unsigned char* data, int size):
    """Return an extension of 1 to 255 bytes with its shortest header."""
    cdef bint fixed = size <= 16 and size & (size - 1) == 0
    cdef int head = 2 if fixed else 3
    cdef bytes packed = PyBytes_FromStringAndSize(NULL, head + size)
    cdef unsigned char* out = <unsigned char*>PyBytes_AS_STRING(packed)
    if fixed:
        out[0] = 0xD4 + (size >= 2) + (size >= 4) + (size >= 8) + (size >= 16)
    else:
        out[0], out[1] = 0xC7, <unsigned char>size
    out[head - 1] = code
    memcpy(out + head, data, size)
    return packed


cdef inline void big64(unsigned char* at, int64_t value) noexcept:
    big32(at, <uint32_t>(<uint64_t>value >> 32))
    big32(at + 4, <uint32_t>value)


cdef inline int64_t day_number(object value) noexcept:
    """Return the days from 1970-01-01 to a date."""
    cdef int month = PyDateTime_GET_MONTH(value), year = PyDateTime_GET_YEAR(value) - (month <= 2)
    cdef int in_year = (153 * ((month + 9) % 12) + 2) // 5 + PyDateTime_GET_DAY(value) - 1
    return MARCH_OF_YEAR_0 + 365 * year + year // 4 - year // 100 + year // 400 + in_year


# -- decoding


cdef struct Day:
    int year
    int month
    int day


cdef object unpacked_extension(unsigned char code, const unsigned char* data, Py_ssize_t size):
    """Decode the same types as `packed_extension`. None: another type, or data that the full decoder may refuse."""
    cdef int64_t number
    cdef Py_ssize_t at
    cdef Day day
    if code == EXT_AWARE and size == 16:
        zone = zone_of(<int64_t>big(data + 8, 8))
        return None if zone is None else datetime_at(<int64_t>big(data, 8), zone)
    if code == EXT_NAIVE and size == 8:
        return datetime_at(<int64_t>big(data, 8), None)
    if code == EXT_DECIMAL:
        for at in range(size):
            if data[at] >= 0x80:
                return None
        return DECIMAL(PyUnicode_DecodeUTF8(<const char*>data, size, NULL))
    if code == EXT_UUID and size == 16:
        return UUID(int=<object>big(data, 8) << 64 | <object>big(data + 8, 8))
    if code != EXT_DATE or size != 4:
        return None
    number = <int32_t>big(data, 4)
    if not FIRST_DAY <= number <= LAST_DAY:
        return None
    day = day_at(<int>number)
    return date_new(day.year, day.month, day.day)


cdef object zone_of(int64_t offset_us):
    """Return the time zone with a fixed offset, or None if the offset is a day or more."""
    global last_zone, last_zone_us
    if offset_us == 0:
        return UTC
    if offset_us == last_zone_us:
        return last_zone
    if not -DAY_US < offset_us < DAY_US:
        return None
    zone = _timezone(_timedelta(0, 0, offset_us))
    last_zone, last_zone_us = zone, offset_us
    return zone


cdef object datetime_at(int64_t wall_us, zone):
    cdef int64_t since_first
    cdef int seconds
    cdef Day day
    if not FIRST_DAY * DAY_US <= wall_us < (LAST_DAY + 1) * DAY_US:
        return None
    since_first = wall_us - FIRST_DAY * DAY_US  # not negative, so C's division rounds down
    day, seconds = day_at(<int>(since_first // DAY_US) + FIRST_DAY), <int>(since_first % DAY_US // 1_000_000)
    return datetime_new(
        day.year, day.month, day.day, seconds // 3600, seconds // 60 % 60, seconds % 60, since_first % 1_000_000, zone
    )


cdef inline Day day_at(int number) noexcept:
    """The inverse of `day_number`."""
    cdef int era = (number - MARCH_OF_YEAR_0) // DAYS_IN_400_YEARS
    cdef int in_era = (number - MARCH_OF_YEAR_0) % DAYS_IN_400_YEARS
    cdef int year = (in_era - in_era // 1460 + in_era // 36524 - in_era // 146096) // 365
    cdef int in_year = in_era - (365 * year + year // 4 - year // 100)
    cdef int from_march = (5 * in_year + 2) // 153
    cdef Day day
    day.day = in_year - (153 * from_march + 2) // 5 + 1
    day.month = (from_march + 2) % 12 + 1
    day.year = 400 * era + year + (day.month <= 2)
    return day
