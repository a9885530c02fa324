# CRC-32. Reference: `zlib.crc32`.

from clmul cimport crc_folded, has_clmul

cdef uint32_t[16][256] CRC  # slicing-by-16 tables for zlib's CRC-32


cdef void make_crc() noexcept:
    cdef uint32_t value
    cdef int byte, bit, slice
    for byte in range(256):
        value = byte
        for bit in range(8):
            value = (value >> 1) ^ (<uint32_t>0xEDB88320 if value & 1 else <uint32_t>0)
        CRC[0][byte] = value
    for byte in range(256):
        for slice in range(1, 16):
            CRC[slice][byte] = (CRC[slice - 1][byte] >> 8) ^ CRC[0][CRC[slice - 1][byte] & 0xFF]


make_crc()


cdef inline uint32_t crc32(uint32_t seed, const unsigned char* data, Py_ssize_t size) noexcept nogil:
    """Equivalent to zlib.crc32(data, seed)."""
    return ~crc_folded(~seed, data, size) if size >= 16 and has_clmul() else crc_by_tables(seed, data, size)


cdef uint32_t crc_by_tables(uint32_t seed, const unsigned char* data, Py_ssize_t size) noexcept nogil:
    cdef uint32_t crc = ~seed, second, third, fourth
    while size >= 16:
        crc ^= get32(data)
        second = get32(data + 4)
        third = get32(data + 8)
        fourth = get32(data + 12)
        crc = (
            CRC[15][crc & 0xFF] ^ CRC[14][crc >> 8 & 0xFF] ^ CRC[13][crc >> 16 & 0xFF] ^ CRC[12][crc >> 24]
            ^ CRC[11][second & 0xFF] ^ CRC[10][second >> 8 & 0xFF] ^ CRC[9][second >> 16 & 0xFF] ^ CRC[8][second >> 24]
            ^ CRC[7][third & 0xFF] ^ CRC[6][third >> 8 & 0xFF] ^ CRC[5][third >> 16 & 0xFF] ^ CRC[4][third >> 24]
            ^ CRC[3][fourth & 0xFF] ^ CRC[2][fourth >> 8 & 0xFF] ^ CRC[1][fourth >> 16 & 0xFF] ^ CRC[0][fourth >> 24]
        )
        data += 16
        size -= 16
    while size >= 8:
        crc ^= get32(data)
        crc = (
            CRC[7][crc & 0xFF] ^ CRC[6][crc >> 8 & 0xFF] ^ CRC[5][crc >> 16 & 0xFF] ^ CRC[4][crc >> 24]
            ^ CRC[3][data[4]] ^ CRC[2][data[5]] ^ CRC[1][data[6]] ^ CRC[0][data[7]]
        )
        data += 8
        size -= 8
    if size >= 4:
        crc ^= get32(data)
        crc = CRC[3][crc & 0xFF] ^ CRC[2][crc >> 8 & 0xFF] ^ CRC[1][crc >> 16 & 0xFF] ^ CRC[0][crc >> 24]
        data += 4
        size -= 4
    while size:
        crc = crc >> 8 ^ CRC[0][(crc ^ data[0]) & 0xFF]
        data += 1
        size -= 1
    return ~crc


cdef inline uint32_t get32(const unsigned char* at) noexcept nogil:
    """Read a little-endian uint32."""
    return <uint32_t>at[0] | <uint32_t>at[1] << 8 | <uint32_t>at[2] << 16 | <uint32_t>at[3] << 24
