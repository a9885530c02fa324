# CRC-32 by carry-less multiplication (Gopal et al., "Fast CRC Computation for Generic Polynomials Using PCLMULQDQ
# Instruction"). It is used on x86-64 processors that have the instruction; all others use lookup tables.

from libc.stdint cimport uint32_t

cdef extern from *:
    """
    #if defined(__x86_64__) && defined(__GNUC__)
    #include <smmintrin.h>
    #include <wmmintrin.h>
    #define crdtsync_has_clmul() (__builtin_cpu_supports("pclmul") && __builtin_cpu_supports("sse4.1"))
    #define CRDTSYNC_CLMUL __attribute__((target("pclmul,sse4.1")))
    #define crdtsync_block(at) _mm_loadu_si128((const __m128i *)(at))

    CRDTSYNC_CLMUL static inline __m128i crdtsync_fold(__m128i sum, __m128i powers, __m128i next) {
        __m128i low = _mm_clmulepi64_si128(sum, powers, 0x00), high = _mm_clmulepi64_si128(sum, powers, 0x11);
        return _mm_xor_si128(_mm_xor_si128(low, high), next);
    }

    /* The 16 bytes from offset n on are the shuffle that moves the first n bytes of a block to its end. */
    static const signed char crdtsync_shifts[32] = {
        -16, -15, -14, -13, -12, -11, -10, -9, -8, -7, -6, -5, -4, -3, -2, -1,
        0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15,
    };

    CRDTSYNC_CLMUL static uint32_t crdtsync_crc_folded(uint32_t crc, const unsigned char *data, size_t size) {
        const size_t blocks = size / 16, rest = size % 16;
        /* Bit-reflected powers of x modulo the polynomial, which move a sum forward by four blocks or by one. */
        const __m128i by_four = _mm_set_epi64x(0x1C6E41596, 0x154442BD4), by_one = _mm_set_epi64x(0xCCAA009E, 0x1751997D0);
        const __m128i by_word = _mm_set_epi64x(0, 0x163CD6124), barrett = _mm_set_epi64x(0x1F7011641, 0x1DB710641);
        const __m128i low_words = _mm_set_epi32(0, -1, 0, -1);
        const unsigned char *end = data + 16 * blocks;
        __m128i sum = _mm_xor_si128(crdtsync_block(data), _mm_cvtsi32_si128((int)crc)), part;
        data += 16;
        if (blocks >= 8) {
            __m128i second = crdtsync_block(data), third = crdtsync_block(data + 16), fourth = crdtsync_block(data + 32);
            for (data += 48; end - data >= 64; data += 64) {
                sum = crdtsync_fold(sum, by_four, crdtsync_block(data));
                second = crdtsync_fold(second, by_four, crdtsync_block(data + 16));
                third = crdtsync_fold(third, by_four, crdtsync_block(data + 32));
                fourth = crdtsync_fold(fourth, by_four, crdtsync_block(data + 48));
            }
            sum = crdtsync_fold(crdtsync_fold(crdtsync_fold(sum, by_one, second), by_one, third), by_one, fourth);
        }
        for (; data < end; data += 16)
            sum = crdtsync_fold(sum, by_one, crdtsync_block(data));
        if (rest) {  /* the sum and the rest make two blocks, with zeros in front */
            const __m128i to_end = crdtsync_block(crdtsync_shifts + rest);
            const __m128i to_front = _mm_xor_si128(to_end, _mm_set1_epi8(-128));
            part = _mm_blendv_epi8(crdtsync_block(end + rest - 16), _mm_shuffle_epi8(sum, to_front), to_end);
            sum = crdtsync_fold(_mm_shuffle_epi8(sum, to_end), by_one, part);
        }
        sum = _mm_xor_si128(_mm_srli_si128(sum, 8), _mm_clmulepi64_si128(sum, by_one, 0x10));
        sum = _mm_xor_si128(_mm_srli_si128(sum, 4), _mm_clmulepi64_si128(_mm_and_si128(sum, low_words), by_word, 0x00));
        part = _mm_clmulepi64_si128(_mm_and_si128(sum, low_words), barrett, 0x10);
        part = _mm_clmulepi64_si128(_mm_and_si128(part, low_words), barrett, 0x00);
        return (uint32_t)_mm_cvtsi128_si32(_mm_srli_si128(_mm_xor_si128(sum, part), 4));
    }
    #else
    #define crdtsync_has_clmul() 0
    #define crdtsync_crc_folded(crc, data, size) (crc)
    #endif
    """
    bint has_clmul "crdtsync_has_clmul"() noexcept nogil
    # Continue an inverted CRC over at least 16 bytes. Requires `has_clmul()`.
    uint32_t crc_folded "crdtsync_crc_folded"(uint32_t crc, const unsigned char* data, size_t size) noexcept nogil
