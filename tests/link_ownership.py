"""A mypy plugin that makes links read-only for all code outside `crdtsync/hub/store/links/`.

There, the fields of a link and of the structs in it cannot be assigned, and its dicts and lists have read-only types.
So mypy also refuses a change through another name for one of them, or through a function that it is passed to.
Read-only properties would do the same, but would slow down every read of a field.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import PurePath

from mypy.nodes import Var
from mypy.plugin import AttributeContext, Plugin
from mypy.types import Instance, Type, UnionType, get_proper_type

PACKAGE = "crdtsync.hub.store.links"
OWNED = {
    "link": ("Link", "Written"),
    "edit": ("Edit", "OtherForm"),
    "intent": ("Intent", "StampedWrite"),
    "snapshots": ("History", "Summary", "Moment", "OwnWrite"),
}
CLASSES = {f"{PACKAGE}.{module}.{name}" for module, names in OWNED.items() for name in names}
READ_ONLY = {"builtins.dict": "types.MappingProxyType", "builtins.list": "typing.Sequence"}


class LinkOwnership(Plugin):
    def get_attribute_hook(self, fullname: str) -> Callable[[AttributeContext], Type] | None:
        if fullname.rpartition(".")[0] not in CLASSES:
            return None
        symbol = self.lookup_fully_qualified(fullname)
        return partial(self._field_type, fullname) if symbol and isinstance(symbol.node, Var) else None

    def _field_type(self, fullname: str, access: AttributeContext) -> Type:
        if PurePath(access.api.path).parent.parts[-4:] == tuple(PACKAGE.split(".")):
            return access.default_attr_type
        if access.is_lvalue:
            field = ".".join(fullname.split(".")[-2:])
            access.api.fail(f"Only hub/store/links/ may change {field}. Call one of its operations.", access.context)
            return access.default_attr_type
        return self._read_only(access.default_attr_type)

    def _read_only(self, declared: Type) -> Type:
        proper = get_proper_type(declared)
        if isinstance(proper, UnionType):
            return UnionType([self._read_only(item) for item in proper.items])
        if isinstance(proper, Instance) and proper.type.fullname in READ_ONLY:
            view = self.lookup_fully_qualified(READ_ONLY[proper.type.fullname])
            return Instance(view.node, [self._read_only(argument) for argument in proper.args])
        return declared


def plugin(version: str) -> type[Plugin]:
    return LinkOwnership
