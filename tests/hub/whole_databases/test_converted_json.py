"""A text column that becomes JSON shows its values in another form, which is no edit."""

from crdtsync.hub.kit.catalogue import Column
from crdtsync.hub.kit.json_null import JSON_NULL
from crdtsync.hub.schema.migrations.values import converted


def test_the_text_null_becomes_the_null_of_json_and_not_that_of_sql():
    text, json = Column("", "text"), Column("", "json")
    assert converted("null", text, json) is converted(b"null", Column("", "bytes"), json) is JSON_NULL
    assert converted(None, text, json) is None
