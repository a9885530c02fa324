"""WordPress and MediaWiki run on two MariaDB servers, from the file that `hub init --two-way` writes.

Neither declares a foreign key, and both keep ids in texts.  Both sites write while the hub is killed.
"""

import json
import re
import time
from contextlib import ExitStack

import pytest

from tests.cli.running import call
from tests.hub.applications.php_sites import PhpSite
from tests.hub.applications.two_sites import PATIENCE, TwoSites
from tests.hub.servers.mysql import MariaDBServer
from tests.hub.whole_databases import comparison
from tests.hub.whole_databases.databases import MariaDB
from tests.system.integration.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]
# What `TwoSites.work` publishes in two days.  The other site revises all but the last two.
NAMES = [f"{site}{day}" for day in ("0a", "0b", "1a", "1b") for site in ("main", "branch")]
REVISED = NAMES[:-2]
TOTALS = (
    r"wp_term_taxonomy\.count|wp_posts\.comment_count|"
    r"site_stats\.ss_\w+|category\.cat_(pages|subcats|files)|user\.user_editcount"
)


@pytest.fixture(scope="module")
def servers():
    """With the settings that `hub init` advises."""
    with (
        MariaDBServer(server_id=1, auto_increment_increment=10, auto_increment_offset=1) as first,
        MariaDBServer(server_id=2, auto_increment_increment=10, auto_increment_offset=2) as second,
    ):
        yield first, second


@pytest.fixture
def install(servers, tmp_path):
    """`install(application)` runs its installer at the first site.  The second has an empty database."""

    def make(application):
        main, branch = (
            PhpSite(application, name, MariaDB(server.url(server.create_database())), tmp_path / application)
            for name, server in zip(("main", "branch"), servers, strict=True)
        )
        main.call("install")
        return cleanup.enter_context(TwoSites(main, branch, tmp_path))

    with ExitStack() as cleanup:
        yield make


def answer_questions(sites):
    """The guide names two kinds.  That about a total comes only if both sites have changed it at once."""
    for question in json.loads(call("hub", "conflicts", "list", *sites.node, "-o", "json").out):
        if question["kind"] == "counter":
            assert re.fullmatch(TOTALS, f"{question['entity']}.{question['field']}"), question
            answer = ("--side", "no", "--reason", "The application counts it again")
        else:
            assert question["entity"] == "job", question
            answer = ("--side", question["flow"].partition(".")[0], "--always", "--reason", "It is a queue")
        print(call("hub", "conflicts", "resolve", question["id"], *answer, *sites.node).err)


def check_rows(sites):
    """The comparison includes every id."""
    answer_questions(sites)
    status = sites.await_health()
    assert (status["dead_letters"], status["open_conflicts"]) == (0, 0)
    assert comparison.columns_of(sites.main.database) == comparison.columns_of(sites.branch.database)
    assert comparison.differences(sites.main.database, sites.branch.database) == {}


def images_in(page):
    return [name.lower() for name in re.findall(r'<img [^>]*src="[^"]*/([^"/]*)\.png"', page)]


def test_wordpress(install):
    sites = install("wordpress")
    sites.main.trade("first")
    sites.init()
    sites.connect()
    sites.work(days=2)
    check_rows(sites)
    assert "dead letter" not in sites.log + sites.hub.stderr

    unrevised = ["mainfirst", *NAMES[-2:]]
    for site in (sites.main, sites.branch):
        posts, menu = site.call("contents")
        assert sorted(menu) == sorted(REVISED + unrevised)
        assert sorted(posts) == sorted([*menu, "Hello world!", *(f"{name}-spare" for name in unrevised)])
        for name in menu:
            page = site.call("open", name)
            cover = "new-cover" if name in REVISED else "cover"
            assert images_in(page) == [f"{name}-{cover}", f"{name}-gallery"], site.name
            assert f">tag-{name}<" in page, site.name
            assert (f"Revised {name} 🙂" in page) == (f"Comment on {name}" in page) == (name in REVISED), site.name
    add_categories_at_both(sites)


def add_categories_at_both(sites):
    """Each site inserts the option `category_children` again, whose name is unique.  The hub merges the equal rows."""
    sites.kill_hub()
    sites.main.call("categorise", "main0a")
    sites.branch.call("categorise", "branch0a")
    sites.start_hub()
    sites.await_equal()
    check_rows(sites)
    assert len(sites.main.database.run("SELECT 1 FROM wp_options WHERE option_name = 'category_children'")) == 1
    assert ">category-branch0a<" in sites.main.call("open", "branch0a")
    assert ">category-main0a<" in sites.branch.call("open", "main0a")


def run_jobs(sites):
    """That empties the table `job`.  If it had over 100 rows, the hub asks, and gets the answer of the guide."""

    def is_queue_empty():
        answer_questions(sites)
        return not sites.branch.database.run("SELECT 1 FROM job")

    sites.await_equal()
    assert sites.main.call("run_jobs")
    until(is_queue_empty, PATIENCE, every=1)
    sites.await_equal()


def test_mediawiki(install):
    sites = install("mediawiki")
    sites.main.call("write", "Template:Note", "An old note")
    sites.main.trade("first")
    sites.init()
    sites.connect()
    sites.work(days=2)
    sites.branch.call("move", "mainfirst", "moved")
    time.sleep(1)  # MediaWiki keeps a cached page that was touched in the same second as its template
    sites.branch.call("write", "Template:Note", "A new note")
    run_jobs(sites)

    contents = sites.main.call("contents")
    assert contents == sites.branch.call("contents")
    others = ["Main Page", "Mainfirst", "Moved", *(f"{name}-spare".capitalize() for name in ["mainfirst", *NAMES[-2:]])]
    assert sorted(contents) == sorted([*map(str.capitalize, NAMES), *others])
    for name in NAMES:
        authors = [author for author, _ in contents[name.capitalize()]]
        assert authors == [f"Author-{name}", *(["Admin"] if name in REVISED else [])]

    sites.kill_hub()  # so that each site renders the pages, and both store them under the same keys of their cache
    for site in (sites.main, sites.branch):
        for title, name in [*zip(NAMES, NAMES, strict=True), ("moved", "mainfirst")]:
            page = site.call("open", title)
            assert f"About {name}." in page and "A new note" in page and images_in(page) == [name], site.name
            assert (f"Revised {name} 🙂" in page) == (name in REVISED), site.name
    sites.start_hub()
    sites.await_equal()
    check_rows(sites)
    assert "dead letter" not in sites.log + sites.hub.stderr
