"""The quick tests of the kernels, storage, the node and the client pass under Wine, unless `marks.needs` skips them."""

import shutil
import tempfile
from collections import Counter
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.parts.areas import ALONE, ROOT
from tests.platforms.marks import REASONS
from tests.platforms.wine import PATIENCE

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

TEST_SECONDS = 600  # for one inner test, after which pytest shows the stacks and ends its shard
# The tests of the wheels have such a folder for a moment, and pytest on Windows fails if it goes during the collection.
NOT_THE_SDIST = "--ignore-glob=crdtsync-[0-9]*"
MEMORY, MEMORY_BYTES_MIN = Path("/dev/shm"), 2 << 30


def shards(folder, count, group):
    """Deal a folder's files out to shards.  Those of one group run in turn, so two groups keep two cores busy."""
    files = sorted({str(file.relative_to(ROOT)) for file in (ROOT / "tests" / folder).rglob("test_*.py")} - {ALONE})
    return [shard(f"{folder}-{number + 1}", files[number::count], group) for number in range(count)]


def shard(name, files, group):
    return pytest.param(files, id=name, marks=pytest.mark.xdist_group(group))


OF_COMPILED_MODULES = [
    "tests/kernels",
    "tests/platforms/test_system_calls.py",
    *(f"tests/hub/test_{name}.py" for name in ("codec", "compiled_stages")),
]
SHARDS = [
    *shards("node", 4, "wine-node"),
    *shards("storage", 2, "wine"),
    *shards("client", 1, "wine"),
    shard("kernels", OF_COMPILED_MODULES, "wine"),
    shard("memory", [ALONE], "wine"),
    shard("interrupts", ["tests/platforms/test_interrupts.py"], "wine"),
]


@pytest.fixture
def scratch(tmp_path):
    """A folder in memory if there is room, since most of these tests' time on a disk goes into syncs."""
    has_room = MEMORY.is_dir() and shutil.disk_usage(MEMORY).free >= MEMORY_BYTES_MIN
    with tempfile.TemporaryDirectory(dir=MEMORY if has_room else tmp_path) as folder:
        yield Path(folder)


@pytest.mark.parametrize("files", SHARDS)
def test_quick_tests_pass(wine, scratch, files):
    report = scratch / "report.xml"
    options = "-v", "--tb=short", "-rfE", "-p", "no:cacheprovider", f"--timeout={TEST_SECONDS}", NOT_THE_SDIST
    with wine.start("-m", "pytest", *options, "--basetemp", scratch / "tests", "--junit-xml", report, *files) as inner:
        code = inner.finish(TEST_SECONDS + PATIENCE)
    shown = "\n".join(line for line in inner.seen if " PASSED " not in line and " SKIPPED " not in line)
    if code:
        pytest.fail(f"pytest has ended with {code} under Wine:\n{shown}", pytrace=False)
    skips = Counter(each.get("message") for each in ElementTree.parse(report).iter("skipped"))
    print(shown, *(f"{count} skipped: {reason}" for reason, count in skips.items()), sep="\n")
    assert skips.keys() <= set(REASONS.values())
