"""A hub file that maps every amount of an order, and its stages without threads."""

import json
from decimal import Decimal

import crdtsync.hub
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.store import state

# By entity: its list, its other fields, and its amounts.
PARTS = {
    "order": (None, "status", "total subtotal discount fee_total shipping tax refunded"),
    "line": ("order.lines", "order_id sku quantity", "price subtotal discount total tax"),
    "discount": ("order.discounts", "order_id code title", "amount shipping"),
    "fee": ("order.fees", "order_id title", "amount tax"),
    "refund": ("order.refunds", "order_id", "amount tax shipping"),
    "refund_line": (["order.refunds", "lines"], "refund_id line_id quantity", "total tax"),
}
PARENTS = {"order_id": "order", "refund_id": "refund", "line_id": "line"}


def hub_file(settings, without=(), more=""):
    """`without` names entities, and fields as "entity.field".  `more` is added to the flow of the lines."""
    text = "[systems.shop]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())
    for entity, (each, others, amounts) in PARTS.items():
        if entity in without:
            continue
        fields = dict.fromkeys(others.split(), "{}") | dict.fromkeys(amounts.split(), '{ type = "decimal" }')
        listed = ", ".join(f"{name} = {spec}" for name, spec in fields.items() if f"{entity}.{name}" not in without)
        keys = ", ".join(f'{name} = "{parent}"' for name, parent in PARENTS.items() if name in fields)
        text += f'[entities.{entity}]\nids = "local"\nfields = {{ {listed} }}\nforeign_keys = {{ {keys} }}\n'
        text += f'[[flows]]\nsystem = "shop"\nentity = "{entity}"\ndirection = "in"\nall_amounts = true\n'
        text += f"each = {json.dumps(each)}\n" if each else 'resource = "orders"\n'
        text += f"{more}\n" * (entity == "line")
    return text


def records(node, entity, *names):
    found = [item.value for item in node.items(f"{entity}:")]
    return [tuple(each.get(name) for name in names) for each in found] if names else found


def amounts(*texts):
    return tuple(map(Decimal, texts))


class Books:
    def __init__(self, node, settings, **options):
        self.node, self.config = (
            node,
            crdtsync.hub.parse('[hub]\nlisten = "127.0.0.1:0"\n' + hub_file(settings, **options)),
        )
        self.pipeline, self.connector = Pipeline(node, self.config), new_connector(self.config, "shop")
        self._intake = Intake(self.pipeline, "shop")

    def take(self, events):
        self._intake.apply(list(events), Origin("inbox", 1_800_000_000))

    def scan(self):
        self.take(event for page in self.connector.scan(self.config.flows[0], None) for event in page.events)

    def letters(self):
        return [row for _, row in self.pipeline.state.rows.items(state.DEAD_LETTERS)]

    def assert_adds_up(self, id):
        """By the stored records alone."""
        key = f"shop-{id}"
        order = self.node.get(f"order:{key}")

        def total(entity, name):
            return sum(each[name] for each in records(self.node, entity) if each["order_id"] == key)

        rest = total("fee", "amount") + order["shipping"] + order["tax"]
        assert order["total"] == total("line", "total") + rest
        assert order["total"] == total("line", "subtotal") - total("discount", "amount") + rest
        sums = total("line", "subtotal"), total("discount", "amount"), total("fee", "amount"), total("refund", "amount")
        assert sums == (order["subtotal"], order["discount"], order["fee_total"], order["refunded"])
        assert self.letters() == []
