"""The size of pages follows the time that they take."""

from crdtsync.hub.kit.pace import FIRST_BYTES, Pace

MOST = 8 << 20


def after_pages(count, bytes_per_second, fixed_seconds=0.0):
    pace = Pace(30, MOST)
    for _ in range(count):
        pace.note(pace.size, fixed_seconds + pace.size / bytes_per_second)
    return pace


def test_the_second_page_of_a_near_database_is_full():
    assert after_pages(1, 50e6).size == MOST


def test_pages_on_a_slow_line_stay_well_within_the_timeout():
    for rate in (10e3, 250e3, 1e6):
        assert 1.9 < after_pages(20, rate).size / rate <= 10


def test_a_slow_query_does_not_make_pages_small():
    assert after_pages(10, 50e6, fixed_seconds=5).size == MOST


def test_a_short_page_does_not_make_the_next_one_small():
    pace = after_pages(1, 50e6)
    pace.note(100, 0.08)
    assert pace.size == MOST


def test_a_retry_is_smaller_and_a_mended_line_gets_full_pages_again():
    pace = after_pages(1, 50e6)
    pace.note_timeout()
    assert pace.size < FIRST_BYTES
    pace.note(pace.size, 0.001)
    assert pace.size == MOST
