# Checks one B-tree of an LMDB 0.9 file that has no duplicate keys. It reads the file, and never maps it.
#
#     page     u64 its number, u16 unused, u16 kind (1 branch, 2 leaf, 4 overflow), u16 lower, u16 upper, then the
#              u16 offsets of the nodes up to `lower`. The nodes lie from `upper` on. An overflow page has a u32 page
#              count instead.
#     branch   u48 child page, u16 key size, key. The first node's key is not used.
#     leaf     u32 value size, u16 flags (1: the value is on overflow pages), u16 key size, key, value or u64 first page
#
# All numbers are little-endian.

cdef enum:
    PAGE_HEAD = 16
    NODE_HEAD = 8
    BRANCH_PAGE = 1
    LEAF_PAGE = 2
    OVERFLOW_PAGE = 4
    LMDB_KEY_MAX = 511
    LMDB_DEPTH_MAX = 31


cdef inline uint64_t little(const unsigned char *at, int size) noexcept:
    cdef uint64_t number = 0
    cdef int place
    for place in range(size):
        number |= <uint64_t>at[place] << (8 * place)
    return number


cdef inline bint key_after(const unsigned char *key, size_t size, const unsigned char *last, size_t last_size) noexcept:
    cdef int order = memcmp(key, last, min(size, last_size))
    return order > 0 or (order == 0 and size > last_size)


@cython.final
@cython.internal
cdef class TreeWalk:
    cdef int file
    cdef size_t size, last_size
    cdef bytearray used, levels
    cdef list nodes
    cdef uint64_t branches, leaves, overflows, entries
    cdef unsigned char last[LMDB_KEY_MAX]

    cdef bint claim(self, uint64_t page, uint64_t count) except -1:
        cdef char *used = PyByteArray_AS_STRING(self.used)
        cdef uint64_t pages = len(self.used)
        if page >= pages or count > pages - page or memchr(used + page, 1, count) != NULL:
            return False
        memset(used + page, 1, count)
        return True

    cdef bint read(self, uint64_t page, unsigned char *into, size_t size, uint64_t kind) except -1:
        cdef Py_ssize_t got
        with nogil:
            got = read_at(self.file, into, size, page * self.size)
        return got == <Py_ssize_t>size and little(into, 8) == page and little(into + 10, 2) == kind

    cdef bint page(self, uint64_t number, int height) except -1:
        cdef unsigned char *page = <unsigned char *>PyByteArray_AS_STRING(self.levels) + (height - 1) * self.size
        cdef unsigned char *node
        cdef unsigned char *before = NULL
        cdef size_t lower, upper, at, offset, key_size
        if not self.claim(number, 1) or not self.read(number, page, self.size, BRANCH_PAGE if height > 1 else LEAF_PAGE):
            return False
        lower, upper = little(page + 12, 2), little(page + 14, 2)
        if lower <= PAGE_HEAD or lower > upper or upper > self.size or lower & 1:
            return False
        self.branches += height > 1
        self.leaves += height == 1
        PyErr_CheckSignals()
        for at in range(PAGE_HEAD, lower, 2):
            offset = little(page + at, 2)
            if offset < upper or offset + NODE_HEAD > self.size:
                return False
            node = page + offset
            key_size = little(node + 6, 2)
            if key_size > LMDB_KEY_MAX or offset + NODE_HEAD + key_size > self.size:
                return False
            if height == 1:
                if not self.entry(node, key_size, self.size - offset - NODE_HEAD - key_size):
                    return False
                continue
            if before != NULL and self.nodes is None:
                if not key_after(node + NODE_HEAD, key_size, before + NODE_HEAD, little(before + 6, 2)):
                    return False
            before = node if at > PAGE_HEAD else NULL
            if not self.page(little(node, 6), height - 1):
                return False
        return True

    cdef bint entry(self, unsigned char *node, size_t key_size, size_t room) except -1:
        cdef unsigned char head[PAGE_HEAD]
        cdef unsigned char *key = node + NODE_HEAD
        cdef uint64_t size = little(node, 4), flags = little(node + 4, 2), first = 0, count
        if (8 if flags == 1 else size) > room:
            return False
        if flags == 1:
            first, count = little(key + key_size, 8), (PAGE_HEAD - 1 + size) // self.size + 1
            if not self.claim(first, count) or not self.read(first, head, PAGE_HEAD, OVERFLOW_PAGE):
                return False
            if little(head + 12, 4) != count:
                return False
            self.overflows += count
        self.entries += 1
        if self.nodes is not None:
            value = (first, size) if flags == 1 else key[key_size:key_size + size]
            self.nodes.append((key[:key_size], flags, value))
            return True
        if flags > 1 or not key_after(key, key_size, self.last, self.last_size):
            return False
        memcpy(self.last, key, key_size)
        self.last_size = key_size
        return True


def tree_walk(int file, size_t page_size, bytearray used not None, uint64_t root, int depth, list nodes=None):
    """Check a B-tree. Return its branch pages, leaf pages, overflow pages and entries, or None if it looks corrupt.

    `used` has a byte for each page of the file. The tree's pages must have 0 there, and get 1. Its keys must ascend. If
    `nodes` is given, keys and flags are left to the caller, who gets each entry as (key, flags, value). A value on
    overflow pages is given as (first page, size).
    """
    if not 1 <= depth <= LMDB_DEPTH_MAX or not 512 <= page_size <= 32768:
        return None
    cdef TreeWalk walk = TreeWalk()
    walk.file, walk.size, walk.used, walk.nodes = file, page_size, used, nodes
    walk.levels = bytearray(depth * page_size)
    return (walk.branches, walk.leaves, walk.overflows, walk.entries) if walk.page(root, depth) else None
