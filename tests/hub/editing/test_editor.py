"""Editing a hub file in place."""

import errno
from unittest import mock

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub.config.added import extended
from crdtsync.hub.config.editor import FileEditor, write_file
from crdtsync.hub.config.toml_text import TomlText
from crdtsync.hub.spec import Addition

FILE = """\
# Our sync.
[systems.erp]
type = "sqlite"
path = "erp.db"

# The branch.
[systems.branch]
type = "sqlite"
path = "branch.db"

# The flows.

[[flows]]
system = "erp"
entity = "*"
direction = "both"  # since May
all_columns = true
new_tables = true
known_tables = [
    "item",  # the first
]

# People.
[entities.person]
resource = "people"
[entities.person.fields]
name = "fww"

# Things.
[entities.item]
resource = "item"
foreign_keys = { owner = "person", part_of = "item" }
fields.price = { merge = "rank", order = ["branch"] }
fields."a=b" = { references = "person" }

[[flows]]
system = ["branch"]
entity = ["person", "item"]
direction = "both"
table_like = "erp"
all_columns = true
"""


@pytest.fixture
def path(tmp_path):
    (tmp_path / "hub.toml").write_text(FILE)
    return tmp_path / "hub.toml"


def test_an_entity_goes_with_its_comment_and_whatever_names_it(path):
    editor = FileEditor(path)
    editor.remove_entity("person")
    assert editor.save() and not editor.save()
    text, config = path.read_text(), FileEditor(path).config
    assert "person" not in text and "# People." not in text
    assert all(comment in text for comment in ("# Things.\n[entities.item]", "# the first", "# since May"))
    assert config.followed["erp"].known_tables == ["item", "people"]
    assert config.entities["item"].foreign_keys == {"part_of": "item"}
    assert [flow.name for flow in config.flows] == ["erp.item.item", "branch.item.item"]


def test_a_system_goes_with_its_flows_and_its_rank(path):
    editor = FileEditor(path)
    editor.remove_system("branch")
    editor.save()
    assert "branch" not in path.read_text() and 'path = "erp.db"\n\n# The flows.\n\n[[flows]]' in path.read_text()
    assert FileEditor(path).config.entities["item"].fields["price"].merge == "lww"


def test_a_system_with_a_subset_can_lose_its_flows(path):
    path.write_text(FILE.replace('"branch.db"', '"branch.db"\nsubset = "price > 1"'))
    editor = FileEditor(path)
    editor.remove_flows_of("branch")
    assert not editor.check().flows_of("branch")


def test_the_copy_of_a_removed_source_keeps_its_flows(path):
    editor = FileEditor(path)
    editor.remove_system("erp")
    assert [(flow.system, flow.table_like) for flow in editor.check().flows] == [("branch", "")] * 2
    assert str(editor.toml).startswith("# Our sync.\n")


def test_the_file_keeps_its_permissions_its_link_and_its_line_ends(path):
    path.write_bytes(b"\xef\xbb\xbf" + FILE.replace("\n", "\r\n").encode())
    before, link = path.read_bytes(), path.with_name("link.toml")
    path.chmod(0o640)
    link.symlink_to(path)
    editor = FileEditor(link)
    editor.toml.set(("flows", 1, "direction"), "out")
    editor.save()
    assert path.read_bytes() == before.replace(b'"both"\r\ntable_like', b'"out"\r\ntable_like')
    assert link.is_symlink() and path.stat().st_mode & 0o777 == 0o640
    assert sorted(each.name for each in path.parent.iterdir()) == ["hub.toml", "link.toml"]


@pytest.mark.parametrize("text", ["# shorter\n", FILE + "# longer\n"], ids=["shorter", "longer"])
def test_a_mounted_file_is_written_in_place_although_its_folder_is_read_only(path, text):
    mounted = path.with_name("mounted.toml")
    mounted.hardlink_to(path)  # like a bind mount, it does not follow a rename
    with mock.patch("tempfile.mkstemp", side_effect=OSError(errno.EROFS, "Read-only file system")):
        write_file(path, text)
    assert mounted.read_text() == path.read_text() == text


def test_neither_a_mistake_nor_another_edit_is_written_over_the_file(path):
    editor = FileEditor(path)
    editor.toml.set(("entities", "item", "fields", "price", "merge"), "best")
    with pytest.raises(ConfigError, match=r"would not load after this change. In \[entities.item\]: Unknown policy"):
        editor.save()
    editor = FileEditor(path)
    editor.remove_entity("person")
    path.write_text(FILE + "# later\n")
    with pytest.raises(ConfigError, match="edited meanwhile"):
        editor.save()
    assert path.read_text() == FILE + "# later\n"


@pytest.mark.parametrize(
    "text",
    [
        'flows = [{ a = 1 }, { a = 2, map = { b = "c" } }]\nentities = { x = { key = "k" }, y = { key = "k" } }',
        'entities.x.key = "k"\nentities.y.key = "k"\n[[flows]]\na = 1\n[[flows]]\na = 2\nmap.b = "c"',
        "[[flows]]\na = '''\n[[flows]]\n'''\n[flows.map]\nz = 1\n[entities]\nx = { key = 'k' }\n'y'.key = 'k'\n"
        "  [[flows]]\n  a = 2\n  [flows.map]\n  b = 'c'",
    ],
)
def test_every_way_to_write_a_table_can_be_edited(text):
    toml = TomlText(text)
    assert str(toml) == f"{text}\n"
    toml.delete(("flows", 0))
    toml.set(("flows", 0, "map", "d e"), "f")
    toml.extend(("flows", 0, "except"), ["x"])
    toml.extend(("flows", 0, "except"), ["z"])
    toml.delete(("entities", "x"))
    toml.delete(("entities", "y", "absent"))
    toml.set(("entities", "y", "foreign_keys", "g"), {"entity": "y"})
    assert toml.read() == {
        "flows": [{"a": 2, "map": {"b": "c", "d e": "f"}, "except": ["x", "z"]}],
        "entities": {"y": {"key": "k", "foreign_keys": {"g": {"entity": "y"}}}},
    }


def test_a_new_table_comes_before_the_comment_of_the_next():
    toml = TomlText(FILE)
    toml.add_tables("[systems.depot]\ntype = 'sqlite'", after=("systems",))
    assert str(toml) == FILE.replace("# The flows.", "[systems.depot]\ntype = 'sqlite'\n\n# The flows.")


@pytest.mark.parametrize(
    "text",
    [
        '# Ours.\n[ a . "old" ]  # old\nx = 1\n[a.old.old]\ny = 2\n[a.other]\nold = 3\n',
        "[a]\nold.x = 1  # old\n'old'.old.y = 2\nother.old = 3\n",
        "a = { old = { x = 1, old.y = 2 }, other.old = 3 }  # old\n",
    ],
)
def test_a_table_is_renamed_in_any_spelling(text):
    toml = TomlText(text)
    toml.rename(("a", "old"), "new")
    assert toml.read() == {"a": {"new": {"x": 1, "old": {"y": 2}}, "other": {"old": 3}}} and "# old" in str(toml)


@pytest.mark.parametrize("key", ["id", "code"])
def test_a_successor_takes_the_place_of_its_entity_and_the_file_means_the_same(path, key):
    keys = {"resource": "people", "key": key}
    additions = [Addition("erp", "people", "person_2", keys, is_entity=True, replaces=["person"])]
    path.write_text(FILE.replace('{ references = "person" }', '"lww"'))
    editor = FileEditor(path)
    editor.write_additions(additions)
    running = extended(editor.config, additions)
    for config in editor.check(), extended(editor.check(), additions):
        assert config.entities == running.entities
        assert {flow.name: flow for flow in config.flows} == {flow.name: flow for flow in running.flows}
    assert "# People.\n[entities.person_2]\n" in str(editor.toml)
