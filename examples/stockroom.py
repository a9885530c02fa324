"""A two-way connector for the stockroom's JSON API."""

from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Annotated, Any
from urllib.parse import quote

import urllib3
from msgspec import Meta

from crdtsync.hub import (
    CanPoll,
    CanScan,
    CanWrite,
    Connector,
    Event,
    Flow,
    Page,
    Problem,
    Result,
    Seconds,
    Table,
    Unavailable,
    Write,
    to_json,
)


class Stockroom(Connector, CanPoll, CanScan, CanWrite):
    class Settings(Table, kw_only=True):
        url: Annotated[str, Meta(description="The address of the API.")]
        token: Annotated[str, Meta(description="Sent as a bearer token.")]
        timeout: Annotated[Seconds, Meta(description="The limit for each request.")] = Seconds(10)

    def check(self) -> list[Problem]:
        self.get("/status")
        return []

    def poll(self, position: int | None) -> Iterator[Page]:
        if position is None:  # the first start: `scan` will read what is there
            yield Page([], self.get("/status")["revision"])
            return
        while items := self.get(f"/changes?since={position}"):
            position = items[-1]["revision"]
            yield Page([self.event(item) for item in items], position)

    def scan(self, flow: Flow, position: str | None) -> Iterator[Page]:
        while items := self.get(f"/items?after={quote(position or '')}"):
            position = items[-1]["sku"]
            yield Page([self.event(item) for item in items], position)

    def write(self, flow: Flow, writes: Sequence[Write]) -> list[Result]:
        return [self.write_one(flow, write) for write in writes]

    def write_one(self, flow: Flow, write: Write) -> Result:
        path = f"/items/{quote(write.key, safe='')}"
        if write.deleted:
            status, body = self.call("DELETE", path)
        else:
            expected = write.ref if write.known else None  # a one-way flow overwrites
            status, body = self.call("PATCH", path, {"set": write.changed, "if_revision": expected})
            if status == 404:
                if not flow.creates:
                    return Result()
                status, body = self.call("PUT", path, write.record)
        if status == 200:
            return Result(event=self.event(body))  # by this the hub will recognise the echo
        if status == 409:
            return Result("stale", "The item has changed in the stockroom.", self.event(body))
        return Result("rejected", body["error"])

    def event(self, item: dict[str, Any]) -> Event:
        revision = item["revision"]  # as `ref`, it comes back with the next write
        return Event("items", item, deleted=item["deleted"], version=revision, time=item["updated"], ref=revision)

    def get(self, path: str) -> Any:
        status, body = self.call("GET", path)
        if status != 200:
            raise Unavailable(f"The stockroom answers {status} to GET {path}. Check `url`.")
        return body

    def call(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Raises Unavailable unless the response is about the one item that was asked for."""
        try:
            response = self.pool.request(method, self.settings.url + path, body=None if body is None else to_json(body))
        except urllib3.exceptions.HTTPError as error:
            raise Unavailable(f"Cannot reach the stockroom: {error}") from error
        if response.status == 401:
            raise Unavailable("The stockroom refuses the token. Correct `token`.")
        if response.status not in (200, 404, 409, 422):
            raise Unavailable(f"The stockroom answers {response.status}.")
        return response.status, response.json()

    @cached_property
    def pool(self) -> urllib3.PoolManager:
        headers = {"authorization": f"Bearer {self.settings.token}", "content-type": "application/json"}
        return urllib3.PoolManager(headers=headers, timeout=self.settings.timeout, retries=False)

    def close(self) -> None:
        self.pool.clear()
