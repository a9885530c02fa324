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
    url: Annotated[
        str,
        about(
            "The URL of one node of the search cluster, or of a load balancer. It may have a path, and may be "
            "`http://` only for a loopback address."
        ),
    ]
    user: Annotated[str, about("The user for basic authentication.")] = ""
    password: Annotated[str, about("The password of `user`.")] = ""
    api_key: Annotated[str, about("The `encoded` value of an Elasticsearch API key.")] = ""
    ca_file: Annotated[
        str,
        about(
            "A file with the certificate authorities that verify the server's certificate.",
            default="public authorities",
        ),
    ] = ""
    insecure: Annotated[bool, about("Allows an `http://` URL that is not a loopback address.")] = False
    timeout: Annotated[Seconds, about("The time limit for each request.")] = Seconds(30)
    request_bytes_max: Annotated[
        int,
        msgspec.Meta(ge=1024),
        about(
            "The maximum size of a request. The hub splits a larger batch, and rejects a single document that is "
            "larger."
        ),
    ] = 5 << 20
    tombstone_index: Annotated[
        str, about("The hidden index in which the hub keeps the keys of deleted records. See [Deletions](#deletions).")
    ] = "crdtsync-tombstones"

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
