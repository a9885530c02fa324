"""Sends the calls of sagas.  A write has the method and the target as `ref`, and the idempotency key as `id`.

A service's answer is `ok`, with a `reason` if it is a refusal.  Whatever does not say if the call was carried out is
`retry`.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

from crdtsync.hub.connector import Result, Unavailable, Write
from crdtsync.hub.connectors import standard_webhooks
from crdtsync.hub.connectors.http.api import Api, NotSent
from crdtsync.hub.connectors.http.calls import CALL, Call, check_placeholders
from crdtsync.hub.connectors.http.sender import ADVICE, one_by_one, outcome
from crdtsync.hub.connectors.http.settings import HttpSettings
from crdtsync.hub.kit import jsontext
from crdtsync.hub.runtime.tracing import context
from crdtsync.hub.spec import Flow

PLACEHOLDERS = ("key", "call")  # the record's key, and the idempotency key of the step
# These may concern a single call, so they must not stop the others.  Nor are they refusals: a proxy may have sent them.
UNDECIDED = (404, 405, 408, 410, 504)
SYSTEM_FAILURES = {status: advice for status, advice in ADVICE.items() if status not in UNDECIDED}


def parse_step_call(key: str, text: str) -> Call:
    """The `call` or the `compensation` of a step.  Raises ValueError."""
    found = CALL.fullmatch(text.strip())
    if not found or found[1] == "GET" or not found[2] or found[3]:
        raise ValueError(f'`{key}` must be POST, PUT, PATCH or DELETE with a path, as in "POST charges"')
    check_placeholders(key, found[2], optional=PLACEHOLDERS)
    return Call(found[1], found[2])


def send_calls(api: Api, settings: HttpSettings, flow: Flow, writes: Sequence[Write]) -> list[Result]:
    """Raises Unavailable if the service as a whole fails, as when it answers none of several calls."""
    silences: list[Unavailable] = []

    def call(write: Write) -> Result:
        method, target = write.ref
        url, body = settings.url_of(target), jsontext.dumps(write.data)
        headers = {"content-type": "application/json", "idempotency-key": write.id, **context.headers_of(write)}
        if settings.signing_secret:
            headers |= standard_webhooks.sign(settings.signing_secret, write.id, body)
        try:
            response = api.request(method, url, headers=headers, body=body, batch=False)
        except NotSent:
            raise
        except Unavailable as error:
            silences.append(error)
            return Result("retry", str(error))
        if flow.pii:  # the body may quote personal data
            response = dataclasses.replace(response, body=b"")
        result = outcome(url, response, SYSTEM_FAILURES)
        if result.status == "rejected":
            result.status = "retry" if response.status in UNDECIDED else "ok"
        return result

    results = one_by_one(call, writes)
    if len(silences) == len(writes) > 1:
        raise silences[0]
    return results
