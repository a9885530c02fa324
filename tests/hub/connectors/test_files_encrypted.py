"""The files connector with `encrypt_to` and `identity_file`, without a hub."""

import io

import pyarrow.parquet as pq
import pyrage
import pytest

from crdtsync import encryption
from crdtsync.errors import ConfigError
from crdtsync.hub.connector import Unavailable
from tests.files.samples import workbook
from tests.hub.connectors.test_files_sink import MODES, Lake, delete, put
from tests.hub.connectors.test_files_source import Drop
from tests.test_encryption import encrypted, key_pair

IDENTITY = '\nidentity_file = "identity"\n'


@pytest.fixture
def public(tmp_path):
    return key_pair(tmp_path / "identity")


def exported_keys(tmp_path):
    """What a reader with the key finds.  Every file but the manifest has to be encrypted."""
    keys = encryption.identities([tmp_path / "identity"])
    paths = sorted(path for path in (tmp_path / "lake/product").iterdir() if path.name != "_manifest.json")
    assert all(path.name.endswith(".parquet.age") for path in paths)
    tables = [pq.read_table(io.BytesIO(pyrage.decrypt(path.read_bytes(), keys))) for path in paths]
    return [(row["_key"], row["_deleted"]) for table in tables for row in table.to_pylist()]


def test_a_public_key_is_enough_to_export_and_an_erasure_says_what_remains(tmp_path, public):
    lake = Lake(tmp_path, f'encrypt_to = "{public}"\nparts_max = 4')
    for number in range(6):
        assert lake.write(put(f"k{number}", n=number + 0.5 if number else 0)) == ["ok"]
    assert "the hub has no key to rewrite them" in lake.write(delete("k0", erase=True))[0]
    assert exported_keys(tmp_path) == [*((f"k{number}", False) for number in range(6)), ("k0", True)]
    assert not lake.connector.lists_records(lake.flow)

    for path in lake.folder.glob("*.age"):
        path.unlink()
    assert lake.problems() == []
    lake.write(put("k9"))
    assert [file["name"] for file in lake.manifest()["files"]] == ["part-0000000008.parquet.age"]


@pytest.mark.parametrize("mode", MODES)
def test_with_the_identity_files_are_verified_and_erased(tmp_path, public, mode):
    lake = Lake(tmp_path, f'encrypt_to = ["{key_pair(tmp_path / "other")}", "{public}"]{IDENTITY}{mode}')
    lake.write(put("a", n=1), put("b", n=2))
    assert lake.write(delete("a", erase=True)) == ["ok"]
    assert [key for key, is_deleted in exported_keys(tmp_path) if not is_deleted] == ["b"]
    assert (lake.records(), lake.problems()) == ({"b": {"n": 2}}, [])


def test_a_folder_is_not_both_plain_and_encrypted(tmp_path, public):
    Lake(tmp_path).write(put("a"))
    with pytest.raises(Unavailable, match="was written without `encrypt_to`"):
        Lake(tmp_path, f'encrypt_to = "{public}"').write(put("b"))


def test_mistaken_keys_are_refused(tmp_path, public):
    for options, message in (
        ('encrypt_to = "age1typo"', "no public key"),
        ("encrypt_to = []", "is empty"),
        (IDENTITY, "only decrypts"),
        (f'encrypt_to = "{public}"\nmode = "full"', "Add `identity_file`"),
    ):
        with pytest.raises(ConfigError, match=message):
            Lake(tmp_path, options)
    assert "fits no key" in Lake(tmp_path, f'encrypt_to = "{key_pair(tmp_path / "other")}"{IDENTITY}').problems()[0]


def test_encrypted_files_are_imported_and_a_bad_one_gives_no_rows(tmp_path, public):
    ours, theirs = encryption.recipients([public, key_pair(tmp_path / "other")])
    drop = Drop(tmp_path, IDENTITY)
    long = ("sku,title\n" + "".join(f"cut{number},{'x' * 100}\n" for number in range(2000))).encode()
    drop.put("1.csv.age", encrypted(long, [ours])[:-1], at=1)
    drop.put("2.csv.age", encrypted(b"sku,title\nforeign,x\n", [theirs]), at=2)
    drop.put("3.csv.age", encrypted(b"sku;title\na;x\n", [ours]), at=3)
    drop.put("4.xlsx.age", encrypted(workbook(Sheet=[["sku", "title"], ["b", "x"]]), [ours]), at=4)
    drop.put("5.csv", "sku,title\nc,x\n", at=5)
    events = [event for page in drop.connector.poll({}) for event in page.events]
    assert [event.data["sku"] for event in events if not event.error] == ["a", "b", "c"]
    cut, foreign = (event.error for event in events if event.error)
    assert cut.startswith("1.csv.age: The file is cut short")
    assert foreign.startswith("2.csv.age: The file is encrypted to another key")

    (tmp_path / "identity").unlink()
    with pytest.raises(Unavailable, match="identity: No such file"):
        list(drop.connector.poll({}))
