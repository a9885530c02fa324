"""Every key of a built-in connector has a description, which its page shows or links to.

tests/test_docs.py runs the generator.
"""

from pathlib import Path

import msgspec
import pytest

from crdtsync.hub.connectors import BUILT_IN, connector_class

PAGES = Path(__file__).parents[3] / "docs/reference/connectors"
SHARED = {"debezium": "kafka.md#settings", "mysql": "postgres.md#flow-options"}


@pytest.mark.parametrize("name", sorted(BUILT_IN.keys() - {"elasticsearch", "mariadb"}))
def test_every_key_is_described_on_its_page(name):
    connector, page = connector_class(name), (PAGES / f"{name}.md").read_text()
    if link := SHARED.get(name):
        assert f"]({link})" in page
        page += (PAGES / link.partition("#")[0]).read_text()
    rows = [line for line in page.splitlines() if line.startswith("| `")]
    for field in (*msgspec.structs.fields(connector.Settings), *msgspec.structs.fields(connector.Options)):
        descriptions = [meta.description for meta in getattr(field.type, "__metadata__", ()) if meta.description]
        assert len(descriptions) == 1, f"{field.name} of {name} needs one about(...)"
        assert any(row.startswith(f"| `{field.name}` |") and row.endswith(f"| {descriptions[0]} |") for row in rows)
