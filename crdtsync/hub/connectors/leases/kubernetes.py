"""Leases as `coordination.k8s.io/v1` Lease objects: one for each node, which is renewed, and one for each role.

The API server expires nothing.  A session has expired once this node has seen its `renewTime` stand still for its
duration, so the nodes' clocks need not agree.
"""

from __future__ import annotations

import math
import re
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import msgspec

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.leases.api import CONFLICT, NOT_FOUND, Answer, Api
from crdtsync.hub.connectors.leases.coordinator import Lease, NameInUse, Session, View
from crdtsync.hub.spec import Leases
from crdtsync.hub.store.state import digest

SESSION, ROLE, LEASE = "crdtsync/session", "crdtsync/role", "crdtsync/lease"  # annotations

Object = dict[str, Any]


class Kubernetes:
    def __init__(self, api: Api, settings: Leases, folder: Path, scope: str, seconds: float) -> None:
        self._api, self._name, self._namespace, self._seconds = api, settings.name, settings.namespace, seconds
        self._labels = {"crdtsync/hub": settings.name, "crdtsync/scope": scope}
        self._token_file = folder / settings.token_file if settings.token_file else None
        self._path = f"/apis/coordination.k8s.io/v1/namespaces/{settings.namespace}/leases"
        self._objects: dict[str, Object] = {}  # as last seen, by name
        self._renewals: dict[str, tuple[str, float]] = {}  # by name, the last `renewTime`, and when it was first seen
        self._session: Session | None = None

    def renew(self, session: Session) -> None:
        name = self._object_name("node", session.node)
        spec = {
            "holderIdentity": f"{session.node}/{session.id}",
            "leaseDurationSeconds": math.ceil(self._seconds),
            "renewTime": _now(),
        }
        annotations = {SESSION: msgspec.json.encode(session).decode()}
        is_ours = self._objects.get(name, {}).get("spec", {}).get("holderIdentity") == spec["holderIdentity"]
        if not (is_ours and self._write(name, spec, annotations)):
            present = self.look().sessions.get(session.node)
            if (present is not None and present.id != session.id) or not self._write(name, spec, annotations):
                raise NameInUse(session.node)
        self._session = session

    def look(self) -> View:
        asked = time.monotonic()
        query = urlencode({"labelSelector": ",".join(f"{key}={value}" for key, value in self._labels.items())})
        found = self._accepted(self._request("GET", f"{self._path}?{query}"))
        self._objects = {each["metadata"]["name"]: each for each in found["items"]}
        self._renewals = {name: seen for name, seen in self._renewals.items() if name in self._objects}
        view = View()
        for name, each in self._objects.items():
            annotations = each["metadata"].get("annotations", {})
            try:
                if ROLE in annotations:
                    view.leases[annotations[ROLE]] = msgspec.json.decode(annotations.get(LEASE, ""), type=Lease)
                elif self._is_alive(name, each["spec"], asked):
                    session = msgspec.json.decode(annotations.get(SESSION, ""), type=Session)
                    view.sessions[session.node] = session
            except msgspec.DecodeError:
                raise Unavailable(f"The Lease {name} in {self._namespace} is not the hub's. Delete it.") from None
        return view

    def _is_alive(self, name: str, spec: Object, asked: float) -> bool:
        renewed = spec.get("renewTime", "")
        if name not in self._renewals or self._renewals[name][0] != renewed:
            self._renewals[name] = (renewed, time.monotonic())
        expires = self._renewals[name][1] + spec.get("leaseDurationSeconds", 0)
        return bool(spec.get("holderIdentity") and asked < expires)

    def replace(self, role: str, lease: Lease) -> bool:
        spec = {"holderIdentity": f"{lease.node}/{lease.session}", "acquireTime": _now()} if lease.session else {}
        annotations = {ROLE: role, LEASE: msgspec.json.encode(lease).decode()}
        return self._write(self._object_name("role", role), spec, annotations)

    def check(self) -> None:
        self.look()
        name = self._object_name("check", "access")
        body = self._body(name, {}, {})
        self._accepted(self._request("POST", f"{self._path}?dryRun=All", body))
        self._accepted(self._request("PUT", f"{self._path}/{name}?dryRun=All", body))

    def close(self) -> None:
        if self._session is not None:
            name = self._object_name("node", self._session.node)
            if self._objects.get(name, {}).get("spec", {}).get("holderIdentity", "").endswith(self._session.id):
                with suppress(Unavailable):
                    self._write(name, {}, {})
        self._api.close()

    def _object_name(self, kind: str, name: str) -> str:
        """Readable, valid as the name of an object, and different for different names."""
        words = re.findall(r"[a-z0-9]+", name.lower()[:80])
        return "-".join([self._name, kind, *words, digest(*self._labels.values(), name)[:8]])

    def _body(self, name: str, spec: Object, annotations: dict[str, str]) -> Object:
        """With the version and the uid of the object as it was last seen, on which an update depends."""
        seen = self._objects.get(name, {}).get("metadata", {})
        metadata = {key: value for key, value in seen.items() if key != "managedFields"} | {
            "name": name,
            "labels": seen.get("labels", {}) | self._labels,
            "annotations": seen.get("annotations", {}) | annotations,
        }
        return {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata, "spec": spec}

    def _write(self, name: str, spec: Object, annotations: dict[str, str]) -> bool:
        """Unless the object has changed since it was last seen."""
        body, exists = self._body(name, spec, annotations), name in self._objects
        answer = (
            self._request("PUT", f"{self._path}/{name}", body) if exists else self._request("POST", self._path, body)
        )
        if answer.status == CONFLICT or (exists and answer.status == NOT_FOUND):
            return False
        self._objects[name] = self._accepted(answer)
        return True

    def _request(self, method: str, path: str, body: Object | None = None) -> Answer:
        return self._api.request(method, path, body, self._authorization())

    def _authorization(self) -> str:
        """The file is read for each request, because the kubelet replaces the token in it."""
        if self._token_file is None:
            return ""
        try:
            token = self._token_file.read_text(errors="replace").strip()
        except OSError as error:
            raise Unavailable(f"Cannot read {self._token_file}: {error.strerror}. Correct `token_file`.") from None
        if not re.fullmatch(r"[!-~]+", token):
            raise Unavailable(f"{self._token_file} must hold one token and nothing else. Correct `token_file`.")
        return f"Bearer {token}"

    def _accepted(self, answer: Answer) -> Object:
        if answer.is_ok:
            return answer.body
        advice = {
            401: "Check `token_file` or `cert_file` in [hub.leases].",
            403: (
                f"Bind the account to a Role that may list, create and update leases in {self._namespace}. The Helm "
                "chart does that with hub.leases=true."
            ),
        }.get(answer.status, "Check `url` and `namespace` in [hub.leases].")
        raise Unavailable(f"Kubernetes refuses a request: {answer.message}. {advice}")


def _now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
