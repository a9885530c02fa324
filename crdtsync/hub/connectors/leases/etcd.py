"""Leases in etcd 3.4 or later, through the JSON gateway that it serves on its client port.

Under `/crdtsync/NAME/SCOPE/`, the key `nodes/NODE` is attached to an etcd lease and so vanishes with its session.  The
key `roles/ROLE` stays.  A hub at rest writes no revision.  Transactions compare values, because revisions start again
in a cluster that was re-created.
"""

from __future__ import annotations

import math
from base64 import b64decode, b64encode
from contextlib import suppress
from typing import Any

import msgspec

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.leases.api import Answer, Api
from crdtsync.hub.connectors.leases.coordinator import Lease, NameInUse, Session, View
from crdtsync.hub.spec import Leases

NODES, ROLES = "nodes/", "roles/"
WITHOUT_GATEWAY = "An etcd that is started with a configuration file may need `enable-grpc-gateway: true` in it"


class Etcd:
    def __init__(self, api: Api, settings: Leases, scope: str, seconds: float) -> None:
        self._api, self._settings, self._seconds = api, settings, seconds
        self._home = f"/crdtsync/{settings.name}/"
        self._prefix = f"{self._home}{scope}/"
        self._login = ""  # the token that etcd gave for the password
        self._lease_id = ""
        self._values: dict[str, bytes] = {}  # as last seen, by key without the prefix

    def renew(self, session: Session) -> None:
        key, value = NODES + session.node, msgspec.json.encode(session)
        if not (self._lease_id and self._keep_alive()):
            self._lease_id = self._call("lease/grant", {"TTL": math.ceil(self._seconds)})["ID"]
        if self._values.get(key) != value:
            present = self.look().sessions.get(session.node)
            if (present is not None and present.id != session.id) or not self._put(key, value, self._lease_id):
                raise NameInUse(session.node)

    def _keep_alive(self) -> bool:
        """Returns False if the lease has expired, and its key with it."""
        answer = self._call("lease/keepalive", {"ID": self._lease_id})
        if "result" not in answer:  # the gateway reports the failure of a stream in its body
            raise Unavailable(f"etcd has not renewed the session: {answer.get('error')}. See that it has a leader.")
        if int(answer["result"].get("TTL", 0)) > 0:
            return True
        self._lease_id, self._values = "", {}
        return False

    def look(self) -> View:
        end = self._prefix[:-1] + chr(ord("/") + 1)
        found = self._call("kv/range", {"key": _encoded(self._prefix), "range_end": _encoded(end)})
        self._values = {
            b64decode(pair["key"]).decode(errors="replace").removeprefix(self._prefix): b64decode(pair.get("value", ""))
            for pair in found.get("kvs", ())
        }
        return View(self._decoded(NODES, Session), self._decoded(ROLES, Lease))

    def _decoded(self, folder: str, kind: type[Session | Lease]) -> dict[str, Any]:
        found = {}
        for key in (key for key in self._values if key.startswith(folder)):
            try:
                found[key.removeprefix(folder)] = msgspec.json.decode(self._values[key], type=kind)
            except msgspec.DecodeError:
                raise Unavailable(f"The key {self._prefix}{key} in etcd is not the hub's. Delete it.") from None
        return found

    def replace(self, role: str, lease: Lease) -> bool:
        return self._put(ROLES + role, msgspec.json.encode(lease))

    def _put(self, key: str, value: bytes, lease_id: str = "0") -> bool:
        """Unless the key has changed since it was last seen."""
        name, seen = _encoded(self._prefix + key), self._values.get(key)
        unchanged = {"target": "CREATE", "create_revision": 0}
        if seen is not None:
            unchanged = {"target": "VALUE", "value": _encoded(seen)}
        put = {"request_put": {"key": name, "value": _encoded(value), "lease": lease_id}}
        answer = self._call("kv/txn", {"compare": [{"key": name, "result": "EQUAL", **unchanged}], "success": [put]})
        if answer.get("succeeded"):
            self._values[key] = value
        return bool(answer.get("succeeded"))

    def check(self) -> None:
        """etcd checks the permissions for both branches of a transaction, and this one's condition never holds."""
        self.look()
        name = _encoded(self._prefix + ROLES)
        never = {"key": name, "result": "LESS", "target": "VERSION", "version": 0}
        self._call("kv/txn", {"compare": [never], "success": [{"request_put": {"key": name}}]})

    def close(self) -> None:
        if self._lease_id:
            with suppress(Unavailable):
                self._call("lease/revoke", {"ID": self._lease_id})
        self._api.close()

    def _call(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """A login expires, and is void after a restart of etcd or a change of its users."""
        answer = None
        if self._login or not self._settings.user:
            answer = self._post(path, body)
        if answer is None or (self._settings.user and not answer.is_ok):
            self._log_in()
            answer = self._post(path, body)
        if not answer.is_ok:
            raise self._refusal(answer)
        return answer.body

    def _post(self, path: str, body: dict[str, Any]) -> Answer:
        try:
            return self._api.request("POST", f"/v3/{path}", body, self._login)
        except Unavailable:
            self._login = ""  # etcd 3.4 reports an outdated JSON Web Token as an error of its own
            raise

    def _log_in(self) -> None:
        user, self._login = self._settings.user, ""
        answer = self._post("auth/authenticate", {"name": user, "password": self._settings.password})
        if not answer.is_ok:
            raise Unavailable(f"etcd refuses {user}: {answer.message}. Correct `user` and `password` in [hub.leases].")
        self._login = answer.body["token"]

    def _refusal(self, answer: Answer) -> Unavailable:
        advice = "Check `url` in [hub.leases], and the health of etcd."
        if answer.status == 403:
            advice = f"Run: etcdctl role grant-permission ROLE --prefix=true readwrite {self._home}"
        elif "user name" in answer.message:
            advice = "Set `user` and `password` in [hub.leases]."
        return Unavailable(f"etcd refuses a request: {answer.message}. {advice}")


def _encoded(value: str | bytes) -> str:
    return b64encode(value.encode() if isinstance(value, str) else value).decode()
