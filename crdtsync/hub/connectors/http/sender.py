"""Outgoing requests: webhooks, CloudEvents and Dapr's publish API."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from urllib.parse import quote

from crdtsync.hub.connector import Result, Unavailable, Write
from crdtsync.hub.connectors import cloudevents, messages, standard_webhooks
from crdtsync.hub.connectors.http.api import Api
from crdtsync.hub.connectors.http.settings import HttpSettings
from crdtsync.hub.connectors.httpclient import RETRY_AFTER_MAX, Response, without_secrets
from crdtsync.hub.kit import jsontext
from crdtsync.hub.kit import trace_context as context
from crdtsync.hub.spec import Flow

# Statuses that say nothing about the record that was sent, and what to do about them.
ADVICE = {
    401: "Check the credentials",
    403: "Check the credentials",
    404: "Check `url` and `path`",
    405: "The endpoint must accept POST",
    407: "Check the proxy",
    410: "The endpoint wants no more requests. Remove the flow or change `url`",
    415: "Check `format`",
} | dict.fromkeys((408, 425, 429, 502, 503, 504), "The endpoint is busy or down")
DAPR_ADVICE = "Check `dapr_pubsub`, `token` and the sidecar's broker"


def send(api: Api, settings: HttpSettings, flow: Flow, writes: Sequence[Write]) -> list[Result]:
    """One request for each write."""
    path, dapr = flow.options.path, settings.dapr_pubsub
    url = settings.url_of(f"v1.0/publish/{quote(dapr, safe='')}/{quote(flow.resource)}" if dapr else path)

    def post(write: Write) -> Result:
        body, headers = _encode(flow, write, "cloudevents" if dapr else flow.options.format)
        if write.correlation:
            headers["x-correlation-id"] = cloudevents.escape(write.correlation)
        headers |= context.headers_of(write)
        headers["webhook-id"] = cloudevents.escape(write.id)
        if settings.signing_secret:
            headers |= standard_webhooks.sign(settings.signing_secret, write.id, body)
        response = api.request("POST", url, headers=headers, body=body, batch=False)
        # The sidecar's errors are about its broker or its configuration.
        advice = {response.status: DAPR_ADVICE} if dapr and response.status != 413 else ADVICE
        return outcome(url, response, advice)

    return one_by_one(post, writes)


def one_by_one(apply: Callable[[Write], Result], writes: Sequence[Write]) -> list[Result]:
    results: list[Result] = []
    for write in writes:
        try:
            results.append(apply(write))
        except Unavailable as error:
            if not results:
                raise
            # Raising would repeat the delivered part, so a batch above the endpoint's rate limit would never end.
            rest = len(writes) - len(results)
            return results + [Result("retry", str(error), retry_after=error.retry_after) for _ in range(rest)]
    return results


def _encode(flow: Flow, write: Write, format: str) -> tuple[bytes, dict[str, str]]:
    if format == "debezium":
        return messages.encode(flow, write, "debezium")[0], {"content-type": "application/json"}
    event = cloudevents.build(flow, write, messages.content_of(write))
    if format == "cloudevents":
        return jsontext.dumps(event), {"content-type": cloudevents.STRUCTURED}
    if format == "cloudevents-binary":
        return cloudevents.to_binary(event)
    payload = {"type": event["type"], "timestamp": event["time"], "crdtsyncversion": event["crdtsyncversion"]}
    if write.transition is not None:
        payload[cloudevents.CHANGE] = event[cloudevents.CHANGE]
    return jsontext.dumps({**payload, "data": event["data"]}), {"content-type": "application/json"}


def outcome(url: str, response: Response, advices: Mapping[int, str]) -> Result:
    """Raises Unavailable for a redirect, and for a status that is among the `advices`."""
    status = response.status
    if 200 <= status < 300:
        return Result()
    excerpt = " ".join(response.body[:200].decode(errors="replace").split())
    reason = f"{without_secrets(url)} answered {status}" + (f" ({excerpt})" if excerpt else "")
    advice = advices.get(status) or ("Redirects are not followed. Change `url`" if status < 400 else "")
    if advice:
        raise Unavailable(
            f"{reason}. {advice}.", retry_after=RETRY_AFTER_MAX if status == 410 else response.retry_after
        )
    return Result("retry" if status >= 500 or status == 409 else "rejected", reason, retry_after=response.retry_after)
