"""Applications that others wrote run on two PostgreSQL databases, which a hub keeps in step.

`programs/` has a program for each application, and the pinned packages of its environment, which `.ci/servers`
installs.  All programs offer the same calls, such as `add_product` and `sell`, and make them with the application's own
code.  Each call is also made on a third database that no hub touches, which shows what the answers should be.

The PHP applications of `test_php.py` come from Debian's packages, and run on two MariaDB servers.
"""

import pytest

pytest.register_assert_rewrite("tests.hub.applications.business")
