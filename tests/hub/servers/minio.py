"""MinIO, a server that speaks S3."""

import os
import urllib.request
import uuid

import pytest

from tests.hub.servers import Server, installed, program

ACCESS_KEY, SECRET_KEY, REGION = "test-user", "test-secret-key", "us-east-1"


class MinIO(Server):
    def __init__(self):
        self.program = program("minio", installed("minio") / "bin", advice="run .ci/servers --long")
        super().__init__()
        self.url = f"http://127.0.0.1:{self.port}"

    def command(self):
        address = f"127.0.0.1:{self.port}"
        return [
            self.program,
            "server",
            self.folder / "data",
            "--address",
            address,
            "--certs-dir",
            self.folder / "certs",
        ]

    def environment(self):
        quiet = {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "MINIO_CALLHOME_ENABLE": "off"}
        return {"MINIO_ROOT_USER": ACCESS_KEY, "MINIO_ROOT_PASSWORD": SECRET_KEY, **quiet}

    def ready(self):
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
                f"{self.url}/minio/health/cluster", timeout=5
            ):
                return True
        except OSError:
            return False


class Bucket:
    def __init__(self, server):
        import boto3

        self.server, self.name = server, f"test-{uuid.uuid4().hex}"
        keys = {"aws_access_key_id": ACCESS_KEY, "aws_secret_access_key": SECRET_KEY}
        self.options = {"aws_endpoint_url": server.url, "aws_region": REGION, "aws_allow_http": "true", **keys}
        self.client = boto3.client("s3", REGION, endpoint_url=server.url, **keys)
        self.client.create_bucket(Bucket=self.name)

    def objects(self, prefix=""):
        pages = self.client.get_paginator("list_objects_v2").paginate(Bucket=self.name, Prefix=prefix)
        return [each["Key"] for page in pages for each in page.get("Contents", ())]

    def read(self, key):
        return self.client.get_object(Bucket=self.name, Key=key)["Body"].read()


def confine(patch, url):
    """Whatever a library or a child process falls back on has keys, and leads to this address and no other."""
    for name in [name for name in os.environ if name.upper().startswith("AWS_")]:
        patch.delenv(name)
    variables = {
        "EC2_METADATA_DISABLED": "true", "ENDPOINT_URL": url, "REGION": REGION, "ACCESS_KEY_ID": ACCESS_KEY,
        "SECRET_ACCESS_KEY": SECRET_KEY, "CONFIG_FILE": os.devnull, "SHARED_CREDENTIALS_FILE": os.devnull,
    }  # fmt: skip
    for name, value in variables.items():
        patch.setenv(f"AWS_{name}", value)
    for name in ("NO_PROXY", "no_proxy"):
        patch.setenv(name, "127.0.0.1")


@pytest.fixture(scope="session")
def minio_server():
    with MinIO() as server:
        yield server


@pytest.fixture
def bucket(minio_server, monkeypatch):
    """An empty one.  The environment has its endpoint and keys."""
    confine(monkeypatch, minio_server.url)
    made = Bucket(minio_server)
    yield made
    made.client.close()
