# The usual run of a script. Reference: `eval_` of crdtsync/redis/commands/scripts.py, and `Interpreter.run`.
#
# A run is usual while the script is short and `Shortcuts` answers each of its commands. From the first command that is
# not, a `ScriptCommands` takes over, and the run ends as it would in Python.

from time import monotonic as _monotonic

from crdtsync.redis import limits as _limits

cdef object monotonic = _monotonic
cdef double TURN_SECONDS = _limits.TURN_SECONDS
cdef Py_ssize_t UNMEASURED_BYTES_MAX = _limits.UNMEASURED_BYTES_MAX
cdef bytes NULL2 = _replies.RESP2.null, NULL3 = _replies.RESP3.null

cdef enum:
    FEW_ARGUMENTS = 100  # they fit on Lua's stack


@cython.final
cdef class Bridge:
    """Starts the usual scripts of an Interpreter. Lua calls it for each command of any script."""

    cdef object interpreter
    # The others describe the run that `evaluate` has started, if there is one.
    cdef Shortcuts shortcuts
    cdef list request
    cdef object commands_type, commands
    cdef bint is_first  # nothing had been written before it
    cdef double started
    cdef Py_ssize_t unmeasured

    def __init__(self, interpreter):
        self.interpreter = interpreter

    cdef bytes evaluate(self, Shortcuts shortcuts, bytes digest, list request, bytes null, commands_type):
        """Return the reply to a short request for a script without flags, or None to leave it to the handler."""
        cdef Py_ssize_t key_count = natural_at(text_of(request[2]), len(request[2]))
        if not 0 <= key_count <= len(request) - 3 <= FEW_ARGUMENTS or not self.is_ready(digest, request):
            return None
        interpreter = self.interpreter
        arguments = (digest, 3 if null == NULL3 else 2, key_count, *request[3:])
        self.shortcuts, self.request, self.commands_type, self.unmeasured = shortcuts, request, commands_type, 0
        self.is_first, self.started = not shortcuts.rows.keys, monotonic()
        try:
            try:
                reply = interpreter._run(*arguments)
            except Exception as error:
                reply = interpreter.note_failure(error)
            if type(reply) is bytes and self.is_usual() and <double>monotonic() - self.started <= TURN_SECONDS:
                return reply
            self.hand_over()
            return interpreter.finish(digest, request, reply)
        finally:
            commands, self.commands, self.shortcuts, self.request = self.commands, None, None, None
            if commands is not None:
                commands.end()

    cdef bint is_ready(self, bytes digest, list request) except -1:
        """Return whether the script is compiled, has room, and has not just been stopped."""
        interpreter = self.interpreter
        if digest not in <set?>interpreter._compiled:
            return False
        if interpreter._lua.get_memory_used() > interpreter._kept_bytes_max:
            return False
        return (stopped := interpreter._stopped) is None or stopped[0] is not request

    cdef inline bint is_usual(self) except -1:
        return self.commands is None and self.interpreter.allowance is None

    cdef int hand_over(self) except -1:
        if self.commands is None:
            self.shortcuts.rows.publish()
            self.commands = self.commands_type(self.shortcuts.space, self.request, True, self.is_first, self.started)
            self.interpreter._call = self.commands.run
        return 0

    def __call__(self, *arguments):
        """Like `Interpreter._on_command`."""
        cdef bytes reply
        if self.shortcuts is not None:
            try:
                if self.is_usual() and (reply := self.answer(arguments[0], list(arguments[1:]))) is not None:
                    return self.for_lua(reply)
                self.hand_over()
            except Exception as error:
                return self.interpreter.note_failure(error)
        return self.interpreter._on_command(*arguments)

    cdef bytes answer(self, int version, list request):
        self.unmeasured += size_of(request)
        if not request or version not in (2, 3) or self.unmeasured >= UNMEASURED_BYTES_MAX:
            return None
        if is_word(request[0], b"GET") and self.shortcuts.space.is_shared:  # it may test a lock
            return None
        return self.shortcuts.reply_to(request, NULL3 if version == 3 else NULL2)

    cdef object for_lua(self, bytes reply):
        cdef bint is_integer = text_of(reply)[0] == c":"
        cdef int64_t number = integer_at(text_of(reply) + 1, len(reply) - 3) if is_integer else NO_INTEGER
        return self.interpreter.for_lua(reply) if number == NO_INTEGER else <double>number


cdef Py_ssize_t size_of(list request) except -1:
    cdef Py_ssize_t size = 0
    for argument in request:
        size += len(<bytes?>argument)
    return size
