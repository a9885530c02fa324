"""A firm's books in Django Ledger 0.7 or 0.8.  `SITE` in the environment is the prefix of its document numbers."""

import os
import sys
from decimal import Decimal
from urllib.parse import urlsplit

import django
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import connection
from django.db.migrations.executor import MigrationExecutor
from serving import serve

PREFIXES = {"JE": "JE", "INVOICE": "I", "CUSTOMER": "C", "PRODUCT": "IPR"}


def configure(url):
    database = {"NAME": url.path[1:], "USER": url.username, "HOST": url.hostname, "PORT": url.port}
    site = os.environ.get("SITE", "")
    settings.configure(
        DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **database}},
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django_ledger"],
        SECRET_KEY="the same at both sites",
        USE_TZ=True,
        TIME_ZONE="UTC",
        **{f"DJANGO_LEDGER_{name}_NUMBER_PREFIX": site + prefix for name, prefix in PREFIXES.items()},
    )
    django.setup()


def objects(name):
    return apps.get_model("django_ledger", f"{name}Model").objects


class Books:
    """An invoice is known by its name, which is that of its ledger."""

    def migrate(self):
        call_command("migrate", verbosity=0, skip_checks=True)

    def pending(self):
        executor = MigrationExecutor(connection)
        return len(executor.migration_plan(executor.loader.graph.leaf_nodes()))

    def set_up(self):
        from django.contrib.auth.models import User

        owner = User.objects.create(username="owner")
        firm = objects("Entity").model.create_entity("Acme", use_accrual_method=True, admin=owner, fy_start_month=1)
        firm.create_chart_of_accounts(assign_as_default=True, commit=True)
        firm.populate_default_coa(activate_accounts=True)
        firm.create_uom("hour", "h")

    @property
    def firm(self):
        return objects("Entity").get()

    def hire(self, name):
        """Add a clerk, who is one of the few rows with a generated id."""
        from django.contrib.auth.models import User

        self.firm.managers.add(User.objects.create(username=name))

    def add_customer(self, name):
        self.firm.create_customer({"customer_name": name, "description": "new"})

    def change_customer(self, name, description):
        customer = objects("Customer").get(customer_name=name)
        customer.description = description
        customer.save()

    def add_service(self, name):
        self.firm.create_item_service(name, objects("UnitOfMeasure").get())

    def invoice(self, name, customer, service, hours):
        firm = self.firm
        invoice = firm.create_invoice(objects("Customer").get(customer_name=customer), "net_30", ledger_name=name)
        line = {"unit_cost": 50, "quantity": hours, "total_amount": None}
        invoice.migrate_itemtxs({objects("Item").get(name=service).item_number: line}, "replace", commit=True)
        invoice.mark_as_review(commit=True)
        invoice.mark_as_approved(firm.slug, firm.admin, commit=True)

    def pay(self, name, amount):
        objects("Invoice").get(ledger__name=name).make_payment(Decimal(amount), commit=True)

    def answers(self):
        """Return what an accountant would look at, without the numbers of the documents."""
        digest = self.firm.digest(entity_slug=self.firm.slug).get_io_data()
        amounts = (f"amount_{name}" for name in ("due", "paid", "receivable", "earned", "unearned"))
        invoices = objects("Invoice").values_list("ledger__name", "customer__customer_name", "invoice_status", *amounts)
        return {
            "balances": {account["name"]: account["balance"] for account in digest["accounts"]},
            "invoices": sorted(invoices),
            "customers": sorted(objects("Customer").values_list("customer_name", "description")),
            "clerks": sorted(self.firm.managers.values_list("username", flat=True)),
        }

    def numbers(self):
        kinds = {"Invoice": "invoice", "JournalEntry": "je", "Customer": "customer", "Item": "item"}
        columns = (objects(model).values_list(f"{name}_number", flat=True) for model, name in kinds.items())
        return sorted(number for column in columns for number in column)


configure(urlsplit(sys.argv[1]))
serve(Books())
