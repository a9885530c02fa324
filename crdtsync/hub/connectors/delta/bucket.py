"""The tables in a bucket of S3.  Its conditional writes decide between two commits, so it needs no lock service.

The data files go through boto3.  The library's own access to files holds the interpreter's lock while it waits, so a
slow server would stop the whole hub.
"""

from __future__ import annotations

import math
import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import lru_cache
from tempfile import SpooledTemporaryFile
from typing import Any, NamedTuple

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from crdtsync.hub.connectors.delta.settings import DeltaSettings

RETRIES = 1  # the hub tries again too, and shows that it does
IN_MEMORY_BYTES_MAX = 32 << 20  # of a file that is read.  Only another program writes larger ones


class _Access(NamedTuple):
    """By the names that boto3 has for them."""

    endpoint_url: str
    region_name: str
    aws_access_key_id: str
    aws_secret_access_key: str
    aws_session_token: str


@lru_cache(maxsize=8)
def _client(access: _Access, timeout: float) -> Any:
    """All flows share one, since each takes megabytes."""
    config = Config(
        connect_timeout=timeout, read_timeout=timeout, retries={"mode": "standard", "max_attempts": RETRIES},
        request_checksum_calculation="when_required",  # other servers refuse AWS's newer checksums
    )  # fmt: skip
    given = {name: value for name, value in access._asdict().items() if value}
    return boto3.session.Session().client("s3", config=config, **given)


class Bucket:
    """A `Storage`."""

    renames_folders = False

    def __init__(self, settings: DeltaSettings) -> None:
        self.root, self._timeout = settings.path.rstrip("/"), float(settings.timeout)
        self._name, _, self._prefix = f"{self.root}/".removeprefix("s3://").partition("/")
        region = settings.region or os.environ.get("AWS_REGION") or "us-east-1"
        keys = settings.access_key_id, settings.secret_access_key, settings.session_token
        self._access, seconds = _Access(settings.endpoint_url, region, *keys), f"{math.ceil(settings.timeout)}s"
        options = {
            **dict(zip(_Access._fields[2:], keys, strict=True)),
            "aws_endpoint_url": settings.endpoint_url,
            "aws_region": region,
            "AWS_EC2_METADATA_DISABLED": "true" if settings.access_key_id else "",
            "allow_http": "true" if settings.endpoint_url.startswith("http://") else "",
            "timeout": seconds,
            "retry_timeout": seconds,
            "max_retries": str(RETRIES),
        }
        self.options: dict[str, str] | None = {name: value for name, value in options.items() if value}

    @contextmanager
    def _requests(self) -> Iterator[Any]:
        try:
            yield _client(self._access, self._timeout)
        except (BotoCoreError, ClientError) as error:
            raise OSError(str(error)) from error

    def _listing(self, prefix: str, delimiter: str = "") -> Iterator[str]:
        """Whole keys.  With a delimiter, a folder stands for those in it."""
        with self._requests() as client:
            pages = client.get_paginator("list_objects_v2")
            for page in pages.paginate(Bucket=self._name, Prefix=prefix, Delimiter=delimiter):
                yield from (each["Key"] for each in page.get("Contents", ()))
                yield from (each["Prefix"] for each in page.get("CommonPrefixes", ()))

    def names(self, folder: str) -> list[str]:
        prefix = f"{self._prefix}{folder}/" if folder else self._prefix
        return sorted({key[len(prefix) :].rstrip("/") for key in self._listing(prefix, "/")} - {""})

    def files(self, folder: str, name: str) -> list[str]:
        prefix = f"{self._prefix}{folder}/"
        paths = (key.removeprefix(prefix) for key in self._listing(prefix + name))
        return [path for path in paths if path.partition("/")[0] == name and not path.endswith("/")]

    def open(self, path: str) -> Any:
        with self._requests() as client, ExitStack() as on_failure:
            file = on_failure.enter_context(SpooledTemporaryFile(IN_MEMORY_BYTES_MAX))
            with closing(client.get_object(Bucket=self._name, Key=self._prefix + path)["Body"]) as body:
                shutil.copyfileobj(body, file, 1 << 20)
            on_failure.pop_all()
            return file

    def prepare(self, table: str) -> None:
        """S3 has no folders."""

    def put(self, path: str, content: Any) -> None:
        """In one request, so that a kill leaves no parts behind, which an erasure would miss."""
        with self._requests() as client:
            client.put_object(Bucket=self._name, Key=self._prefix + path, Body=content.to_pybytes())

    def remove(self, folder: str, names: Sequence[str]) -> None:
        with self._requests() as client:
            for name in names:
                key = f"{self._prefix}{folder}/{name}"
                for each in [key] if name.endswith(".parquet") else [key, *self._listing(f"{key}/")]:
                    client.delete_object(Bucket=self._name, Key=each)

    def transfer(self, table: str, name: str) -> None:
        """The log goes last, so that a reader finds every file that it lists."""
        source, target = f"{self._prefix}{table}/", f"{self._prefix}{name}/"
        paths = [key.removeprefix(source) for key in self._listing(source)]
        paths.sort(key=lambda path: path.startswith("_"))  # no data file's name begins like that of the log
        with self._requests() as client:
            for path in paths:
                original = {"Bucket": self._name, "Key": source + path}
                client.copy_object(Bucket=self._name, Key=target + path, CopySource=original)

    def sync_commit(self, table: str, version: int) -> None:
        """S3 answers only once it is stored."""

    def stamp(self, table: str) -> object:
        return None

    def obstacle(self) -> str:
        self.names("")
        return ""
