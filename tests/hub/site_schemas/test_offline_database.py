"""One hub connects to an office and two branches, and the line to one of those is down during a migration."""

import pytest

from tests.hub.helpers import until
from tests.hub.site_schemas.absences import DIRECT, open_business
from tests.hub.site_schemas.test_files import rebuilt
from tests.hub.whole_databases.sites import numbered

pytestmark = pytest.mark.long
ITEMS = "code varchar(9) PRIMARY KEY, size varchar(9), fax varchar(9)"
CONVERSIONS = {
    "postgres": ["ALTER TABLE items ALTER size TYPE int USING size::int"],
    "mariadb": ["ALTER TABLE items MODIFY size int"],
    "sqlite": rebuilt("items", ITEMS.replace("size varchar(9)", "size int"), "*"),
}
USES = "SELECT code, place FROM uses JOIN coupons ON coupons.id = coupon ORDER BY place"


@pytest.mark.parametrize("kind", CONVERSIONS)
def test_the_others_follow_at_once_and_it_follows_on_its_return(request, kind):
    statements = [f"CREATE TABLE items ({ITEMS})", "INSERT INTO items VALUES ('tea', '10', '1')"]
    sites, everywhere = open_business(request, kind, DIRECT, statements, count=3)
    office, leeds, york = everywhere
    sites.have(everywhere, "SELECT code FROM items", [("tea",)])
    sites.come_to_rest()
    sites.go_away()

    office.run(*CONVERSIONS[kind])
    office.run("ALTER TABLE items DROP COLUMN fax", "ALTER TABLE items ADD stars int DEFAULT 3")
    office.run(
        f"CREATE TABLE coupons ({numbered(office)}, code varchar(9))",
        f"CREATE TABLE uses ({numbered(office)}, place varchar(9), coupon int REFERENCES coupons (id))",
        "INSERT INTO coupons (code) VALUES ('SPRING')",
    )
    sites.have([leeds], "SELECT code, size, stars FROM items", [("tea", 10, 3)])
    sites.have([leeds], "SELECT code FROM coupons", [("SPRING",)])
    leeds.run("UPDATE items SET size = 11", "INSERT INTO uses (place, coupon) SELECT 'Leeds', id FROM coupons")
    sites.have([office], USES, [("SPRING", "Leeds")])
    sites.have([office], "SELECT * FROM items", [("tea", 11, 3)])
    until(lambda: any("coupons" in each and "is not copied to" in each for each in map(str, sites.troubles())))

    sites.return_again()
    sites.have([york], USES, [("SPRING", "Leeds")])
    york.run("INSERT INTO uses (place, coupon) SELECT 'York', id FROM coupons")
    sites.have(everywhere, USES, [("SPRING", "Leeds"), ("SPRING", "York")])
    sites.have(everywhere, "SELECT * FROM items", [("tea", 11, 3)])
    sites.come_to_rest()
