from types import SimpleNamespace

from crdtsync.hub.kit.catalogue import SchemaRefused
from crdtsync.hub.schema.tables.retries import Retries


def test_the_pause_after_a_refusal_doubles_up_to_five_minutes():
    now, attempts = 0, []
    retries = Retries(SimpleNamespace(monotonic=lambda: now))
    for now in range(1200):
        if not retries.must_wait("key"):
            attempts.append(now)
            retries.note("key", SchemaRefused("two rows are equal"))
    assert attempts == [0, 1, 3, 7, 15, 31, 63, 127, 255, 511, 811, 1111]
    assert not retries.is_any_due
    retries.shorten_pauses()
    assert retries.is_any_due and not retries.must_wait("key")


def test_a_schema_that_changes_all_the_time_leaves_a_pause():
    now, attempts = 0, []
    retries = Retries(SimpleNamespace(monotonic=lambda: now))
    for now in range(60):
        retries.shorten_pauses()
        if not retries.must_wait("key"):
            attempts.append(now)
            retries.note("key", SchemaRefused("two rows are equal"))
    assert attempts == [0, 1, 2, 3, 4, 5, 7, 11, 18, 31, 46]
