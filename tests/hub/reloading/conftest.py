import pytest

import crdtsync.hub


@pytest.fixture
def from_file(hub, tmp_path):
    """`from_file(text)` writes a hub file, and starts a hub with it.  `name` is for the file of another node."""

    def start(text, name="hub.toml", **options):
        (tmp_path / name).write_text(text)
        return hub(crdtsync.hub.load(tmp_path / name), **options)

    return start
