import pytest

from tests.hub.warehouse.lakes import Lake, LakeOnS3
from tests.hub.whole_databases.databases import SQLite, init


@pytest.fixture
def lake(tmp_path):
    return Lake(tmp_path / "lake")


@pytest.fixture
def lake_on_s3(bucket):
    return LakeOnS3(bucket)


@pytest.fixture
def shop(tmp_path):
    database = SQLite(tmp_path / "shop.db")
    database.run(
        "CREATE TABLE customer (id INTEGER PRIMARY KEY, name TEXT, credit DECIMAL(8, 2))",
        "INSERT INTO customer VALUES (1, 'Ada', 10.5), (2, 'Grace', NULL)",
    )
    return database


@pytest.fixture
def written(tmp_path):
    """`written(source, lake)` is the file of `hub init`, with a shorter time between commits."""

    def text(source, lake, mode="current"):
        done = init(tmp_path, source, lake)
        assert done.code == 0 and ": error: " not in done.err, done.err
        found = (tmp_path / "hub.toml").read_text()
        return found.replace('\nmode = "current"\nevery = "10s"', f'\nmode = "{mode}"\nevery = "500ms"')

    return text
