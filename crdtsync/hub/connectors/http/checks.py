"""The read that `hub check` makes of a resource, and what it shows."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from crdtsync.hub.connector import Problem, Unavailable
from crdtsync.hub.connectors.http.api import Api, LoginBelongsToHub
from crdtsync.hub.connectors.http.login_proof import is_login_check_private
from crdtsync.hub.connectors.http.paging import Listed
from crdtsync.hub.connectors.http.poller import PAGING_ADVICE, Poller
from crdtsync.hub.connectors.http.records import search
from crdtsync.hub.connectors.http.rest import shape
from crdtsync.hub.connectors.http.rest.existing import ExistingRecords
from crdtsync.hub.connectors.httpclient import without_secrets
from crdtsync.hub.kit import expressions
from crdtsync.hub.spec import Flow

NAMES_SHOWN = 30


def login_check(api: Api) -> list[Problem]:
    try:
        if is_login_check_private(api, {}):
            return []
    except Unavailable as error:
        return [Problem(str(error), key="login_check", warning=isinstance(error, LoginBelongsToHub))]
    message = f"{without_secrets(api.login_check_url)} is not refused without credentials. Name a path that is."
    return [Problem(message, key="login_check")]


def first_page(poller: Poller, flow: Flow, existing: ExistingRecords | None) -> tuple[list[Problem], str]:
    """The problems, and a description of the page.  That has no values, which may be personal data."""
    try:
        page, following = next(poller.pages(poller.url, warns=False))
        events = poller.events(page)
    except LoginBelongsToHub as error:
        return [Problem(str(error), warning=True)], ""
    except Unavailable as error:
        return [Problem(str(error), flow, "path")], ""
    found = [Problem(event.error, flow, "path", warning=True) for event in events if event.error][:1]
    paging, records = poller.paging, [record for record in page.records if isinstance(record, dict)]
    doubt = paging.proof_of_more(page, is_first=True) or paging.sign_of_more(page, len(page.records), is_first=True)
    if doubt and not following:
        found.append(Problem(str(poller.failure(f"{doubt}. {PAGING_ADVICE}")), flow, "paging", warning=True))
    if not page.records:
        found += _without_records(poller, flow, existing)
    elif flow.inbound and flow.outbound and _cannot_pair(flow):
        message = (
            "If other systems have records too, the first start waits, since those that both have would be doubled. "
            f"Set `match` in [entities.{flow.entity}] to the fields that identify one, or shares_records = false here."
        )
        found.append(Problem(message, flow, "key", warning=True))
    return [*found, *_missing_fields(flow, records)], _description(page, bool(following), records)


def _without_records(poller: Poller, flow: Flow, existing: ExistingRecords | None) -> list[Problem]:
    try:
        if existing is not None:
            existing.has_records_to_compare()  # as the first start will
    except Unavailable as error:
        return [Problem(str(error), flow, "path", warning=True)]
    message = "lists no records. If it has some, check the credentials: some APIs answer a bad token like this"
    return [Problem(str(poller.failure(message)), flow, "path", warning=True)] * flow.inbound


def _cannot_pair(flow: Flow) -> bool:
    return (
        shape.has_generated_key(flow) and flow.options.shares_records and not (flow.match_fields or flow.options.unique)
    )


def _missing_fields(flow: Flow, records: list[dict[str, Any]]) -> Iterator[Problem]:
    options = flow.options
    needed = [("key", path) for path in flow.key_paths if not flow.each] + [("updated_field", options.updated_field)]
    needed += [("counter_field", options.counter_field)]
    needed += [("id_field", options.id_field), ("unique", options.unique)] if options.is_rest else []
    for key, expression in needed if records else ():
        if expression and all(search(expression, record) is None for record in records):
            message = f"No record on the first page has `{expression}`. They have {_names(records)}. Correct `{key}`."
            yield Problem(message, flow, key, warning=key != "id_field")
    for field, expression in flow.map.items() if records and flow.inbound and not flow.each else ():
        roots = expressions.roots(expression)
        if roots and field not in flow.write_only and all(map(roots.isdisjoint, records)):
            message = f"No record on the first page has `{expression}`. They have {_names(records)}. Correct `map`."
            yield Problem(message, flow, "map", warning=True)


def _description(page: Listed, has_next: bool, records: list[dict[str, Any]]) -> str:
    count = len(page.records)
    text = f"{without_secrets(page.url)} has {count:,} record{'s' * (count != 1)} on its "
    text += "first page, and the hub will ask for the next." if has_next else "only page."
    return f"{text} Their fields are {_names(records)}." if records else text


def _names(records: list[dict[str, Any]]) -> str:
    names = sorted({name for record in records for name in record})
    more = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
    return ", ".join(f"{name:.40}" for name in names[:NAMES_SHOWN]) + more
