# Unseeded XXH3-128 for 4 bytes or more. A library call needs the GIL, and costs several times the hashing of a row.

from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcpy

cdef extern from *:
    """
    typedef unsigned __int128 crdtsync_uint128;
    #if __BYTE_ORDER__ == __ORDER_BIG_ENDIAN__
    #define crdtsync_little64(value) __builtin_bswap64(value)
    #else
    #define crdtsync_little64(value) (value)
    #endif
    static const unsigned char crdtsync_secret[192] = {
        0xb8, 0xfe, 0x6c, 0x39, 0x23, 0xa4, 0x4b, 0xbe, 0x7c, 0x01, 0x81, 0x2c, 0xf7, 0x21, 0xad, 0x1c,
        0xde, 0xd4, 0x6d, 0xe9, 0x83, 0x90, 0x97, 0xdb, 0x72, 0x40, 0xa4, 0xa4, 0xb7, 0xb3, 0x67, 0x1f,
        0xcb, 0x79, 0xe6, 0x4e, 0xcc, 0xc0, 0xe5, 0x78, 0x82, 0x5a, 0xd0, 0x7d, 0xcc, 0xff, 0x72, 0x21,
        0xb8, 0x08, 0x46, 0x74, 0xf7, 0x43, 0x24, 0x8e, 0xe0, 0x35, 0x90, 0xe6, 0x81, 0x3a, 0x26, 0x4c,
        0x3c, 0x28, 0x52, 0xbb, 0x91, 0xc3, 0x00, 0xcb, 0x88, 0xd0, 0x65, 0x8b, 0x1b, 0x53, 0x2e, 0xa3,
        0x71, 0x64, 0x48, 0x97, 0xa2, 0x0d, 0xf9, 0x4e, 0x38, 0x19, 0xef, 0x46, 0xa9, 0xde, 0xac, 0xd8,
        0xa8, 0xfa, 0x76, 0x3f, 0xe3, 0x9c, 0x34, 0x3f, 0xf9, 0xdc, 0xbb, 0xc7, 0xc7, 0x0b, 0x4f, 0x1d,
        0x8a, 0x51, 0xe0, 0x4b, 0xcd, 0xb4, 0x59, 0x31, 0xc8, 0x9f, 0x7e, 0xc9, 0xd9, 0x78, 0x73, 0x64,
        0xea, 0xc5, 0xac, 0x83, 0x34, 0xd3, 0xeb, 0xc3, 0xc5, 0x81, 0xa0, 0xff, 0xfa, 0x13, 0x63, 0xeb,
        0x17, 0x0d, 0xdd, 0x51, 0xb7, 0xf0, 0xda, 0x49, 0xd3, 0x16, 0x55, 0x26, 0x29, 0xd4, 0x68, 0x9e,
        0x2b, 0x16, 0xbe, 0x58, 0x7d, 0x47, 0xa1, 0xfc, 0x8f, 0xf8, 0xb8, 0xd1, 0x7a, 0xd0, 0x31, 0xce,
        0x45, 0xcb, 0x3a, 0x8f, 0x95, 0x16, 0x04, 0x28, 0xaf, 0xd7, 0xfb, 0xca, 0xbb, 0x4b, 0x40, 0x7e,
    };
    """
    ctypedef unsigned long long uint128 "crdtsync_uint128"
    uint64_t little64 "crdtsync_little64" (uint64_t value) nogil
    uint64_t swapped "__builtin_bswap64" (uint64_t value) nogil
    const unsigned char secret "crdtsync_secret" [192]
    const uint64_t PRIME_1 "0x9E3779B185EBCA87u"
    const uint64_t PRIME_2 "0xC2B2AE3D27D4EB4Fu"
    const uint64_t PRIME_3 "0x165667B19E3779F9u"
    const uint64_t PRIME_4 "0x85EBCA77C2B2AE63u"
    const uint64_t PRIME_5 "0x27D4EB2F165667C5u"
    const uint64_t SMALL_PRIME_1 "0x9E3779B1ull"
    const uint64_t SMALL_PRIME_2 "0x85EBCA77ull"
    const uint64_t SMALL_PRIME_3 "0xC2B2AE3Dull"

cdef enum:
    HASHED_LEAST = 4
    STRIPE = 64  # bytes that a long input adds to the eight sums at a time
    STRIPES = 16  # after so many, the sums are scrambled

cdef struct Hash:
    uint64_t low
    uint64_t high


cdef inline Hash xxh3_128(const unsigned char* data, uint64_t size) noexcept nogil:
    """Hash at least HASHED_LEAST bytes."""
    if size <= 16:
        return hash_4_to_8(data, size) if size <= 8 else hash_9_to_16(data, size)
    return hash_17_to_240(data, size) if size <= 240 else hash_long(data, size)


cdef inline Hash hash_4_to_8(const unsigned char* data, uint64_t size) noexcept nogil:
    cdef uint64_t keyed = (read32(data) | read32(data + size - 4) << 32) ^ read64(secret + 16) ^ read64(secret + 24)
    cdef Hash hash = product_of(keyed, PRIME_1 + (size << 2))
    hash.high += hash.low << 1
    hash.low ^= hash.high >> 3
    hash.low = (hash.low ^ hash.low >> 35) * <uint64_t>0x9FB21C651E98DF25
    hash.low ^= hash.low >> 28
    hash.high = avalanche(hash.high)
    return hash


cdef inline Hash hash_9_to_16(const unsigned char* data, uint64_t size) noexcept nogil:
    cdef uint64_t last = read64(data + size - 8)
    cdef Hash hash, first = product_of(read64(data) ^ last ^ read64(secret + 32) ^ read64(secret + 40), PRIME_1)
    last ^= read64(secret + 48) ^ read64(secret + 56)
    first.low += (size - 1) << 54
    first.high += last + <uint64_t><uint32_t>last * (SMALL_PRIME_2 - 1)
    hash = product_of(first.low ^ swapped(first.high), PRIME_2)
    hash.low = avalanche(hash.low)
    hash.high = avalanche(hash.high + first.high * PRIME_2)
    return hash


cdef inline Hash hash_long(const unsigned char* data, uint64_t size) noexcept nogil:
    cdef uint64_t[8] sums = [SMALL_PRIME_3, PRIME_1, PRIME_2, PRIME_3, PRIME_4, SMALL_PRIME_2, PRIME_5, SMALL_PRIME_1]
    cdef uint64_t stripe
    cdef int lane
    cdef Hash hash
    for stripe in range((size - 1) // STRIPE):
        add_stripe(sums, data + STRIPE * stripe, secret + 8 * (stripe % STRIPES))
        if stripe % STRIPES == STRIPES - 1:
            for lane in range(8):
                sums[lane] = (sums[lane] ^ sums[lane] >> 47 ^ read64(secret + 128 + 8 * lane)) * SMALL_PRIME_1
    add_stripe(sums, data + size - STRIPE, secret + 121)
    hash.low = merged(sums, secret + 11, size * PRIME_1)
    hash.high = merged(sums, secret + 117, ~(size * PRIME_2))
    return hash


cdef inline void add_stripe(uint64_t* sums, const unsigned char* data, const unsigned char* key) noexcept nogil:
    cdef uint64_t keyed
    cdef int lane
    for lane in range(8):
        keyed = read64(data + 8 * lane) ^ read64(key + 8 * lane)
        sums[lane] += read64(data + 8 * (lane ^ 1)) + <uint64_t><uint32_t>keyed * (keyed >> 32)


cdef inline uint64_t merged(const uint64_t* sums, const unsigned char* key, uint64_t total) noexcept nogil:
    cdef Hash product
    cdef int lane
    for lane in range(0, 8, 2):
        product = product_of(sums[lane] ^ read64(key + 8 * lane), sums[lane + 1] ^ read64(key + 8 * lane + 8))
        total += product.low ^ product.high
    return avalanche(total)


cdef inline Hash hash_17_to_240(const unsigned char* data, uint64_t size) noexcept nogil:
    cdef Hash hash
    cdef uint64_t at, low, high
    hash.low = size * PRIME_1
    hash.high = 0
    if size <= 128:
        at = (size - 1) // 32
        while at > 0:
            mix(&hash, data + 16 * at, data + size - 16 * at - 16, secret + 32 * at)
            at -= 1
        mix(&hash, data, data + size - 16, secret)
    else:
        for at in range(4):
            mix(&hash, data + 32 * at, data + 32 * at + 16, secret + 32 * at)
        hash.low = avalanche(hash.low)
        hash.high = avalanche(hash.high)
        for at in range(4, size // 32):
            mix(&hash, data + 32 * at, data + 32 * at + 16, secret + 3 + 32 * (at - 4))
        mix(&hash, data + size - 16, data + size - 32, secret + 103)
    low, high = hash.low, hash.high
    hash.low = avalanche(low + high)
    hash.high = 0 - avalanche(low * PRIME_1 + high * PRIME_4 + size * PRIME_2)
    return hash


cdef inline void mix(Hash* hash, const unsigned char* x, const unsigned char* y, const unsigned char* key) noexcept nogil:
    hash.low = (hash.low + mixed(x, key)) ^ (read64(y) + read64(y + 8))
    hash.high = (hash.high + mixed(y, key + 16)) ^ (read64(x) + read64(x + 8))


cdef inline uint64_t mixed(const unsigned char* data, const unsigned char* key) noexcept nogil:
    cdef uint128 product = <uint128>(read64(data) ^ read64(key)) * (read64(data + 8) ^ read64(key + 8))
    return <uint64_t>product ^ <uint64_t>(product >> 64)


cdef inline Hash product_of(uint64_t x, uint64_t y) noexcept nogil:
    cdef uint128 product = <uint128>x * y
    cdef Hash halves
    halves.low, halves.high = <uint64_t>product, <uint64_t>(product >> 64)
    return halves


cdef inline uint64_t avalanche(uint64_t value) noexcept nogil:
    value = (value ^ value >> 37) * <uint64_t>0x165667919E3779F9
    return value ^ value >> 32


cdef inline uint64_t read32(const unsigned char* at) noexcept nogil:
    return <uint64_t>at[0] | <uint64_t>at[1] << 8 | <uint64_t>at[2] << 16 | <uint64_t>at[3] << 24


cdef inline uint64_t read64(const unsigned char* at) noexcept nogil:
    cdef uint64_t value
    memcpy(&value, at, 8)
    return little64(value)
