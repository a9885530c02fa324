"""The text of cells: escaping, and numbers and dates as people write them."""

from datetime import datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdtsync.files.escaping import escape, unescape
from crdtsync.files.notation import Ambiguous, Notation, Number
from tests.files.test_tables import table


def notation(*cells, **options):
    found = table("sku;a\n" + "".join(f"A;{cell}\n" for cell in cells))
    return Notation(found, str, numeric=["a"], dates=["a"], **options)


@given(st.text("'= -+@\t\n5a.", max_size=6))
def test_escaped_text_reads_back_and_is_no_formula(text):
    assert unescape(escape(text)) == text
    assert not escape(text).lstrip().startswith(("=", "+", "@", "-a"))


@pytest.mark.parametrize(
    "text",
    ["-1234.50", "-1,234.50", "-1.234,50", "-1\u202f234,50", "-1'234.50", "($1,234.50)", "\u22121234,50 €"],
)
def test_a_number_with_one_reading(text):
    assert notation().number(text) == "-1234.50"


@pytest.mark.parametrize("text", ["", "-", "1,2,3", "12 kg", "5%", "NaN", "1.2.3", "1e9999", "2²", "9" * 500])
def test_what_is_not_a_number(text):
    with pytest.raises(ValueError, match="not a number"):
        notation().number(text)


def test_other_values_of_the_file_settle_an_ambiguous_one():
    assert [notation(other).number("1.200") for other in ("0,5", "0.5")] == ["1200", "1.200"]
    assert notation(decimal_mark=",").number(Number("1.200")) == "1.200"
    assert [notation(other).moment("1/2/2026").month for other in ("13/1/2026", "1/13/2026")] == [2, 1]
    for unclear in (notation(), notation("0,5", "0.5", "13/1/2026", "1/13/2026")):
        for read, text in ((unclear.number, "1.200"), (unclear.moment, "1/2/2026"), (unclear.moment, "1/2/26")):
            with pytest.raises(Ambiguous):
                read(text)


@pytest.mark.parametrize(
    "text", ["2026/2/1 13:05", "01.02.2026 13:05:00.000", "1 Feb 2026 1:05 PM", "February 1, 2026 13:05"]
)
def test_a_date_with_one_reading(text):
    assert notation().moment(text) == datetime(2026, 2, 1, 13, 5)
