"""Builds the files that the tests of the reader, the import and the hub share."""

import io

import openpyxl
import pyarrow as pa
import pyarrow.parquet as pq

SHOPIFY = """\
Handle,Title,Option1 Name,Option1 Value,Variant SKU,Variant Price,Image Src,Image Position
shirt,Shirt,Size,S,'001,10.00,front.jpg,1
shirt,,,M,'002,12.00,,
shirt,,,,,,back.jpg,2
mug,Mug,Title,Default Title,M-1,5.00,mug.jpg,1
"""
WOOCOMMERCE = """\
ID,Type,SKU,Name,Stock,"Regular price",Parent
1,variable,cap,Cap,9,,
2,variation,,"Cap - Red",parent,.5,cap
3,variation,cap-blue,"Cap - Blue",'-2,15,cap
"""


def parquet(columns, **options):
    out = io.BytesIO()
    pq.write_table(pa.table(columns), out, **options)
    return out.getvalue()


def workbook(formats=None, **sheets):
    """`formats` gives number formats to cells of the first sheet."""
    book, out = openpyxl.Workbook(), io.BytesIO()
    book.remove(book.active)
    for title, rows in sheets.items():
        sheet = book.create_sheet(title)
        for row in rows:
            sheet.append(row)
    for cell, style in (formats or {}).items():
        book.worksheets[0][cell].number_format = style
    book.save(out)
    return out.getvalue()
