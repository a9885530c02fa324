"""The descriptions of settings, from which `docs/generate.py` makes the tables of the connector pages."""

from __future__ import annotations

from msgspec import Meta


def about(description: str, *, default: str = "") -> Meta:
    """Describe a key in Markdown, as in `timeout: Annotated[Seconds, about("For each request.")]`.

    `default` says what applies without the key, where the field's own default does not show that.
    """
    return Meta(description=description, extra={"default": default} if default else None)
