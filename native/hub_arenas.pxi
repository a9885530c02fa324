# Gives Python's allocator its arenas in huge pages. There is no reference: without it, a program only runs slower.
#
# A hub walks through some 100 MB of small objects again and again. In pages of 4 KiB, it pays for a fault on each page
# of every new arena, and for a miss in the TLB on most objects, which is dearest in a virtual machine.

from portable cimport release_pages, reserve_huge_pages

cdef extern from "Python.h":
    ctypedef struct PyObjectArenaAllocator:
        void* ctx
        void* (*alloc)(void* context, size_t size) noexcept
        void (*free)(void* context, void* arena, size_t size) noexcept
    void PyObject_GetArenaAllocator(PyObjectArenaAllocator* allocator)
    void PyObject_SetArenaAllocator(PyObjectArenaAllocator* allocator)

cdef enum:
    ARENA_BYTES = 1 << 20  # as in CPython, which also asks for other sizes: those of a thread's frames
    HUGE_PAGE_BYTES = 2 * ARENA_BYTES
    ARENAS_MAX = 512  # further ones are ordinary
    SPARE_ARENAS_MAX = 32  # that are kept for the next page of events

cdef enum ArenaState:
    UNTOUCHED, SPARE, IN_USE

# The GIL guards all of these.
cdef PyObjectArenaAllocator ordinary_arenas
cdef char* first_arena = NULL
cdef unsigned char arena_states[ARENAS_MAX]
cdef int spare_arenas = 0


cdef void* take_arena(void* context, size_t size) noexcept:
    global spare_arenas
    cdef unsigned char* state = NULL
    if size == ARENA_BYTES:
        state = <unsigned char*>memchr(arena_states, SPARE if spare_arenas else UNTOUCHED, ARENAS_MAX)
    if state == NULL:
        return ordinary_arenas.alloc(ordinary_arenas.ctx, size)
    spare_arenas -= state[0] == SPARE
    state[0] = IN_USE
    return first_arena + (state - arena_states) * ARENA_BYTES


cdef void free_arena(void* context, void* arena, size_t size) noexcept:
    """Beyond the spare ones, a huge page goes back to the system once both of its arenas are free."""
    global spare_arenas
    cdef size_t index = (<size_t>arena - <size_t>first_arena) // ARENA_BYTES
    if index >= ARENAS_MAX:
        ordinary_arenas.free(ordinary_arenas.ctx, arena, size)
    elif spare_arenas < SPARE_ARENAS_MAX or arena_states[index ^ 1] == IN_USE:
        arena_states[index] = SPARE
        spare_arenas += 1
    else:
        spare_arenas -= arena_states[index ^ 1] == SPARE
        arena_states[index] = arena_states[index ^ 1] = UNTOUCHED
        release_pages(first_arena + index // 2 * HUGE_PAGE_BYTES, HUGE_PAGE_BYTES)


def use_huge_pages():
    """For the rest of the process, if the system has them. It can be called again."""
    global first_arena
    cdef size_t size = ARENAS_MAX * ARENA_BYTES + HUGE_PAGE_BYTES
    cdef PyObjectArenaAllocator allocator
    if first_arena != NULL:
        return
    cdef void* region = reserve_huge_pages(size)
    if region == NULL:
        return
    first_arena = <char*>region + HUGE_PAGE_BYTES - <size_t>region % HUGE_PAGE_BYTES
    PyObject_GetArenaAllocator(&ordinary_arenas)
    allocator.ctx, allocator.alloc, allocator.free = NULL, take_arena, free_arena
    PyObject_SetArenaAllocator(&allocator)
