"""Spark reads the Parquet files that a hub writes, and sums a column over the current records.

    pip install pyspark
    python examples/spark_parquet.py lake/products price

docs/reference/connectors/files.md has a hub file that writes such a folder.
"""

import argparse

from pyspark.sql import SparkSession, functions

# The parts hold every delivered version of a record, and a delivery may be repeated.
CURRENT = """
    SELECT * FROM (
        SELECT *, row_number() OVER (PARTITION BY _key ORDER BY _version DESC, _batch DESC) AS _rank FROM changes
    ) WHERE _rank = 1 AND NOT _deleted
"""


def main() -> None:
    parser = argparse.ArgumentParser(description="Sum a column of a hub's Parquet output.")
    parser.add_argument("folder")
    parser.add_argument("column")
    arguments = parser.parse_args()
    spark = (
        SparkSession.builder.master("local[2]")
        .config("spark.driver.host", "127.0.0.1")
        .config("spark.driver.bindAddress", "127.0.0.1")
        .config("spark.ui.enabled", "false")
        .getOrCreate()
    )
    # Without mergeSchema, Spark may miss a column that only the later parts have.
    spark.read.option("mergeSchema", "true").parquet(arguments.folder).createTempView("changes")
    records, total = spark.sql(CURRENT).agg(functions.count("*"), functions.sum(arguments.column)).collect()[0]
    print(f"{records} records, total {total or 0}")
    spark.stop()


if __name__ == "__main__":
    main()
