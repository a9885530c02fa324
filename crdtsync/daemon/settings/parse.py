"""Parsing of setting values: plain numbers in the documented unit, or with a unit suffix ("64MiB", "2s")."""

from __future__ import annotations

import re
import tomllib
from typing import Any

import msgspec

from crdtsync.daemon.settings.table import Setting
from crdtsync.errors import ConfigError
from crdtsync.settings.durations import EXPECTED, parse_duration

SIZES = {"B": 1, "KIB": 2**10, "MIB": 2**20, "GIB": 2**30, "TIB": 2**40, "KB": 10**3, "MB": 10**6, "GB": 10**9}
SIZES["TB"] = 10**12
BOOLEANS = {"true": True, "yes": True, "on": True, "1": True, "false": False, "no": False, "off": False, "0": False}
TABLES = {
    "bucket_priorities": ' such as {orders = 10, "logs*" = -1}',
    "edge_roles": ' such as {till = {read = ["catalog"], write = ["store-{name}"]}}',
}
AMOUNT = re.compile(r"\s*([0-9][0-9_]*(?:\.[0-9]+)?)\s*([A-Za-z]+)\s*\Z")


def from_text(setting: Setting, text: str) -> Any:
    """Parse the value of a flag or environment variable. Raises ConfigError."""
    if setting.type is str:
        return text
    if setting.type == tuple[str, ...]:
        return tuple(part.strip() for part in text.split(",") if part.strip())
    if setting.is_table:
        return checked(setting, _table(text))
    if setting.type in (bool, bool | None):
        return _boolean(setting, text)
    return checked(setting, _number(setting, text))


def checked(setting: Setting, value: Any) -> Any:
    """Convert a value from a TOML file to the setting's type. Raises ConfigError."""
    if isinstance(value, str) and setting.unit:
        value = _seconds(setting, value) if setting.unit == "seconds" else _bytes(value)
    if isinstance(value, str) and setting.type == tuple[str, ...]:
        value = [value]
    try:
        converted = msgspec.convert(value, setting.type)
        return msgspec.to_builtins(converted) if setting.is_table else converted
    except (msgspec.ValidationError, UnicodeEncodeError):  # variables and flags may contain invalid UTF-8
        raise _invalid(setting, value) from None


def _seconds(setting: Setting, text: str) -> float:
    """Convert "2s" to seconds, as an int if the setting counts whole seconds. Raises ConfigError."""
    try:
        seconds = parse_duration(text)
    except ValueError:
        raise _invalid(setting, text) from None
    return int(seconds) if setting.type is int and seconds.is_integer() else seconds


def _bytes(text: str) -> Any:
    """Convert "64MiB" to bytes. Other text is returned unchanged, for `checked` to reject."""
    match = AMOUNT.match(text)
    if match is None:
        return text
    number, unit = match.groups()
    try:
        if unit.upper() in SIZES:
            size = float(number) * SIZES[unit.upper()] if "." in number else int(number) * SIZES[unit.upper()]
            if size == int(size):
                return int(size)
    except (ValueError, OverflowError):  # a malformed number such as "5_", or one with too many digits
        pass
    return text


def _table(text: str) -> Any:
    """Parse a TOML inline table, whose braces are optional. Other text is returned for `checked` to reject."""
    inline = text if text.lstrip().startswith("{") else f"{{{text}}}"
    try:
        return tomllib.loads(f"table = {inline}")["table"]
    except (ValueError, RecursionError):
        return text


def _boolean(setting: Setting, text: str) -> bool | None:
    if text.lower() in BOOLEANS:
        return BOOLEANS[text.lower()]
    if setting.type == bool | None and text.lower() in ("", "none"):
        return None
    raise _invalid(setting, text)


def _number(setting: Setting, text: str) -> Any:
    """Parse a plain number. Other text is returned for `checked`, which knows the units."""
    try:
        return setting.type(text)
    except ValueError:
        return text


def _invalid(setting: Setting, value: Any) -> ConfigError:
    if setting.unit == "seconds":
        whole = " It must come to whole seconds." if setting.type is int else ""
        return ConfigError(f"{setting.name} is {value!r}. {EXPECTED}.{whole}")
    example = ' such as 67108864 or "64MiB"' if setting.unit == "bytes" else TABLES.get(setting.name, "")
    unit = f" of {setting.unit}" if setting.unit else ""
    article = "an" if setting.kind[0] in "aeio" else "a"
    return ConfigError(f"{setting.name} is {value!r}; it must be {article} {setting.kind}{unit}{example}.")
