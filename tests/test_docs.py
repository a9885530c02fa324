"""Documents are tested: examples print what they say, links lead somewhere, and generated pages are current."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import msgspec

from benchmarks import publish
from crdtsync import errors
from crdtsync.config import Config
from crdtsync.files.dump.formats import from_plain, to_ndjson
from crdtsync.rows import jsonform

ROOT = Path(__file__).parent.parent
TEXTS = (".py", ".md", ".toml", ".pyx", ".pxd", ".proto", ".txt")


def fenced(text: str, language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


def test_the_stores_example_prints_what_it_says(tmp_path: Path) -> None:
    page = (ROOT / "docs/guide/store.md").read_text()
    (code,) = fenced(page, "python")
    (output,) = fenced(page, "output")
    assert len(code.strip().splitlines()) <= 20
    done = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    assert done.stdout == output


def test_readme_starts_with_the_two_commands() -> None:
    blocks = re.findall(r"^```\n(.*?)^```$", (ROOT / "README.md").read_text(), re.MULTILINE | re.DOTALL)
    assert [line.split("#")[0].strip() for line in blocks[0].splitlines()] == ["make demo", "make test"]


def anchors(document: Path) -> set[str]:
    """Return the link anchors of a document's headings."""
    text = re.sub(r"^```.*?^```$", "", document.read_text(), flags=re.MULTILINE | re.DOTALL)
    headings = re.findall(r"^#+ (.+?)\s*$", text, re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_links_lead_somewhere() -> None:
    patterns = ("*.md", "docs/**/*.md", "deploy/*.md", "examples/*.md", "crdtsync/**/*.md")
    for document in (path for pattern in patterns for path in ROOT.glob(pattern)):
        for target, anchor in re.findall(r"\]\((?!\w+:)([^)#]*)#?([^)]*)\)", document.read_text()):
            file = document.parent / target if target else document
            found = file.exists() and (not anchor or anchor in anchors(file))
            assert found, f"{document.name} links to {target}#{anchor}"


def broken_mentions(text: str) -> list[str]:
    """Return the paths of pages in a text that name no page, or whose anchor names no heading of the page."""
    return [
        found[0]
        for found in re.finditer(r"\b(docs/[\w/-]+\.md)(?:#([\w-]+))?", text)
        if not (ROOT / found[1]).is_file() or (found[2] and found[2] not in anchors(ROOT / found[1]))
    ]


def test_pages_that_the_code_mentions_exist() -> None:
    """Error hints, alert rules and comments name pages by their paths."""
    files = (path for folder in ("crdtsync", "deploy", "proto") for path in (ROOT / folder).rglob("*"))
    sources = (path for path in files if path.is_file() and path.suffix not in (".pyc", ".so", ".pyd"))
    broken = [
        f"{path.relative_to(ROOT)}: {mention}"
        for path in sources
        for mention in broken_mentions(path.read_text(errors="replace"))
    ]
    assert broken == []


def test_a_mention_of_a_missing_page_or_heading_is_found() -> None:
    pages = ("guide/upgrading.md#going-back", "index.md", "gone.md", "index.md#gone")
    mentions = [f"docs/{page}" for page in pages]
    assert broken_mentions(" ".join(f"See {each}." for each in mentions)) == mentions[2:]


def test_the_site_lists_every_page() -> None:
    listed = set(re.findall(r"(\S+\.md)$", (ROOT / "mkdocs.yml").read_text(), re.MULTILINE))
    pages = {str(page.relative_to(ROOT / "docs")) for page in ROOT.glob("docs/**/*.md")}
    assert pages - listed == set(), "add them to the nav of mkdocs.yml"


def test_benchmark_figures_are_those_of_the_published_results() -> None:
    for name, text in publish.generated(ROOT).items():
        assert (ROOT / name).read_text() == text, f"{name} is out of date: run `python -m benchmarks.publish`"


def test_the_readme_says_which_side_is_faster() -> None:
    said = [publish.comparison(ratio) for ratio in (0.0951, 0.352, 1.1, 2.26)]
    assert said[:3] == ["**11 times as fast**", "**2.8 times as fast**", "about as fast"]
    assert said[3] == "slower: crdtsync is 2.3 times as fast"
    assert publish.comparison(0.25, 0.5) == "**2 to 4 times as fast**"
    assert publish.comparison(0.25, 1.1) == "**up to 4 times as fast**"
    table = (ROOT / "README.md").read_text().partition(publish.BEGIN)[2]
    measured = {target.id for run in publish.published_runs(ROOT) for target in run.workload.targets}
    for headline in publish.HEADLINES:
        assert (f"| {headline.work} |" in table) == bool(measured & set(headline.ids)), headline.work


def test_exactly_the_missed_targets_have_a_bottleneck() -> None:
    assert publish.unexplained(ROOT) == (set(), set())


def test_every_setting_and_error_is_documented() -> None:
    text = (ROOT / "docs/reference/settings.md").read_text()
    for field in msgspec.structs.fields(Config):
        assert f"`{field.name}`" in text, f"setting {field.name} is not in docs/reference/settings.md"
    text = (ROOT / "docs/reference/errors.md").read_text()
    for name, value in vars(errors).items():
        if isinstance(value, type) and issubclass(value, errors.CrdtsyncError):
            assert f"`{name}`" in text, f"error {name} is not in docs/reference/errors.md"


def test_generated_pages_are_up_to_date() -> None:
    """They then have every command, option, setting, variable, exit code and error."""
    code = [sys.executable, str(ROOT / "docs" / "generate.py"), "--check"]
    done = subprocess.run(code, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


def test_json_forms_of_the_data_format_are_read() -> None:
    text = (ROOT / "docs/guide/import-export.md").read_text()
    forms = re.findall(r"`(\{\"\$(?!set|dict|int).*?\})`", text)
    assert len(forms) >= 7
    for form in forms:
        assert jsonform.dumps(jsonform.loads(form)) == form.replace('": ', '":').replace(", ", ",")
    (lines,) = fenced(text, "json")
    for line in lines.splitlines():
        assert to_ndjson(from_plain(jsonform.parse(line))) == line + "\n"


def test_project_reads_well_alone() -> None:
    """Nothing points outside the repository."""
    outside = re.compile(r"\.\./shared|\.library")
    for path in ROOT.rglob("*"):
        hidden = any(part.startswith(".") and part != ".ci" for part in path.relative_to(ROOT).parts)
        if path.suffix in TEXTS and not hidden and path != Path(__file__):
            assert not outside.search(path.read_text(errors="replace")), path
