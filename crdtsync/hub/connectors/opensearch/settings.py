"""The keys of an OpenSearch or Elasticsearch system."""

from __future__ import annotations

import re
from base64 import b64encode
from typing import Annotated
from urllib.parse import urlsplit

import msgspec

from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.httpclient import check_url
from crdtsync.hub.kit.units import Seconds
from crdtsync.hub.spec import Flow, Table

INDEX_NAME = re.compile(r'(?![-_+]|\.\.?$)[^A-Z\\/*?"<>|,#:\s]{1,255}')
INDEX_ADVICE = 'must be the name of one index or alias, in lower case, without spaces or any of \\ / * ? " < > | , # :'


class OpenSearchSettings(Table, kw_only=True):
    url: Annotated[str, about("One node or a load balancer, with an optional path. `http://` only on loopback.")]
    user: Annotated[str, about("The user for basic authentication.")] = ""
    password: Annotated[str, about("The password of `user`.")] = ""
    api_key: Annotated[str, about("The `encoded` value of an Elasticsearch API key.")] = ""
    ca_file: Annotated[str, about("The authority of the server's certificate.", default="public authorities")] = ""
    insecure: Annotated[bool, about("Allows `http://` beyond loopback.")] = False
    timeout: Annotated[Seconds, about("The limit for each request.")] = Seconds(30)
    request_bytes_max: Annotated[
        int, msgspec.Meta(ge=1024), about("Larger batches are split, and a larger document is rejected.")
    ] = 5 << 20
    tombstone_index: Annotated[str, about("The hidden index of deleted keys. See [Deletions](#deletions).")] = (
        "crdtsync-tombstones"
    )

    def __post_init__(self) -> None:
        check_url("url", self.url, insecure=self.insecure)
        if urlsplit(self.url).username is not None:
            raise ValueError("Move the credentials from `url` to `user` and `password`")
        if bool(self.user) != bool(self.password) or (self.user and self.api_key):
            raise ValueError("Set either `user` and `password`, or `api_key`")
        if not self.timeout:
            raise ValueError("`timeout` must be above zero")
        if not INDEX_NAME.fullmatch(self.tombstone_index):
            raise ValueError(f"`tombstone_index` {INDEX_ADVICE}")

    @property
    def headers(self) -> dict[str, str]:
        if self.user:  # the library would encode a password as Latin-1, and the servers expect UTF-8
            return {"authorization": "Basic " + b64encode(f"{self.user}:{self.password}".encode()).decode()}
        return {"authorization": f"ApiKey {self.api_key.strip()}"} if self.api_key else {}


def index_of(flow: Flow) -> str:
    return flow.resource or flow.entity.lower()
