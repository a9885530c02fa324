"""Replaces a trigger, with its place in the order, its definer, its `sql_mode` and its collation.

MySQL can only drop a trigger and create it again, and each statement commits.  So a *spare* is created first, right
after the trigger.  It has the new body, which it runs only while the trigger is missing.  Wherever the hub is killed,
exactly one of the two acts, and `recover` does the rest.  The table is locked meanwhile.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace

import pymysql
from xxhash import xxh3_64_hexdigest

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.mysql import guards, queries, services
from crdtsync.hub.connectors.mysql.batches import CLIENT_ERRORS
from crdtsync.hub.connectors.mysql.database import (
    DENIED,
    LOCK_TIMEOUT,
    error_number,
    error_text,
    quote,
    text_literal,
)
from crdtsync.hub.connectors.mysql.reader import Reader, TriggerEntry
from crdtsync.hub.connectors.sql.tokens import tokens
from crdtsync.hub.kit.triggers import GuardRefused

LOCK_SECONDS = 2  # the application's statements queue behind the hub while it waits for a table
LISTINGS_MAX = 10  # of the triggers in one reading, while another session replaces them
NO_DEFINER_PRIVILEGE, NO_SUCH_TRIGGER, UNTRUSTED_CREATOR, NO_TRIGGER_TO_FOLLOW = 1227, 1360, 1419, 3011  # error numbers
SPARE = (
    "BEGIN IF NOT EXISTS (SELECT 1 FROM information_schema.triggers WHERE event_object_schema = DATABASE() "
    "AND HEX(trigger_name) = '{name}') THEN\n"
)
SPARE_OPENING = re.compile(re.escape(SPARE).replace(r"\{name\}", "([0-9A-F]+)"))


@dataclass(frozen=True)
class Definition:
    name: str
    table: str
    timing: str
    event: str
    definer: str
    sql_mode: str
    text: str  # CREATE TRIGGER
    collation: str
    charset: str  # in which the server has got the text

    @property
    def body(self) -> str:
        return guards.split(self.text, self.sql_mode)[1]

    def creation(self, name: str, body: str, *, after: str) -> str:
        head = f"CREATE DEFINER = {account_of(self.definer)} TRIGGER {quote(name)} {self.timing} {self.event}"
        return f"{head} ON {quote(self.table)} FOR EACH ROW FOLLOWS {quote(after)} {body}"

    def creation_as_spelled(self, *, after: str) -> str:
        """MariaDB keeps the user's spelling of the statement, and a dump shows it."""
        head = guards.split(self.text, self.sql_mode)[0]
        return f"{head.rstrip()} FOLLOWS {quote(after)}{head[len(head.rstrip()) :]}{self.body}"

    def can_be_spelled(self) -> bool:
        """Not if the text has a place in the order, which may be out of date."""
        head = tokens(guards.split(self.text, self.sql_mode)[0], guards.lexicon_of(self.sql_mode))
        return not any(token.word in ("FOLLOWS", "PRECEDES") for token in head)


def account_of(name: str) -> str:
    """`user@host` in SQL.  A role of MariaDB has no host."""
    user, at, host = name.rpartition("@")
    return f"{quote(user)}@{quote(host)}" if at and host else quote(user or host)


class Replacer:
    """For the triggers of one database."""

    def __init__(self, reader: Reader, database: str) -> None:
        self._reader, self._db, self._database = reader, reader.db, database

    def definitions(self) -> list[Definition]:
        """Return the application's triggers, including any that a spare stands in for."""
        found = {each.name: each for each in self._stored()}
        originals = (_original_of(each) for each in found.values() if each.name.startswith(guards.SPARE_PREFIX))
        found = {each.name: each for each in originals if each} | found
        return [each for each in found.values() if not each.name.startswith("crdtsync_")]

    def set_guard(self, name: str, *, is_wanted: bool) -> None:
        for seen in self._named(name):
            with self._locked(seen) as locked:
                for present in locked._named(name):
                    text = (guards.guarded if is_wanted else guards.unguarded)(present.text, present.sql_mode)
                    if text != present.text:
                        locked._replace(replace(present, text=text))

    def recover(self) -> None:
        for seen in self._spares():
            with self._locked(seen) as locked:
                for spare in locked._named(seen.name):
                    original = _original_of(spare)
                    if original and not locked._named(original.name):
                        locked._create(original, original.creation(original.name, original.body, after=spare.name))
                    locked._drop(spare.name)

    def half_replaced(self) -> list[str]:
        """The names of the triggers that have a spare."""
        spares = self._spares()
        return [original.name for original in map(_original_of, spares) if original]

    def _named(self, name: str) -> list[Definition]:
        return self._stored(lambda each: each == name)

    def _spares(self) -> list[Definition]:
        return self._stored(lambda name: name.startswith(guards.SPARE_PREFIX))

    def _stored(self, is_wanted: Callable[[str], bool] = bool) -> list[Definition]:
        """Return the triggers with the wanted names.  Raises Unavailable while they keep changing.

        The list and the texts are separate reads.  A listed trigger that has gone meanwhile may have been replaced by
        its spare, or the spare by it, so the list is read again.
        """
        reader, earlier = self._reader, None
        with reader.one_look():
            for _ in range(LISTINGS_MAX):
                entries = [each for each in reader.triggers(self._database) if is_wanted(each.name)]
                found, gone = self._shown(entries)
                if not gone or entries == earlier:
                    return found
                earlier = entries
                reader.ask_again([queries.triggers(self._database), *map(self._showing, gone)])
        raise Unavailable(f"The triggers of {self._database} are being changed. The hub reads them again later.")

    def _shown(self, entries: list[TriggerEntry]) -> tuple[list[Definition], list[str]]:
        """Return the definitions that the user may read, and the names of the triggers that no longer exist.

        The text is from SHOW CREATE, since information_schema loses the escapes of strings.
        """
        found, gone, reader = [], [], self._reader
        reader.expect(self._showing(each.name) for each in entries)
        for name, table, timing, event, definer, _ in entries:
            try:
                sql_mode, text, charset, collation = reader.show_create("TRIGGER", (self._database, name))[1:5]
            except pymysql.MySQLError as error:
                if error_number(error) == NO_SUCH_TRIGGER:
                    gone.append(name)
                elif error_number(error) not in DENIED:
                    raise
            else:
                found.append(Definition(name, table, timing, event, definer, sql_mode, text, collation, charset))
        return found, gone

    def _showing(self, name: str) -> str:
        return self._reader.showing("TRIGGER", (self._database, name))

    def _replace(self, wanted: Definition) -> None:
        """Creating the spare needs all that the trigger needs, so a refusal comes before anything is dropped."""
        spare = guards.SPARE_PREFIX + xxh3_64_hexdigest(wanted.name.encode())
        opening = SPARE.format(name=wanted.name.encode().hex().upper())
        self._create(wanted, wanted.creation(spare, opening + wanted.body + guards.CLOSING, after=wanted.name))
        self._drop(wanted.name)
        plain = wanted.creation(wanted.name, wanted.body, after=spare)
        self._create(wanted, wanted.creation_as_spelled(after=spare) if wanted.can_be_spelled() else plain)
        self._drop(spare)

    def _create(self, like: Definition, statement: str) -> None:
        """The connection sends UTF-8, so the trigger keeps another character set only where the two agree."""
        keeps_charset = like.charset in ("utf8", "utf8mb3") or (like.charset == "latin1" and statement.isascii())
        charset = like.charset if keeps_charset else "utf8mb4"
        modes = f"sql_mode = {text_literal(like.sql_mode)}, collation_connection = {text_literal(like.collation)}"
        saving = "SET @crdtsync_mode = @@sql_mode, @crdtsync_collation = @@collation_connection"
        self._db.run([saving, f"SET {modes}, character_set_client = {charset}"])
        try:
            self._db.query(statement)
        except pymysql.MySQLError as error:
            if error_number(error) != NO_TRIGGER_TO_FOLLOW:
                raise
            self._reload_triggers(like.table)
            self._db.query(statement)
        restoring = "SET sql_mode = @crdtsync_mode, collation_connection = @crdtsync_collation"
        self._db.run([restoring, "SET character_set_client = utf8mb4"])

    def _reload_triggers(self, table: str) -> None:
        """Make the server load the triggers of the locked table, by creating and dropping an empty spare.

        If a trigger leads back to its table, by a query or a foreign key, the lock opens that table twice.  MySQL 9
        loads no triggers for the second handle, but looks there for the one to follow.  FLUSH TABLES would also help,
        but takes a global privilege.
        """
        name = f"{guards.SPARE_PREFIX}for_{xxh3_64_hexdigest(table.encode())}"
        self._db.query(f"DROP TRIGGER IF EXISTS {quote(name)}")
        self._db.query(f"CREATE TRIGGER {quote(name)} AFTER INSERT ON {quote(table)} FOR EACH ROW BEGIN END")
        self._drop(name)

    def _drop(self, name: str) -> None:
        self._db.query(f"DROP TRIGGER {quote(name)}")

    @contextmanager
    def _locked(self, trigger: Definition) -> Iterator[Replacer]:
        """The end of the block releases the lock, and restores the settings."""
        try:
            with self._db.apart() as db:
                lock = f"LOCK TABLES {quote(trigger.table)} WRITE"
                db.run([f"USE {quote(self._database)}", f"SET lock_wait_timeout = {LOCK_SECONDS}", lock])
                yield Replacer(Reader(db), self._database)
        except pymysql.MySQLError as error:
            if not error_number(error) or error_number(error) in CLIENT_ERRORS:
                raise
            raise GuardRefused(self._explain(error, trigger)) from None

    def _explain(self, error: pymysql.MySQLError, trigger: Definition) -> str:
        number, said = error_number(error), f"{self._db.server.product} says: {error_text(error)}."
        if number == LOCK_TIMEOUT:
            return "A long transaction uses its table. The hub tries again."
        if number in (UNTRUSTED_CREATOR, NO_DEFINER_PRIVILEGE):
            return self.obstacle(trigger.name) or f"{said} Drop it and create it again as {self._user()}."
        grant = f"GRANT TRIGGER, LOCK TABLES ON {quote(self._database)}.* TO {self._user()};"
        return f"{said} Run: {grant}" if number in DENIED else said

    def obstacle(self, name: str) -> str:
        """What the server and the user's global privileges say against replacing a trigger."""
        db, user = self._db, self._user()
        privilege = "SET USER" if db.server.is_mariadb else "SET_USER_ID"
        if not db.server.is_mariadb and db.server.version >= (8, 2):
            privilege = "SET_ANY_DEFINER"
        found = [creation_obstacle(self._reader)]
        for definer in (account_of(each.definer) for each in self._named(name)):
            if definer != user and not _has_globally(self._reader, "SUPER", privilege):
                more = "" if db.server.is_mariadb else ", SYSTEM_USER"  # for a definer such as root
                found.append(
                    f"Its definer is {definer}. Drop it and create it again as {user}, or have an administrator "
                    f"let that user keep the definer. Run: GRANT {privilege}{more} ON *.* TO {user};"
                )
        return " ".join(filter(None, found))

    def _user(self) -> str:
        return account_of(self._reader.user())


def creation_obstacle(reader: Reader) -> str:
    """Why the server lets the user create no trigger, and what to do."""
    if not reader.one("SELECT @@log_bin AND NOT @@log_bin_trust_function_creators") or _has_globally(reader, "SUPER"):
        return ""
    advice = services.how_to_set(reader.db, ("log_bin_trust_function_creators", "ON"))
    return f"A server with a binary log lets only SUPER create triggers. {advice}"


def _has_globally(reader: Reader, *privileges: str) -> bool:
    grants = (re.match(r"GRANT ([^`]*) ON \*\.\* TO ", grant) for grant in reader.grants())
    granted = {name.strip() for match in grants if match for name in match[1].split(",")}
    return not granted.isdisjoint(["ALL PRIVILEGES", *privileges])


def original_name(body: str) -> str:
    """Return the name of the trigger that a spare with this body stands in for, or an empty string."""
    opening = SPARE_OPENING.match(body)
    return bytes.fromhex(opening[1]).decode() if opening else ""


def _original_of(spare: Definition) -> Definition | None:
    """The trigger that a spare stands in for."""
    head, body = guards.split(spare.text, spare.sql_mode)
    if not (opening := SPARE_OPENING.match(body)):
        return None
    text = head + body[opening.end() : -len(guards.CLOSING)]
    return replace(spare, name=original_name(body), text=text)
