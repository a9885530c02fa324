"""Runs transactions through the official driver.

Its blocking form waits without end for a server that has gone silent, unless that server has suggested a limit.  So
this uses its asyncio form, which can be cancelled, on an event loop of its own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import neo4j
from neo4j.exceptions import DriverError, Neo4jError

from crdtsync.hub import Unavailable
from crdtsync.hub.connectors.neo4j.settings import Neo4jSettings

Rows = list[list[Any]]

CONSTRAINT_FAILED = "Neo.ClientError.Schema.ConstraintValidationFailed"
# The status codes that blame a record.
REFUSALS = {CONSTRAINT_FAILED, "Neo.ClientError.Statement.TypeError", "Neo.ClientError.Statement.ArgumentError"}
ADVICE = {
    "Neo.ClientError.Security.Unauthorized": "Check `user` and `password`.",
    "Neo.ClientError.Security.Forbidden": "The user has to read, write, and create names, constraints and indexes.",
    "Neo.ClientError.Database.DatabaseNotFound": "Create the database, or correct `database`.",
}
DENIALS = (
    "Neo.ClientError.Security.Forbidden",
    "Neo.ClientError.General.ForbiddenOnReadOnlyDatabase",
    "Neo.ClientError.Procedure.",
    "Neo.ClientError.Statement.",
)
UNKNOWN_PROCEDURE = "Unknown procedure"  # other servers that speak Bolt have no status code for it
CLOSE_SECONDS = 1


class Statement(NamedTuple):
    query: str
    parameters: Mapping[str, Any] = {}


class Refused(Unavailable):
    """The server has refused a transaction because of a record in it."""

    def __init__(self, message: str, code: str) -> None:
        super().__init__(message)
        self.is_curable = code == CONSTRAINT_FAILED


class Denied(Unavailable):
    """The server does not allow a statement, or does not know it."""


class Server:
    def __init__(self, settings: Neo4jSettings, folder: Path) -> None:
        self._settings, self._folder = settings, folder
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._driver: neo4j.AsyncDriver | None = None

    def run(self, statements: Sequence[Statement]) -> list[Rows]:
        """In one transaction.  Raises Unavailable, or its subclass Refused or Denied."""
        try:
            return self._runner.run(self._transaction(statements))
        except Neo4jError as error:
            code = error.code or ""
            message = f"Neo4j answered {code}: {(error.message or '').strip().rstrip('.')[:500]}."
            if code in REFUSALS:
                raise Refused(message, code) from None
            kind = Denied if code.startswith(DENIALS) or UNKNOWN_PROCEDURE in message else Unavailable
            raise kind(f"{message} {ADVICE.get(code, '')}".strip()) from None
        except TimeoutError:
            raise Unavailable(f"Neo4j did not answer within `timeout`, {self._settings.timeout:g} s.") from None
        except (DriverError, OSError) as error:
            reason = " ".join(str(error).split())[:500]
            raise Unavailable(f"Cannot use Neo4j at {self._settings.url}: {reason}. Check `url` and TLS.") from None

    def query(self, query: str, /, **parameters: Any) -> Rows:
        """Like `run`, for one statement."""
        return self.run([Statement(query, parameters)])[0]

    async def _transaction(self, statements: Sequence[Statement]) -> list[Rows]:
        settings, found = self._settings, []
        self._driver = self._driver or self._new_driver()
        async with (
            asyncio.timeout(settings.timeout),
            self._driver.session(database=settings.database) as session,
            await session.begin_transaction(timeout=float(settings.timeout)) as transaction,
        ):
            for query, parameters in statements:
                result = await transaction.run(query, dict(parameters))
                found.append(await result.values())
        return found

    def _new_driver(self) -> neo4j.AsyncDriver:
        settings, url = self._settings, self._settings.url
        options: dict[str, Any] = {"telemetry_disabled": True, "notifications_min_severity": "OFF"}
        if settings.ca_file:  # the driver takes an authority only with a URL that says nothing of TLS
            authority = neo4j.TrustCustomCAs(str(self._folder / settings.ca_file))
            url = url.replace("+s://", "://", 1)
            options = options | {"encrypted": True, "trusted_certificates": authority}
        auth = (settings.user, settings.password) if settings.password else None
        return neo4j.AsyncGraphDatabase.driver(url, auth=auth, **options)

    def close(self) -> None:
        with self._runner, suppress(DriverError, OSError):
            if self._driver is not None:
                self._runner.run(asyncio.wait_for(self._driver.close(), CLOSE_SECONDS))
