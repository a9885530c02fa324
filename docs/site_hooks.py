"""MkDocs hooks that let the same Markdown work in the repository and on the site.

Pages link to each other by their paths in the repository. The hooks add the pages that live outside docs/ to the site,
and turn a link to any other file of the repository into its path in code font.
"""

from __future__ import annotations

import posixpath
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).parent.parent
OUTSIDE = {  # path in the repository: path on the site
    "ARCHITECTURE.md": "architecture.md",
    "CHANGELOG.md": "changelog.md",
    "CONTRIBUTING.md": "contributing.md",
    "examples/README.md": "examples.md",
    "examples/applications.md": "examples-applications.md",
    "examples/derived.md": "examples-derived.md",
}
SOURCES = {uri: path for path, uri in OUTSIDE.items()}
# A fenced block is matched first, so that nothing inside it is taken for a link.
LINK = re.compile(r"^```.*?^```$|\[([^\[\]]*)\]\((?!\w+:)([^)#\s]+)(#[^)]*)?\)", re.MULTILINE | re.DOTALL)


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the pages from outside docs/."""
    for path, uri in OUTSIDE.items():
        files.append(File.generated(config, uri, abs_src_path=str(ROOT / path)))
    return files


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    """Rewrite a page's relative links for the site."""
    here = page.file.src_uri
    folder = posixpath.dirname(SOURCES.get(here, f"docs/{here}"))

    def rewrite(match: re.Match[str]) -> str:
        text, target, anchor = match.groups("")
        if not target:
            return match[0]
        path = posixpath.normpath(posixpath.join(folder, target))
        uri = OUTSIDE.get(path, path.removeprefix("docs/"))
        if files.get_file_from_path(uri):
            return f"[{text}]({posixpath.relpath(uri, posixpath.dirname(here) or '.')}{anchor})"
        if not (ROOT / path).exists():
            return match[0]  # MkDocs reports the broken link
        return f"`{path}`" if path.endswith(text.strip("`/")) else f"{text} (`{path}`)"

    return LINK.sub(rewrite, markdown)
