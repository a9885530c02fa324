# Single values of MySQL, as a result prints them and as the log stores them. The references are `values.PARSERS`,
# `cells` and `decimals` in crdtsync.hub.connectors.mysql. Each function returns false for what it leaves to those.


cdef inline bint put_mysql_boolean(Buffer* out, int number) except -1:
    if number != 0 and number != 1:
        return False
    reserve(out, 1)
    put_byte(out, 0xC2 + number)
    return True


cdef inline bint put_mysql_ascii(Buffer* out, Span text) except -1:
    if not is_ascii(text):
        return False
    put_utf8(out, <const char*>text.data, text.size)
    return True


cdef inline bint put_mysql_integer(Buffer* out, Span raw, bint is_signed) except -1:
    cdef uint64_t number
    cdef int bits = 8 * raw.size
    if not (0 < raw.size <= 8 and take_little(&raw, raw.size, &number)):
        return False
    if number >> (bits - 1):
        if is_signed:
            number |= ~<uint64_t>0 << (bits - 1)
        elif bits == 64:
            return False
    put_whole(out, <int64_t>number)
    return True


cdef inline bint mysql_digits(Span text, Py_ssize_t start, Py_ssize_t count, uint64_t* number) noexcept:
    cdef Py_ssize_t index
    if start + count > text.size:
        return False
    number[0] = 0
    for index in range(start, start + count):
        if not c"0" <= text.data[index] <= c"9":
            return False
        number[0] = number[0] * 10 + (text.data[index] - 48)
    return True


cdef inline bint mysql_printed_integer(Span text, int64_t* number) noexcept:
    cdef bint is_negative = text.size > 0 and text.data[0] == c"-"
    cdef Py_ssize_t count = text.size - is_negative
    cdef uint64_t size
    if not (0 < count <= DIGITS_MAX and mysql_digits(text, is_negative, count, &size)):
        return False
    number[0] = -<int64_t>size if is_negative else <int64_t>size
    return True


# -- decimals


cdef bint put_mysql_decimal(Buffer* out, unsigned char code, Span text) except -1:
    """Only a text that `str(Decimal(text))` leaves as it is: it drops leading zeros, and a tiny one gets an exponent."""
    cdef Py_ssize_t start = text.size > 0 and text.data[0] == c"-", point = start, scale
    cdef uint64_t number
    while point < text.size and c"0" <= text.data[point] <= c"9":
        point += 1
    if point == start or (text.data[start] == c"0" and point > start + 1):
        return False
    if point < text.size:
        scale = text.size - point - 1
        if text.data[point] != c"." or scale == 0 or not mysql_digits(text, point + 1, scale, &number):
            return False
        if text.data[start] == c"0" and scale > 6 and memcmp(text.data + point + 1, b"000000", 6) == 0:
            return False
    put_extension(out, code, <const char*>text.data, text.size)
    return True


cdef bint mysql_logged_decimal(Span raw, int precision, int scale, unsigned char* room, Span* text) noexcept:
    """Print it in `room`, which has MYSQL_DIGITS_MAX + 3 bytes. A negative number has its bits inverted."""
    cdef int whole = precision - scale, done = 0, count, width, index
    cdef uint64_t group, limit, seen = 0
    cdef unsigned char* start = room + 1
    cdef unsigned char* end = room + 2
    if not (0 <= scale <= precision <= MYSQL_DIGITS_MAX and raw.size):
        return False
    cdef bint is_negative = raw.data[0] < 0x80
    start[0] = c"0"
    while done < precision:
        if done == whole:
            end[0] = c"."
            end += 1
        count = (whole - done - 1) % 9 + 1 if done < whole else min(precision - done, 9)
        width = min((count + 1) // 2, 4)
        if not take_number(&raw, width, &group):
            return False
        if done == 0:
            group ^= <uint64_t>0x80 << 8 * (width - 1)
        if is_negative:
            group ^= (<uint64_t>1 << 8 * width) - 1
        limit = 1
        for index in range(count):
            limit *= 10
        if group >= limit:
            return False
        set_digits(<char*>end, count, group)
        end, done, seen = end + count, done + count, seen | group
    while start < room + 1 + whole and start[0] == c"0":
        start += 1
    if is_negative:
        start -= 1
        start[0] = c"-"
    text[0] = Span(start, end - start)
    return raw.size == 0 and (seen != 0 or not is_negative)


# -- dates and times


cdef bint mysql_is_real(MySQLMoment* moment) noexcept:
    cdef unsigned int year = moment.year, month = moment.month, days = 30 + (month + month // 8) % 2
    if month == 2:
        days = 29 if year % 4 == 0 and (year % 100 != 0 or year % 400 == 0) else 28
    if not (1 <= year <= 9999 and 1 <= month <= 12 and 1 <= moment.day <= days):
        return False
    return moment.hour < 24 and moment.minute < 60 and moment.second < 60 and moment.microsecond < 1000000


cdef bint mysql_printed_moment(Span text, bint is_date, MySQLMoment* moment) noexcept:
    """From `2024-01-02`, or from `2024-01-02 03:04:05` with up to six more digits."""
    cdef uint64_t year, month, day, hour = 0, minute = 0, second = 0, fraction = 0
    cdef Py_ssize_t index
    if not (mysql_digits(text, 0, 4, &year) and mysql_digits(text, 5, 2, &month) and mysql_digits(text, 8, 2, &day)):
        return False
    if text.data[4] != c"-" or text.data[7] != c"-" or is_date != (text.size == 10):
        return False
    if not is_date:
        if not (mysql_digits(text, 11, 2, &hour) and mysql_digits(text, 14, 2, &minute)):
            return False
        if not mysql_digits(text, 17, 2, &second) or text.data[10] != c" " or not text.data[13] == text.data[16] == c":":
            return False
    if text.size > 19:
        if not (20 < text.size <= 26 and text.data[19] == c"." and mysql_digits(text, 20, text.size - 20, &fraction)):
            return False
        for index in range(text.size, 26):
            fraction *= 10
    moment[0] = MySQLMoment(year, month, day, hour, minute, second, fraction)
    return True


cdef bint mysql_logged_moment(Span raw, int form, MySQLMoment* moment) noexcept:
    cdef uint64_t whole, fraction = 0
    cdef Py_ssize_t width
    if form == FORM_DATE:
        if raw.size != 3 or not take_little(&raw, 3, &whole):
            return False
        moment[0] = MySQLMoment(whole >> 9, whole >> 5 & 15, whole & 31, 0, 0, 0, 0)
        return True
    if not take_number(&raw, 4 if form == FORM_TIMESTAMP else 5, &whole) or raw.size > 3:
        return False
    width = raw.size
    take_number(&raw, width, &fraction)
    fraction *= 10000 if width == 1 else 100 if width == 2 else 1
    if form == FORM_TIMESTAMP:
        moment[0] = MySQLMoment(0, 0, 0, whole % 86400 // 3600, whole % 3600 // 60, whole % 60, fraction)
        mysql_set_date(moment, whole // 86400)
        return whole != 0
    if whole >> 39 == 0:
        return False
    whole -= <uint64_t>1 << 39
    moment[0] = MySQLMoment(
        (whole >> 22) // 13, (whole >> 22) % 13, whole >> 17 & 31, whole >> 12 & 31, whole >> 6 & 63, whole & 63, fraction
    )
    return True


cdef void mysql_set_date(MySQLMoment* moment, unsigned int days) noexcept:
    """From the days since 1970, up to 2106. Years are counted from March 1968 on, so that a leap day is their last."""
    days += 671
    if days >= 48212:  # 2100 has no leap day
        days += 1
    cdef unsigned int years = (4 * days + 3) // 1461
    cdef unsigned int day_of_year = days - 1461 * years // 4
    cdef unsigned int months = (5 * day_of_year + 2) // 153
    moment.day = day_of_year - (153 * months + 2) // 5 + 1
    moment.month = (months + 2) % 12 + 1
    moment.year = 1968 + years + (months >= 10)
