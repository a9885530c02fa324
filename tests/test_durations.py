"""Settings, flags and the hub file read durations alike."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator

import click
import pytest

from crdtsync.cli.main import crdtsync
from crdtsync.cli.options import SECONDS, Duration
from crdtsync.daemon.settings.parse import checked, from_text
from crdtsync.daemon.settings.table import settings
from crdtsync.errors import ConfigError
from crdtsync.hub.kit.units import Seconds
from crdtsync.settings.durations import EXPECTED

READERS = {
    "settings file": lambda text: checked(settings()["close_timeout"], text),
    "variable": lambda text: from_text(settings()["close_timeout"], text),
    "flag": SECONDS,
    "hub file": Seconds.parse,
}
VALID = {
    "30": 30, "0.5": 0.5, ".5": 0.5, "1e3": 1000, "250us": 0.00025, "250ms": 0.25, "250MS": 0.25, "1.5 s": 1.5,
    "1_000s": 1000, "5m": 300, "10min": 600, " 10  Min ": 600, "2h": 7200, "2H": 7200, "7d": 604_800,
}  # fmt: skip
INVALID = ("", "soon", "min", "5M", "5 months", "5w", "1h30m", "5_s", "1,5s", "\ud800")
readers = pytest.mark.parametrize("read", READERS.values(), ids=READERS)


@readers
def test_every_form_is_taken_everywhere(read: Callable[[str], float]) -> None:
    assert {text: read(text) for text in VALID} == pytest.approx(VALID)


@readers
def test_anything_else_gets_one_message(read: Callable[[str], float]) -> None:
    for text in INVALID:
        with pytest.raises((ValueError, ConfigError, click.BadParameter), match=re.escape(EXPECTED)):
            read(text)


@pytest.mark.parametrize("value", [-1, "-1s", "inf", "nan", "1e999d", True, None, [5]])
def test_the_hub_file_takes_only_finite_durations(value: object) -> None:
    with pytest.raises(ValueError, match=re.escape(EXPECTED)):
        Seconds.parse(value)


def test_a_setting_in_whole_seconds_refuses_a_fraction() -> None:
    setting = settings()["cluster.evict_after"]
    assert repr(from_text(setting, "1.5h")) == "5400"
    with pytest.raises(ConfigError, match="whole seconds"):
        from_text(setting, "10500ms")


def test_the_range_of_a_flag_is_in_seconds() -> None:
    assert Duration(min=60)("1m") == 60
    with pytest.raises(click.BadParameter, match="range"):
        Duration(min=60)("100ms")


def options(context: click.Context) -> Iterator[tuple[str, click.Parameter]]:
    command = context.command
    yield from ((context.command_path, each) for each in command.params)
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            yield from options(click.Context(command.get_command(context, name), context, name))


def test_no_flag_takes_seconds_without_a_unit() -> None:
    found = [(path, each) for path, each in options(click.Context(crdtsync)) if each.metavar in ("SECONDS", "S")]
    numeric = [(path, each) for path, each in found if each.type is not click.STRING]  # settings are parsed later
    assert numeric
    assert not [(path, each.name) for path, each in numeric if not isinstance(each.type, Duration)]
