"""The small text files that users write are UTF-8, with or without a byte order mark."""

import json

import click
import pytest

from crdtsync.cli.options import read_token
from crdtsync.daemon.settings.sources import from_file
from crdtsync.errors import ConfigError
from crdtsync.hub import config
from crdtsync.hub.mapping.validation import load_schema


def node_name(path):
    (given,) = from_file(path)
    if isinstance(given[-1], ConfigError):
        raise given[-1]
    return given[1]


def path_in_hub_file(path):
    return config.load(path).systems["drop"].settings.path


def town_in_schema(path):
    return "Łódź" if load_schema(path).is_valid("Łódź") else None


READERS = {
    node_name: 'name = "Łódź"',
    path_in_hub_file: 'systems.drop = { type = "files", path = "Łódź" }',
    town_in_schema: json.dumps({"const": "Łódź"}, ensure_ascii=False),
    read_token: "Łódź",
}


@pytest.mark.parametrize("read", READERS)
def test_a_byte_order_mark_is_fine_and_another_encoding_names_its_line(tmp_path, read):
    path, text = tmp_path / "file", f"\n{READERS[read]}\n"
    path.write_text(text, "utf-8-sig", newline="\r\n")
    assert read(path) == "Łódź"
    for encoding, line in (("cp1250", 2), ("utf-16", 1)):
        path.write_text(text, encoding, newline="\r\n")
        with pytest.raises((ConfigError, ValueError, click.UsageError), match=f"line {line} is not UTF-8"):
            read(path)
