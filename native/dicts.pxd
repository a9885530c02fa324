# Batched dict lookups of raw byte strings, with prefetching.
#
# A lookup in a large dict takes three or four cache misses. `dict_probe` prefetches what each lookup will touch, so
# that the misses of many lookups overlap. It needs no key objects, and returns the dict's own. It relies on the dict
# layout of CPython 3.11 to 3.13. On other versions it returns 0, and the caller does ordinary lookups.

from cpython.object cimport PyObject

cdef extern from *:
    """
    #ifdef __GNUC__
    /* GCC takes a function that only prefetches to have no effect, and drops its calls. The empty asm is an effect. */
    #define hint(at) do { __builtin_prefetch(at); __asm__ volatile(""); } while (0)
    #else
    #define hint(at) ((void)(at))
    #endif

    static inline void hint_object(PyObject *object) {  /* short bytes span one or two cache lines */
        hint(object);
        hint((const char *)object + 48);
    }

    typedef struct {  /* PyDictKeyEntry */
        Py_hash_t hash;
        PyObject *key;
        PyObject *value;
    } dict_entry;

    #define DICT_PROBES 32

    #if PY_VERSION_HEX >= 0x030B0000 && PY_VERSION_HEX < 0x030E0000 && !defined(Py_GIL_DISABLED) \\
        && !defined(PYPY_VERSION)
    PyAPI_FUNC(Py_hash_t) _Py_HashBytes(const void *, Py_ssize_t);
    #define bytes_hash(data, size) _Py_HashBytes(data, size)

    typedef struct {  /* struct _dictkeysobject */
        Py_ssize_t refcount;
        uint8_t log2_size;
        uint8_t log2_index_bytes;
        uint8_t kind;  /* 0: keys of any type */
        uint32_t version;
        Py_ssize_t usable;
        Py_ssize_t entries;
        char indices[];
    } dict_keys;

    /* Index of the entry in a slot; negative if there is none. */
    static inline Py_ssize_t dict_index(const dict_keys *keys, size_t slot) {
        if (keys->log2_size < 8)
            return ((const int8_t *)keys->indices)[slot];
        if (keys->log2_size < 16)
            return ((const int16_t *)keys->indices)[slot];
        if (keys->log2_size < 32)
            return ((const int32_t *)keys->indices)[slot];
        return (Py_ssize_t)((const int64_t *)keys->indices)[slot];
    }

    static inline size_t dict_mask(const dict_keys *keys) {
        return ((size_t)1 << keys->log2_size) - 1;
    }

    static inline const dict_entry *dict_entries(const dict_keys *keys) {
        return (const dict_entry *)(keys->indices + ((size_t)1 << keys->log2_index_bytes));
    }

    static inline void hint_slot(const dict_keys *keys, size_t slot) {
        hint(keys->indices + (slot << (keys->log2_index_bytes - keys->log2_size)));
    }

    static inline void hint_hash(PyObject *dict, Py_hash_t hash) {
        const dict_keys *keys = (const dict_keys *)((PyDictObject *)dict)->ma_keys;
        hint_slot(keys, (size_t)hash & dict_mask(keys));
    }

    static int dict_probe(
        PyObject *dict, const Py_hash_t *hashes, const unsigned char *which, Py_ssize_t count, const dict_entry **found
    ) {
        const dict_keys *keys = (const dict_keys *)((PyDictObject *)dict)->ma_keys;
        const dict_entry *entries;
        size_t slots[DICT_PROBES], perturbs[DICT_PROBES], mask;
        unsigned char going[DICT_PROBES];
        Py_ssize_t each, number, index, rest, still = count;
        if (keys->kind != 0)
            return 0;
        mask = dict_mask(keys);
        entries = dict_entries(keys);
        for (each = 0; each < count; each++) {
            going[each] = (unsigned char)each;
            perturbs[each] = (size_t)hashes[which[each]];
            slots[each] = perturbs[each] & mask;
            hint_slot(keys, slots[each]);
        }
        while (still) {
            for (each = rest = 0; each < still; each++) {
                number = going[each];
                index = dict_index(keys, slots[number]);
                found[number] = index < 0 ? NULL : entries + index;
                if (index >= 0) {
                    hint(found[number]);
                    hint(&found[number]->value);
                }
                if (index != -1)  /* -1: never used, -2: deleted */
                    going[rest++] = (unsigned char)number;
            }
            still = rest;
            for (each = rest = 0; each < still; each++) {
                number = going[each];
                if (found[number] != NULL && found[number]->hash == hashes[which[number]]) {
                    hint_object(found[number]->key);
                    hint_object(found[number]->value);
                } else {
                    perturbs[number] >>= 5;
                    slots[number] = (slots[number] * 5 + perturbs[number] + 1) & mask;
                    hint_slot(keys, slots[number]);
                    going[rest++] = (unsigned char)number;
                }
            }
            still = rest;
        }
        return 1;
    }
    #else
    #define hint_hash(dict, hash) ((void)(hash))
    static inline Py_hash_t bytes_hash(const unsigned char *data, Py_ssize_t size) {
        PyObject *key = PyBytes_FromStringAndSize((const char *)data, size);
        Py_hash_t hash = key == NULL ? -1 : PyObject_Hash(key);
        Py_XDECREF(key);
        return hash;
    }
    static int dict_probe(
        PyObject *dict, const Py_hash_t *hashes, const unsigned char *which, Py_ssize_t count, const dict_entry **found
    ) {
        return 0;
    }
    #endif
    """
    enum:
        DICT_PROBES  # number of lookups whose cache misses overlap

    ctypedef struct dict_entry:
        Py_hash_t hash
        PyObject* key
        PyObject* value

    void hint(const void* at) noexcept nogil
    void hint_object(PyObject* held) noexcept nogil
    # Prefetch the slot at which a dict begins to look for a hash.
    void hint_hash(PyObject* held, Py_hash_t hash) noexcept
    # The hash of a byte string, equal to Python's `hash`.
    Py_hash_t bytes_hash(const unsigned char* data, Py_ssize_t size) except -1
    # For each hashes[which[i]] (at most DICT_PROBES), find the dict's first entry with that hash, or NULL, and prefetch
    # its key and value. Entries are valid until the dict changes. Returns 0 if the dict's layout is unknown.
    int dict_probe(
        PyObject* held, const Py_hash_t* hashes, const unsigned char* which, Py_ssize_t count, const dict_entry** found
    ) noexcept
