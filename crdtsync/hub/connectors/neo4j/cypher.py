"""The text of every query.  Values are parameters, and names from the hub file are quoted.

The hub touches only relationships that it has made.  That of a reference has the property `_field`, and that of a
record with `between` has the record's `_key`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from crdtsync.hub.connectors.neo4j.model import KEY, Graph, Kind, Reference

FIELD = "_field"

DATABASE_ID = "CALL db.info() YIELD id RETURN id"
MARKS = "MATCH (m:_CrdtsyncMark) RETURN m.hub, m.system, m.counter"
LEAVE_MARK = "MERGE (m:_CrdtsyncMark {hub: $hub, system: $system}) SET m.counter = $counter"


def quote(name: str) -> str:
    """`model` has refused names with a backslash."""
    return "`" + name.replace("`", "``") + "`"


def _node(variable: str, label: str, key: str) -> str:
    return f"({variable}:{quote(label)} {{{KEY}: {key}}})"


def _parent(variable: str, reference: Reference) -> str:
    """The node that a reference of `n` names."""
    return _node(variable, reference.parent, f"n.{quote(reference.key_property)}")


def _by_keys(kind: Kind) -> str:
    return f"UNWIND $keys AS key MATCH {_node('n', kind.label, 'key')}"


def schema(graph: Graph) -> Iterator[str]:
    for kind in graph.kinds.values():
        yield f"CREATE CONSTRAINT IF NOT EXISTS FOR (n:{quote(kind.label)}) REQUIRE n.{KEY} IS UNIQUE"
        for reference in kind.references:
            yield f"CREATE INDEX IF NOT EXISTS FOR (n:{quote(kind.label)}) ON (n.{quote(reference.key_property)})"


# -- nodes


def existing(kind: Kind) -> str:
    return f"{_by_keys(kind)} RETURN key"


def any_node(kind: Kind) -> str:
    return f"MATCH (n:{quote(kind.label)}) RETURN 1 LIMIT 1"


def whole(kind: Kind) -> str:
    return f"{_by_keys(kind)} RETURN key, labels(n), properties(n)"


def replace(kind: Kind, labels: Sequence[str]) -> str:
    """Give one node exactly these properties, and these further labels."""
    more = "".join(f" SET n:{quote(label)}" for label in labels)
    return f"MATCH {_node('n', kind.label, '$key')} SET n = $properties{more}"


def create(labels: Sequence[str]) -> str:
    return f"CREATE (n:{':'.join(map(quote, labels))}) SET n = $properties"


def delete(kind: Kind) -> str:
    return f"{_by_keys(kind)} DETACH DELETE n"


def upsert(kind: Kind) -> str:
    """A null removes a property, and those that the hub does not know stay."""
    return f"UNWIND $rows AS row MERGE {_node('n', kind.label, f'row.{KEY}')} SET n += row"


def page(kind: Kind) -> str:
    nodes = f"MATCH (n:{quote(kind.label)}) WHERE n.{KEY} > $after"
    return f"{nodes} WITH n ORDER BY n.{KEY} LIMIT $size RETURN properties(n)"


# -- the relationships of references.  `$field` is the reference's


def _arrow(reference: Reference) -> str:
    return f"-[r:{quote(reference.type)} {{{FIELD}: $field}}]->"


def _named(reference: Reference) -> str:
    """The list of the keys that a reference of `n` names.  Without any, it holds a null."""
    return f"coalesce(n.{quote(reference.list_property)}, [n.{quote(reference.key_property)}])"


def unlink(kind: Kind, reference: Reference) -> str:
    """From the nodes with these keys to any that their reference no longer names."""
    is_named = f"coalesce(parent.{KEY} IN {_named(reference)}, false)"
    return f"{_by_keys(kind)} MATCH (n){_arrow(reference)}(parent) WHERE NOT {is_named} DELETE r"


def link(kind: Kind, reference: Reference) -> str:
    """From the nodes with these keys to their parents, where those exist."""
    return f"{_by_keys(kind)} {_linking(kind, reference, _named(reference))}"


def adopt(kind: Kind, reference: Reference) -> str:
    """From the nodes whose reference names one of these keys, among which `MANY` has to be."""
    children = f"UNWIND $keys AS key MATCH (n:{quote(kind.label)} {{{quote(reference.key_property)}: key}})"
    return f"{children} {_linking(kind, reference, f'[one IN {_named(reference)} WHERE one IN $keys]')}"


def _linking(kind: Kind, reference: Reference, parents: str) -> str:
    if kind.joins:
        return f"{_ends(kind)} MERGE (a){_joining(kind)}(b) SET r = properties(n)"
    parent = _node("parent", reference.parent, "named")
    return f"UNWIND {parents} AS named MATCH {parent} MERGE (n){_arrow(reference)}(parent)"


def links(kind: Kind, reference: Reference) -> str:
    """For each key: those of the existing parents that it should be linked to, and those that it is."""
    linked = f"OPTIONAL MATCH (n){_arrow(reference)}(other) WITH key, n, collect(other.{KEY}) AS linked"
    wanted = f"UNWIND {_named(reference)} AS named OPTIONAL MATCH {_node('parent', reference.parent, 'named')}"
    return f"{_by_keys(kind)} {linked} {wanted} RETURN key, linked, collect(parent.{KEY})"


# -- the relationships that others have added


def _foreign(kind: Kind, is_outgoing: bool) -> str:
    """One between two of the nodes with these keys is found only from its start."""
    found = f"{_by_keys(kind)} MATCH (n){_directed('[r]', is_outgoing)}(other)"
    found += f" WHERE r.{FIELD} IS NULL AND r.{KEY} IS NULL"
    is_among = f"other:{quote(kind.label)} AND coalesce(other.{KEY} IN $all, false)"
    return found if is_outgoing else f"{found} AND NOT ({is_among})"


def _directed(relationship: str, is_outgoing: bool) -> str:
    return f"-{relationship}->" if is_outgoing else f"<-{relationship}-"


def count_foreign(kind: Kind, is_outgoing: bool) -> str:
    return f"{_foreign(kind, is_outgoing)} RETURN key, count(r)"


def page_of_foreign(kind: Kind, is_outgoing: bool) -> str:
    page = "AND elementId(r) > $after WITH r, other, elementId(r) AS id ORDER BY id LIMIT $size"
    shown = "id, type(r), properties(r), elementId(other), labels(other), properties(other)"
    return f"{_foreign(kind, is_outgoing)} {page} RETURN {shown}"


def node_by_key(label: str) -> str:
    return f"MATCH {_node('n', label, '$key')} RETURN elementId(n)"


NODE_BY_ID = "MATCH (n) WHERE elementId(n) = $id RETURN labels(n), properties(n)"


def _ends_of_foreign(kind: Kind) -> str:
    return f"MATCH {_node('n', kind.label, '$key')} MATCH (other) WHERE elementId(other) = $other"


def foreign_between(kind: Kind, type: str, is_outgoing: bool) -> str:
    arrow = _directed(f"[r:{quote(type)}]", is_outgoing)
    return f"{_ends_of_foreign(kind)} MATCH (n){arrow}(other) RETURN properties(r)"


def add_foreign(kind: Kind, type: str, is_outgoing: bool) -> str:
    arrow = _directed(f"[r:{quote(type)}]", is_outgoing)
    return f"{_ends_of_foreign(kind)} CREATE (n){arrow}(other) SET r = $properties RETURN 1"


# -- records that are relationships


def _ends(kind: Kind) -> str:
    return f"MATCH {_parent('a', kind.references[0])} MATCH {_parent('b', kind.references[1])}"


def _joining(kind: Kind) -> str:
    return f"-[r:{quote(kind.joins)} {{{KEY}: n.{KEY}}}]->"


def unjoin(kind: Kind) -> str:
    """Remove the relationships of the records with these keys, before their nodes change."""
    return f"{_by_keys(kind)} {_ends(kind)} MATCH (a){_joining(kind)}(b) DELETE r"


def joined(kind: Kind) -> str:
    """For each key whose two ends exist: the properties of its relationship, or null."""
    return f"{_by_keys(kind)} {_ends(kind)} OPTIONAL MATCH (a){_joining(kind)}(b) RETURN key, properties(r)"
