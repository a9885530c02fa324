"""Runs flink_sales/job.sql in a local Flink, which sums a hub's orders by hour and sends the result back to the hub.

    pip install apache-flink
    python examples/flink_sales.py 127.0.0.1:9092 flink-sql-connector-kafka-*.jar

examples/README.md has the other steps.
"""

import argparse
import re
from pathlib import Path

from flink_kafka import local_flink  # type: ignore[import-not-found]

JOB = Path(__file__).with_name("flink_sales") / "job.sql"
SETTING = re.compile(r"SET '(.+)' = '(.+)'")


def main() -> None:
    parser = argparse.ArgumentParser(description="Sum a hub's orders by hour and category.")
    parser.add_argument("servers")
    parser.add_argument("jars", nargs="+", type=Path)
    arguments = parser.parse_args()
    script = re.sub(r"^--.*", "", JOB.read_text(), flags=re.MULTILINE).replace("${KAFKA_SERVERS}", arguments.servers)
    *preparations, insert = (statement.strip() for statement in script.split(";") if statement.strip())
    flink = local_flink(arguments.jars)
    for statement in preparations:
        if setting := SETTING.fullmatch(statement):  # only Flink's SQL client runs these
            flink.get_config().set(*setting.groups())
        else:
            flink.execute_sql(statement)
    flink.execute_sql(insert).wait()


if __name__ == "__main__":
    main()
