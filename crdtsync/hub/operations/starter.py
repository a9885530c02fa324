"""The starter hub file, and the two example databases that let it run as it is."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

from crdtsync.errors import FileThere
from crdtsync.hub.config.editor import write_file
from crdtsync.support.portable.files import make_private_folder, open_private

TEXT = """\
# A crdtsync hub file.  As it is, it keeps the products of two example SQLite databases in step, in both directions.
#
#   crdtsync hub check FILE           tests the file and each connection
#   crdtsync hub plan FILE            shows what a start would create, change and delete
#   crdtsync start DIR --hub FILE     runs it, and keeps its state in DIR
#   crdtsync hub status               shows how it is doing
#
# Paths are relative to this file.  In any text, ${NAME} is replaced by that environment variable.

[hub]
# listen = "127.0.0.1:7430"           # receive webhooks at /hooks/<system>
# pii_key = "${PII_KEY}"              # encrypts fields with pii = true; make one with: openssl rand -base64 32
# retention = { events = "7d" }       # how long the logs are kept

# Send problems and warnings to Slack, Teams, email or a webhook.  It needs: pip install '.[notify]'
# [[hub.notify]]
# url = "${NOTIFY_URL}"

# Call a webhook when a conflict has waited for a person this long.  Repeat the table for more levels.
# [[hub.escalation]]
# after = "1h"
# url = "https://alerts.example/crdtsync"
# secret = "${ESCALATION_SECRET}"

# An entity is a kind of record.  Each field has a policy that decides between the systems' edits:
# lww, fww, max, min, rank, union, sum, ledger, manual, or "module:function".
[entities.product.fields]
title = "lww"                         # the latest edit wins
category = "manual"                   # when edits collide, a person decides: crdtsync hub conflicts list
# The ERP's price wins, and a change of more than half waits for a person.
price = { merge = "rank", order = ["erp", "shop"], type = "decimal", review_above = "50%" }

# Other types: postgres, mysql, shopify, woocommerce, debezium, http, kafka, rabbitmq, sqs, redis, opensearch, files.
[systems.erp]
type = "sqlite"
path = "example-erp.db"

[systems.shop]
type = "sqlite"
path = "example-shop.db"

# [systems.cache]
# type = "redis"
# url = "redis://127.0.0.1:6379"

# A flow connects one entity with one table, topic, index or API resource of a system.
[[flows]]
system = "erp"
entity = "product"
direction = "both"                    # in, out or both
resource = "products"
key = "sku"
map = { title = "name", price = "list_price", category = "category" }   # field = column

[[flows]]
system = "shop"
entity = "product"
direction = "both"
resource = "items"
key = "sku"                           # without a map, the columns are named like the fields
# dry_run = true                      # only log what this flow would do

# [[flows]]
# system = "cache"
# entity = "product"
# direction = "out"
# tier = "critical"                   # critical, normal or batch
"""

ADVICE = "To change it, pass --to, --tables, --two-way or --one-way. To replace it, pass --force."

DATABASES = {
    "example-erp.db": """
        CREATE TABLE products (sku TEXT PRIMARY KEY, name TEXT, list_price TEXT, category TEXT);
        INSERT INTO products VALUES
            ('A-1', 'Kettle', '25.00', 'Kitchen'),
            ('A-2', 'Teapot', '18.50', 'Kitchen'),
            ('B-1', 'Lamp', '42.00', 'Home');
    """,
    "example-shop.db": "CREATE TABLE items (sku TEXT PRIMARY KEY, title TEXT, price TEXT, category TEXT);",
}


def refuse_to_replace(path: Path, *, force: bool) -> None:
    if path.exists() and not force:
        raise FileThere(f"{path} exists already.", hint=ADVICE)


def write_starter(path: Path, *, force: bool = False) -> list[Path]:
    """Write the file, and beside it the databases that are not there yet.  Returns what was written.

    Raises FileThere unless `force` is set, and OSError.
    """
    refuse_to_replace(path, force=force)
    make_private_folder(path.parent)
    write_file(path, TEXT)
    missing = [path.with_name(name) for name in DATABASES if not path.with_name(name).exists()]
    for database in missing:
        open_private(database).close()
        with closing(sqlite3.connect(database)) as db:
            db.executescript("PRAGMA journal_mode = WAL;" + DATABASES[database.name])
    return [path, *missing]
