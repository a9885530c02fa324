"""Chinook runs two-way between PostgreSQL and MariaDB under steady writes, while an operator slips and corrects it.

| module               | job                                                                     |
|----------------------|-------------------------------------------------------------------------|
| `application`        | the steady writes in both databases, and the ledger of what they wrote  |
| `contents`           | reads a database without the hub, and without the ids that it generates |
| `site`               | the two databases and the hub, and the checks of every test             |
| `test_mistakes`      | each mistake, and its correction                                        |
| `test_ordinary_work` | what must pass without a question                                       |

The tests share one site, so each meets what the others have left behind.  After a failure, the next gets a new one.
Run them with `HUB_TEST_SAMPLES=FOLDER pytest tests/hub/mistakes -m long --durations 0`.
"""
