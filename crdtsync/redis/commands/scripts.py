"""EVAL and its relatives. A script's commands run in the transaction of the EVAL, so they replicate as one batch.

Only a script that deletes more than a batch can hold, and writes nothing else, takes several: see `removals`.
"""

from __future__ import annotations

import time
from functools import partial
from itertools import islice

from crdtsync.errors import Denied, InvalidKey
from crdtsync.redis import locks
from crdtsync.redis.commands.arguments import to_integer, wrong_arity
from crdtsync.redis.commands.connection import unknown_subcommand
from crdtsync.redis.commands.refused import REASON_OF, refusal
from crdtsync.redis.commands.spec import NO_KEY, Command, Group, InMulti
from crdtsync.redis.commands.transactions import run_inside
from crdtsync.redis.hub_records import entity_of
from crdtsync.redis.keyspace import Keyspace
from crdtsync.redis.limits import TURN_SECONDS, UNMEASURED_BYTES_MAX, WATCHED_MAX
from crdtsync.redis.parser import Request
from crdtsync.redis.replies import OK, ONE, RESP2, RESP3, ZERO, ErrorReply, Protocol, array, bulk, error_of, shown
from crdtsync.redis.scripts.allowance import Allowance
from crdtsync.redis.scripts.cache import digest_of
from crdtsync.redis.scripts.interpreter import ONLY_CHECK, Interpreter, why_scripts_are_off
from crdtsync.redis.session import Session, Shared
from crdtsync.redis.transaction import Transaction

SCRIPTS = Group("Scripts")
FLAGS = {b"", b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"}
KEY_COUNTS = {b"%d" % count: count for count in range(1, 10)}  # which saves parsing the usual ones
EARLIER_WRITES_STAY = "This command changed nothing, but the script's earlier writes stay in effect."
TESTS = {b"GET", b"EXISTS"}  # with which the scripts of locks look at a key
SETS = {b"SET", b"SETEX", b"PSETEX"}
NOT_IN_SCRIPTS = {"CLIENT", "CONFIG", "EVAL", "EVAL_RO", "EVALSHA", "EVALSHA_RO", "SCRIPT", "UNWATCH"}


@SCRIPTS.writer("EVAL EVALSHA", -3, NO_KEY)
@SCRIPTS.reader("EVAL_RO EVALSHA_RO", -3, NO_KEY)
def eval_(space: Keyspace, request: Request) -> bytes:
    session, name, started = space.session, request[0].upper(), time.monotonic()
    interpreter, key_count = _interpreter(session.shared, name), KEY_COUNTS.get(request[2]) or to_integer(request[2])
    if key_count > len(request) - 3:
        raise ErrorReply("Number of keys can't be greater than number of args")
    if key_count < 0:
        raise ErrorReply("Number of keys can't be negative")
    is_named = name.startswith(b"EVALSHA")
    digest = request[1].lower() if is_named else _load(session.shared, interpreter, request[1])
    if (source := session.shared.scripts.get(digest)) is None:
        raise ErrorReply("No matching script. Please use EVAL.", "NOSCRIPT")
    code, flags = _split(source)
    interpreter.compile(digest, code)
    may_write = not name.endswith(b"_RO") and b"no-writes" not in flags
    is_first = isinstance(space, Transaction) and not space.rows_written
    commands = ScriptCommands(space, request, may_write, is_first, started)
    try:
        return interpreter.run(digest, request, key_count, session.protocol.version, commands.run)
    finally:
        commands.end()


@SCRIPTS.session(
    "SCRIPT",
    -2,
    difference="Only `LOAD`, `EXISTS` and `FLUSH` are supported. They apply only to the node that receives them.",
)
def script(session: Session, request: Request) -> bytes:
    shared, action = session.shared, request[1].upper()
    interpreter = _interpreter(shared, b"SCRIPT")
    if action == b"LOAD" and len(request) == 3:
        return bulk(_load(shared, interpreter, request[2]))
    if action == b"EXISTS" and len(request) > 2:
        return array(ZERO if shared.scripts.get(digest.lower()) is None else ONE for digest in request[2:])
    if action in (b"LOAD", b"EXISTS"):
        raise wrong_arity(b"script|" + action)
    if action != b"FLUSH":
        raise unknown_subcommand(request, "LOAD, EXISTS and FLUSH")
    if [option.upper() for option in request[2:]] not in ([], [b"SYNC"], [b"ASYNC"]):
        raise ErrorReply("SCRIPT FLUSH only support SYNC|ASYNC option")
    shared.access.check_flush(session, session.database)
    shared.scripts.clear()
    return OK


def _interpreter(shared: Shared, name: bytes) -> Interpreter:
    if shared.interpreter is None:
        shared.note_refused(name.decode())
        raise ErrorReply(why_scripts_are_off())
    return shared.interpreter


def _load(shared: Shared, interpreter: Interpreter, source: bytes) -> bytes:
    """Keep a script if it compiles, and return its digest."""
    digest = digest_of(source)
    interpreter.compile(digest, _split(source)[0])
    shared.scripts.add(digest, source)
    return digest


def _split(source: bytes) -> tuple[bytes, list[bytes]]:
    """Return a script's code, and the flags from a first line such as `#!lua flags=no-writes`."""
    if not source.startswith(b"#!"):
        return source, []
    line, _, code = source.partition(b"\n")
    engine, *options = line.split()
    if engine != b"#!lua":
        raise ErrorReply(f"Unexpected engine in script shebang: {shown(engine)}")
    flags = [flag for option in options for flag in option.removeprefix(b"flags=").split(b",")]
    for flag in flags:
        if flag not in FLAGS:
            raise ErrorReply(f"Unexpected flag in script shebang: {shown(flag)}")
    return b"\n" + code, flags


def _may_be_for_lock(space: Transaction, request: Request) -> bool:
    """Return whether a command tests a key or sets a tested one. The compiled commands know nothing of locks."""
    name = request[0].upper() if len(request) > 1 else b""
    return name in TESTS or (name in SETS and request[1] in space.tested)


class ScriptCommands:
    """Runs the commands of one script, each with the checks that it would get from the client itself."""

    def __init__(self, space: Keyspace, script: Request, may_write: bool, is_first: bool, started: float) -> None:
        """`is_first` says that the transaction had no writes when the script `started`, by time.monotonic()."""
        self._interpreter, self._script = _interpreter(space.session.shared, script[0]), script
        self._is_first, self._started, self._protocol = is_first, started, space.session.protocol
        self._shared_txn = space if may_write and isinstance(space, Transaction) and space.is_shared else None
        self._space, self._session, self._may_write = space, space.session, may_write
        self._answer = space.shortcuts(entity_of).answer
        self._is_checked = self._needs_audit = not space.session.shared.is_open
        self._unmeasured = 0  # bytes of the requests since the last `check_size`
        space.is_divisible = False
        if isinstance(space, Transaction):
            space.begin_script(is_first)

    def end(self) -> None:
        """Restore the session and the transaction after the script, even if it has failed."""
        space, self._session.protocol = self._space, self._protocol
        if isinstance(space, Transaction):
            space.end_script(self._is_first)
        space.should_yield |= time.monotonic() - self._started > TURN_SECONDS

    def run(self, version: int, request: Request) -> bytes:
        if version == ONLY_CHECK:
            return self._is_permitted(request)
        protocol = RESP3 if version == 3 else RESP2
        # A shortcut takes only a valid command, and writes about as many bytes as that has.
        self._unmeasured += sum(map(len, request))
        is_free = self._may_write and not self._is_checked and self._unmeasured < UNMEASURED_BYTES_MAX
        is_for_lock = self._shared_txn is not None and _may_be_for_lock(self._shared_txn, request)
        usual = is_free and request and not is_for_lock and self._answer(request, protocol.null)
        reply = usual or self._run_checked(request, protocol, is_for_lock)
        if (allowance := self._interpreter.allowance) is not None and request:
            self._note_progress(allowance, request)
        return reply

    def _note_progress(self, allowance: Allowance, request: Request) -> None:
        space, command = self._space, self._session.shared.commands.get(request[0].upper())
        if command is not None and command.changes_keys and isinstance(space, Transaction):
            allowance.note((*request[:2], space.rows_written))
        else:
            allowance.note(tuple(request))

    def _run_checked(self, request: Request, protocol: Protocol, is_for_lock: bool) -> bytes:
        space, session = self._space, self._session
        if len(request) == 2 and request[0].upper() == b"SELECT":
            return self._select(request[1])
        try:
            command = self._admitted(request)
        except ErrorReply as error:
            return error.reply
        except (Denied, InvalidKey) as error:
            error.changed = EARLIER_WRITES_STAY
            return error_of(session.shared.node.local.refused(error))
        session.protocol, self._unmeasured = protocol, 0
        if self._shared_txn is not None and request[0].upper() in TESTS:
            for key in request[1:]:
                if len(self._shared_txn.tested) < WATCHED_MAX:
                    self._shared_txn.tested.add(key)
                locks.restore(self._shared_txn, key, islice(self._script, 3, None))
        reply = (not is_for_lock and self._answer(request, protocol.null)) or run_inside(space, command, request)
        if isinstance(space, Transaction):
            space.check_size()
        if self._needs_audit and command.written(request):
            session.shared.after_commit.append(partial(session.shared.access.wrote, session, [(command, request)]))
            self._needs_audit = False
        return reply

    def _select(self, number: bytes) -> bytes:
        if number == b"%d" % self._space.database.number:
            return OK
        return ErrorReply("A script is one batch of one database, so SELECT the database before the script.").reply

    def _is_permitted(self, request: Request) -> bytes:
        """Answer redis.acl_check_cmd."""
        session, name = self._session, request[0].upper() if request else b""
        command = session.shared.commands.get(name)
        if command is None and name not in REASON_OF:
            return ErrorReply("Invalid command passed to redis.acl_check_cmd()").reply
        if command is None or len(request) not in command.lengths:  # it reaches no key, so no role forbids it
            return ONE
        return ONE if not self._is_checked or session.shared.access.allows(session, command, request) else ZERO

    def _admitted(self, request: Request) -> Command:
        shared = self._session.shared
        if not request:
            raise ErrorReply("Please specify at least one argument for this redis lib call")
        if (command := shared.commands.get(request[0].upper())) is None:
            raise refusal(shared, request)
        if len(request) not in command.lengths:
            raise ErrorReply("Wrong number of args calling Redis command from script")
        if command.in_multi is not InMulti.QUEUED or command.name in NOT_IN_SCRIPTS or command.timeout_of:
            raise ErrorReply("This Redis command is not allowed from script")
        if not self._may_write and command.changes_keys:
            raise ErrorReply("Write commands are not allowed from read-only scripts.")
        if self._is_checked:
            shared.access.check_keys(self._session, command, request)
        return command
