"""Holds the Lua state in which a server's scripts run, one at a time."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from importlib.resources import files
from importlib.util import find_spec
from typing import Any, NoReturn

from crdtsync.errors import Misuse
from crdtsync.redis._native import Bridge
from crdtsync.redis.limits import REQUEST_BYTES_MAX, SCRIPT_BYTES_MAX, SCRIPT_MEMORY_MAX
from crdtsync.redis.parser import Request
from crdtsync.redis.replies import ErrorReply
from crdtsync.redis.scripts.allowance import Allowance
from crdtsync.redis.scripts.cache import digest_of
from crdtsync.support.extras import install_advice

Call = Callable[[int, Request], bytes]  # runs a command, and returns its reply in that version of the protocol
ONLY_CHECK = 0  # as that version, it asks whether the user may run the command. sandbox.lua has it too
STACK_ITEMS_MAX = 1000  # arguments that are passed one by one, which is quicker than making tables
INTEGER = ord(":")
MODULES = ("resp", "patterns", "bit", "cjson", "struct", "cmsgpack")  # each gets a table of those before it


def is_installed() -> bool:
    return find_spec("lupa") is not None


@cache
def why_scripts_are_off() -> str:
    return f"Lua scripts are off, since lupa is not installed. {install_advice('lua')}"


class Interpreter:
    """Only the server's thread uses it. It makes its Lua state when that is first needed.

    The compiled `Bridge` of `native/redis_scripts.pxi` is a part of this class, and uses its private members.

    RULE: Lua never runs out of memory while lupa hands it a value, since Lua's error would jump over Python's frames.
    So Lua's own limit is twice that of a script, and Python hands over only what fits within the latter.
    """

    def __init__(self, on_stop: Callable[[str], None]) -> None:
        """`on_stop` is told which limit has stopped a script, "time" or "memory"."""
        self._on_stop = on_stop
        self.allowance: Allowance | None = None  # of the present run, once that has taken more than a few commands
        self.bridge = Bridge(self)  # which Lua calls for each command. It also starts the usual runs, instead of `run`
        self._lua: Any = None
        self._kept_bytes_max = 0  # a Lua state that has more is replaced before the next run
        self._clear: Callable[[], None] = lambda: None
        self._compiled: set[bytes] = set()
        self._call: Call | None = None
        self._failure: Exception | None = None  # of a command, which ends the script and discards its transaction
        self._stopped: tuple[Request, str] | None = None  # the last request that met a limit, and which

    def compile(self, digest: bytes, source: bytes) -> None:
        """Prepare a script for the next `run`. Raises ErrorReply."""
        if self._lua is None or self._lua.get_memory_used() > self._kept_bytes_max:
            self._start()
        if digest in self._compiled:
            return
        if len(source) > SCRIPT_BYTES_MAX:
            raise ErrorReply(f"a script may have {SCRIPT_BYTES_MAX:,} bytes")
        if (problem := self._compile(digest, source)) is not None:
            raise ErrorReply(f"Error compiling script (new function): {problem.decode(errors='replace')}")
        self._compiled.add(digest)

    def run(self, digest: bytes, request: Request, key_count: int, version: int, call: Call) -> bytes:
        """Return the reply to an EVAL, in a version of the protocol. Raises Misuse at a limit, and what `call` does."""
        # The commands of a failed transaction are repeated one by one, and this one would take its whole time again.
        if self._stopped is not None and self._stopped[0] is request:
            raise _stopped_error(digest, self._stopped[1])
        arguments, self._call, reply = request[3:], call, None
        try:
            fits = sum(map(len, arguments)) <= SCRIPT_MEMORY_MAX // 2  # `compile` has left more room than that
            if fits and len(arguments) <= STACK_ITEMS_MAX:
                reply = self._run(digest, version, key_count, *arguments)
            elif fits:
                tables = map(self._lua.table_from, (arguments[:key_count], arguments[key_count:]))
                reply = self._run(digest, version, None, *tables)
        except Exception as error:
            self.note_failure(error)
        return self.finish(digest, request, reply)

    def note_failure(self, error: Exception) -> None:
        """Keep an error for `finish` to raise. One of Lua's own only means that a limit was met as the run ended."""
        if not isinstance(error, self._lua_error):
            self._failure = error

    def finish(self, digest: bytes, request: Request, reply: object) -> bytes:
        """End a run for which the sandbox has returned `reply`. It returns and raises as `run` does."""
        failure, self._failure, self._call = self._failure, None, None
        allowance, self.allowance = self.allowance, None
        if failure is not None:
            raise failure
        if type(reply) is bytes:
            return reply
        time_limit = "" if allowance is None else allowance.limit
        self._stopped = request, time_limit or f"{SCRIPT_MEMORY_MAX:,} bytes of memory"
        self._on_stop("time" if time_limit else "memory")
        self._start()
        raise _stopped_error(digest, self._stopped[1])

    def for_lua(self, reply: bytes) -> bytes | float | None:
        """Return a command's reply as the sandbox takes it, or None if Lua has no room for it."""
        if reply[0] == INTEGER:  # which is the usual reply, and takes no memory in Lua
            return float(reply[1:])
        return reply if self._has_room(reply) else None

    def _start(self) -> None:
        from lupa.lua51 import LuaError, LuaRuntime

        self._clear()  # Python's garbage collector may free the old state much later
        self._compiled.clear()
        self._kept_bytes_max = SCRIPT_MEMORY_MAX // 4
        self._lua_error: type[Exception] = LuaError
        self._lua = LuaRuntime(
            encoding=None, register_eval=False, register_builtins=False, attribute_filter=_refuse_attribute,
            max_memory=2 * SCRIPT_MEMORY_MAX,
        )  # fmt: skip
        limits = SCRIPT_MEMORY_MAX, REQUEST_BYTES_MAX
        modules = self._lua.table()
        for name in MODULES:
            modules[name.encode()] = self._load(name, modules)
        parts = modules, self.bridge, self._on_digest, self._is_out_of_time
        self._compile, self._run, self._clear = self._load("sandbox", *parts, *limits)

    def _load(self, name: str, *arguments: object) -> Any:
        return self._lua.execute(files(__package__).joinpath(f"{name}.lua").read_bytes(), *arguments, name=f"={name}")

    def _has_room(self, data: bytes) -> bool:
        used = self._lua.get_memory_used()
        if used + len(data) > SCRIPT_MEMORY_MAX:
            self._lua.gccollect()
            used = self._lua.get_memory_used()
        return bool(used + len(data) <= SCRIPT_MEMORY_MAX)

    # Lua calls the following, which raise nothing. The first two return None to stop the script.

    def _on_command(self, version: int, *request: bytes) -> bytes | float | None:
        try:
            assert self._call is not None
            reply = self._call(version, list(request))
        except Exception as error:
            self._failure = error
            return None
        return self.for_lua(reply)

    def _on_digest(self, data: bytes) -> bytes | None:
        digest = digest_of(data)
        return digest if self._has_room(digest) else None

    def _is_out_of_time(self) -> bool:
        if self.allowance is None:
            self.allowance = Allowance()
        return self.allowance.is_spent()


def _stopped_error(digest: bytes, limit: str) -> Misuse:
    return Misuse(f"The script {digest.decode()} was stopped at its limit of {limit}.", hint="Do less in one script.")


def _refuse_attribute(*_: object) -> NoReturn:
    raise AttributeError("Lua may not use the attributes of Python's objects.")
