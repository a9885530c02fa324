"""Tryton's own REST API, both ways with PostgreSQL.  It lets addresses repeat, so a doubled one would show."""

import secrets

import pytest
import urllib3

from tests.hub.applications.rest_driver import Table, survive_kills
from tests.hub.applications.sites import python_of
from tests.hub.servers import Server
from tests.hub.servers.postgres import execute

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

FIELDS = {"code": "party_name", "name": "city", "note": "postal_code"}
HUB_FILE = """
[entities.customer]
ENTITY

[systems.db]
type = "postgres"
dsn = "${DSN}"

[systems.erp]
type = "http"
url = "${ERP_URL}"
token = "${ERP_KEY}"
poll_interval = "1s"
timeout = "3s"

[[flows]]
system = "db"
entity = "customer"
direction = "both"
resource = "customers"

[[flows]]
system = "erp"
entity = "customer"
direction = "both"
format = "rest"
FLOW
path = 'party.address?s=50&o=base64([["id","ASC"]])'
query = "f=party_name&f=city&f=postal_code&f=_timestamp"
paging = "offset"
page_param = "p"
complete = true
updated_field = "_timestamp"
since_param = "d"
since_format = "%Y-%m-%d %H:%M:%S"
since_value = 'base64(["OR",["write_date",">=","{since}"],["create_date",">=","{since}"]])'
find = 'GET ?d=base64([["party_name","=",{key:json}]])'
create = 'POST {"party": ${PARTY}}'
update = "PUT"
partial = true
verify_every = "5s"
"""
BY_CODE = ('key = "code"', 'key = "party_name"\nmap = { name = "city", note = "postal_code" }')
BY_ID = ('ids = "local"', 'unique = "party_name"\nmap = { code = "party_name", name = "city", note = "postal_code" }')


class Tryton(Server):
    start_seconds = 180

    def __init__(self, database):
        super().__init__()
        self.database, self.key, self.name = database, secrets.token_hex(16), database.url.rpartition("/")[2]
        self.url, self.pool = f"http://127.0.0.1:{self.port}/{self.name}/rest/model", urllib3.PoolManager()
        columns = 'res_user_application (key, "user", application, state)'
        values = "SELECT %s, id, 'rest', 'validated' FROM res_user WHERE login = 'admin'"
        execute(database.url, f"INSERT INTO {columns} {values}", [self.key])

    def command(self):
        return [python_of("tryton").with_name("trytond"), "-d", self.name]

    def environment(self):
        return {
            "TRYTOND_DATABASE__URI": self.database.url,
            "TRYTOND_DATABASE__PATH": str(self.folder),
            "TRYTOND_WEB__LISTEN": f"127.0.0.1:{self.port}",
            "TZ": "UTC",
        }

    def call(self, method, path, body=None):
        headers = {"authorization": f"Bearer {self.key}"}
        response = self.pool.request(method, f"{self.url}/{path}", json=body, headers=headers, retries=False)
        assert response.status < 300, response.data
        return response.json() if response.data else None

    def __exit__(self, *_):
        self.pool.clear()
        super().__exit__()


class Addresses:
    """Of one party."""

    def __init__(self, tryton):
        self.call = tryton.call
        self.party = self.call("POST", "party.party?f=id", {"name": "Customers", "addresses": []})["id"]

    def records(self):
        listed = self.call("GET", "party.address?" + "&".join(f"f={field}" for field in FIELDS.values()))
        return [{"id": each["id"]} | {name: each[field] for name, field in FIELDS.items()} for each in listed]

    def create(self, values):
        self.call("POST", "party.address?f=id", {"party": self.party} | {FIELDS[n]: v for n, v in values.items()})

    def update(self, record, field, value):
        self.call("PUT", f"party.address/{record['id']}?f=id", {FIELDS[field]: value})

    def delete(self, record):
        self.call("DELETE", f"party.address/{record['id']}")


@pytest.mark.parametrize("keys", [BY_CODE, BY_ID], ids=["a shared code", "generated ids"])
def test_kills_lose_and_double_nothing(databases, postgres_dsn, tmp_path, keys):
    table = Table(postgres_dsn)
    if keys is BY_CODE:
        table.key_by_code()
    text = HUB_FILE.replace("ENTITY", keys[0]).replace("FLOW", keys[1]).replace("\n\n[", "\n[")
    with Tryton(databases.migrated("erp", "tryton")) as tryton:
        addresses = Addresses(tryton)
        variables = {"DSN": postgres_dsn, "ERP_URL": tryton.url, "ERP_KEY": tryton.key, "PARTY": str(addresses.party)}
        log = survive_kills(tmp_path, text, addresses, table, environment=variables)
    assert tryton.key not in log
