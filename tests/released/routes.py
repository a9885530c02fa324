"""The HTTP routes, with their access rules, parameters and the fields of their bodies and responses."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection

from crdtsync.web.api import ROUTES
from crdtsync.web.routing import REQUIRED, Parameter

from .schemas import accepted, field_facts, fields

PAGES = ("GET /", "GET /livez", "GET /readyz", "GET /metrics", "GET /dapr/subscribe", "POST /hooks/app")


def api_routes() -> Iterator[tuple[str, list[str]]]:
    for route in ROUTES:
        name = f"{route.method} {route.template}"
        answer = "no content" if route.returns is type(None) else route.media_type
        yield name, [f"operation={route.name}", f"rule={route.rule}", answer, *field_facts("response", route.returns)]
        for parameter in route.parameters:
            yield f"{name} {parameter.source}:{parameter.wire_name}", _parameter(parameter)


def _parameter(parameter: Parameter) -> list[str]:
    if parameter.source == "body":
        return field_facts("body", parameter.type)
    default = [] if parameter.default is REQUIRED else [f"default={parameter.default!r}"]
    return default + accepted(parameter.type)


def required_parameters() -> Iterator[tuple[str, list[str]]]:
    for route in ROUTES:
        required = [each.wire_name for each in route.parameters if each.default is REQUIRED]
        for body in (each for each in route.parameters if each.source == "body"):
            required += [path for path, field in fields("body", body.type) if field.required]
        yield f"{route.method} {route.template}", required


def pages(address: str) -> Iterator[tuple[str, list[str]]]:
    """The status with which a server answers on each path outside the API."""
    for page in PAGES:
        with closing(HTTPConnection(address, timeout=20)) as connection:
            connection.request(*page.split())
            yield page, [f"status={connection.getresponse().status}"]
