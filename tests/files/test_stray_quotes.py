"""Two stray quotes make valid CSV in which one cell holds the rows between them."""

import io

import pytest

from crdtsync.files import Layout, open_table


def warnings_of(text):
    table = open_table(io.BytesIO(text.encode()), "f.csv", Layout(columns=["sku"]))
    assert not any(row.error for row in table.rows())
    return [sentence.partition(", and")[0] for sentence in table.warnings()]


@pytest.mark.parametrize(
    ("text", "last"),
    [
        ('sku,title,n\nA,"Lamp,1\nB,Desk,2\nC,Pipe 3",3\nD,Cup,4\n', 4),
        ('sku,title,n\r\nA,"Lamp, red,1\r\nC,Pipe 3",3\r\n', 3),
        ('sku;n;title\nA;1;"Lamp\n\nB;2;Desk\nC;3;Pipe 3"\n', 5),
        ('sku\tn\n"A\t1\nB"\t2\n', 3),
        ('sku,size,n\nA,",1\nB,",2\n', 3),  # ditto marks
    ],
)
def test_swallowed_rows_are_reported(text, last):
    assert warnings_of(text) == [f"line 2: a quoted cell runs to line {last}"]


@pytest.mark.parametrize(
    "cell", ["One line\nand another", "Red, blue\n", "Ann Lee\n1 Main St, Flat 2\nLeeds", "a, b\nc\nd\ne, f"]
)
def test_ordinary_text_on_several_lines_is_not(cell):
    assert warnings_of(f'sku,title,n\nA,"{cell}",1\n') == []


def test_the_warnings_are_bounded():
    found = warnings_of("sku,title,n\n" + 'A,"Lamp,1\nC,Pipe 3",3\n' * 50)
    assert len(found) == 6 and found[-1].endswith("Further ones are not shown.")
