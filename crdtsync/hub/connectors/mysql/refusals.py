"""Tells the errors that are about one row from those of the server as a whole."""

from __future__ import annotations

import re

import pymysql

from crdtsync.hub.connector import Result
from crdtsync.hub.connectors.mysql.database import error_number, error_text
from crdtsync.hub.connectors.mysql.sessions import Server
from crdtsync.hub.connectors.mysql.values import Unfit

STATES = ("01", "22", "23", "45")  # classes of SQLSTATE: a value that would be cut, data, a constraint, SIGNAL
CHARACTERS = (1267, 1270, 1271, 3854, 3988)  # a key has characters that its column cannot hold
# Errors without such a state: the row's size, a missing or wrong value, no partition, SIGNAL, CHECK, no vector.
NUMBERS = (*CHARACTERS, 1118, 1300, 1364, 1366, 1411, 1525, 1526, 1644, 1977, 3819, 6136)
DUPLICATE = 1062
CURABLE = (DUPLICATE, 1216, 1217, 1451, 1452, 1586, 1761, 1762)  # a unique value is taken, or a foreign key fails
OUT_OF_BOUNDS = (1264, 1690, 3819, 4025)  # a number is out of range, or a CHECK fails
PACKET_MARGIN = 1024  # bytes
QUOTED_VALUE = re.compile(r"""(?<=entry )'.*'(?= for key)|(?<=value: )'.*'|(?<=value )'.*'|(?<=record )'.*'""")


def blames_the_row(error: Exception) -> bool:
    if not isinstance(error, pymysql.MySQLError):
        return True
    return error_number(error) in NUMBERS or (getattr(error, "sqlstate", None) or "").startswith(STATES)


def sendable(statement: str, server: Server) -> str:
    """The server would close the connection on a larger one."""
    limit = server.packet_max - PACKET_MARGIN
    if 4 * len(statement) > limit and len(statement.encode()) > limit:
        raise Unfit("it is larger than the server's max_allowed_packet")
    return statement


def rejection(error: Exception, server: Server, *, hides_values: bool) -> Result:
    if not isinstance(error, pymysql.MySQLError):
        reason = str(error) if isinstance(error, Unfit) else "it has text that is not valid Unicode"
        return Result("rejected", f"{server.product} cannot store the row: {reason}.")
    reason = QUOTED_VALUE.sub("'...'", error_text(error)) if hides_values else error_text(error)
    text, number = f"{server.product} refused the row: {reason}.", error_number(error)
    return Result("rejected", text, curable=number in CURABLE, is_out_of_bounds=number in OUT_OF_BOUNDS)
