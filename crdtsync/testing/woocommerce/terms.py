"""The categories, tags and shared attributes of the WooCommerce stand-in, and the attributes of its products."""

from __future__ import annotations

import html
import itertools
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from crdtsync.testing.woocommerce import forms
from crdtsync.testing.woocommerce.posts import ApiError


@dataclass(slots=True, eq=False)
class Term:
    id: int
    name: str  # HTML
    slug: str
    parent: Term | None = None

    @property
    def path(self) -> str:
        return (f"{self.parent.path} > " if self.parent else "") + html.unescape(self.name)

    def is_within(self, ids: Container[int]) -> bool:
        """Whether it is one of these terms, or below one."""
        return self.id in ids or (self.parent is not None and self.parent.is_within(ids))


class Taxonomy(dict[int, Term]):
    """Terms by id.  A name is unique under one parent, in any case."""

    def __init__(self, ids: Iterator[int], *, is_tree: bool = False) -> None:
        super().__init__()
        self._ids, self.is_tree = ids, is_tree

    def named(self, name: str, parent: Term | None = None) -> Term | None:
        stored = forms.user_name(name).lower()
        return next((term for term in self.values() if term.name.lower() == stored and term.parent is parent), None)

    def looked_up(self, name: str) -> Term | None:
        """Return the first term that the database finds for a name, as it does for a product's attributes."""
        form = forms.collated(forms.user_name(name))
        return next((term for term in self.values() if forms.collated(term.name) == form), None)

    def add(self, name: str, parent_id: int = 0) -> Term:
        if parent_id and parent_id not in self:
            raise ApiError(400, "missing_parent", "Parent term does not exist.")
        if not forms.user_name(name):
            raise ApiError(400, "empty_term_name", "A name is required for this term.")
        if other := self.named(name, self.get(parent_id)):
            place = "with this parent" if self.is_tree else "in this taxonomy"
            message = f"A term with the name provided already exists {place}."
            raise ApiError(400, "term_exists", message, resource_id=other.id)
        slugs, slug = {term.slug for term in self.values()}, forms.slug(name)
        if slug in slugs and parent_id:
            slug += f"-{self[parent_id].slug}"
        slug = forms.unique(slug, slugs.__contains__, first=2)
        term = Term(next(self._ids), forms.user_name(name), slug, self.get(parent_id))
        self[term.id] = term
        return term

    def remove(self, term: Term) -> None:
        """Those below it move up."""
        del self[term.id]
        for each in self.values():
            each.parent = term.parent if each.parent is term else each.parent

    def found_or_added(self, name: str, parent: Term | None = None) -> Term:
        return self.named(name, parent) or self.add(name, parent.id if parent else 0)


@dataclass(slots=True, eq=False)
class SharedAttribute:
    id: int
    name: str
    slug: str
    terms: Taxonomy


@dataclass(slots=True)
class Attribute:
    """Holds one attribute of one product."""

    name: str
    options: list[str] = field(default_factory=list)
    shared: SharedAttribute | None = None
    position: int = 0
    visible: bool = False
    variation: bool = False

    @property
    def key(self) -> str:
        """By which a variation names it."""
        return self.shared.slug if self.shared else forms.slug(self.name)


class Terms:
    def __init__(self) -> None:
        self._ids = itertools.count(15)  # as in a new shop
        self.categories, self.tags = Taxonomy(self._ids, is_tree=True), Taxonomy(self._ids)
        self.default_category = self.categories.add("Uncategorized")
        self.attributes: dict[int, SharedAttribute] = {}

    def add_attribute(self, name: str, slug: str = "") -> SharedAttribute:
        slug = forms.slug(slug or name)
        if any(each.slug == f"pa_{slug}" for each in self.attributes.values()):
            raise ApiError(
                400, "woocommerce_rest_cannot_create", f'Slug "{slug}" is already in use. Change it, please.'
            )
        attribute = SharedAttribute(len(self.attributes) + 1, name, f"pa_{slug}", Taxonomy(self._ids))
        self.attributes[attribute.id] = attribute
        return attribute

    # -- what a product makes of the lists that it is given

    def given_categories(self, entries: Iterable[Any]) -> list[Term]:
        """An entry without a known id is dropped."""
        ids = dict.fromkeys(entry.get("id", 0) for entry in entries if isinstance(entry, dict))
        return [self.categories[number] for number in ids if number in self.categories]

    def given_tags(self, entries: Iterable[Mapping[str, Any]]) -> list[Term]:
        tags = (
            self.tags.get(each["id"]) if each.get("id") else self.tags.found_or_added(each["name"]) for each in entries
        )
        return [tag for tag in tags if tag]

    def given_attributes(self, entries: Iterable[Mapping[str, Any]]) -> list[Attribute]:
        """One without an id is the product's own, even if a shared one has its name."""
        attributes = {}
        for entry in entries:
            shared = self.attributes.get(entry.get("id", 0))
            if "options" not in entry or not (shared or (entry.get("name") and not entry.get("id"))):
                continue
            if shared:
                terms = [shared.terms.looked_up(each) or shared.terms.add(each) for each in entry["options"]]
                options = sorted({term.name for term in terms}, key=str.lower)
            else:
                options = [part.strip() for each in entry["options"] for part in each.split("|")]
            attribute = Attribute(shared.name if shared else forms.plain_text(entry["name"]), options, shared)
            attribute.position = int(entry.get("position", 0))
            attribute.visible, attribute.variation = bool(entry.get("visible")), bool(entry.get("variation"))
            attributes[attribute.key] = attribute
        return sorted((each for each in attributes.values() if each.options), key=lambda each: each.position)

    def given_options(self, entries: Iterable[Mapping[str, Any]], of_parent: list[Attribute]) -> dict[str, str]:
        """A variation's options by key.  An attribute that its product lacks is dropped, but any value is taken."""
        attributes, options = {each.key: each for each in of_parent if each.variation}, {}
        for entry in entries:
            shared = self.attributes.get(entry.get("id", 0))
            key = shared.slug if shared else forms.slug(entry.get("name", ""))
            if key in attributes and (value := forms.plain_text(entry.get("option", ""))):
                term = shared.terms.looked_up(value) if shared else None
                options[key] = term.name if term else forms.slug(value) if shared else value
        return options
