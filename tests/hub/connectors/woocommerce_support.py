"""What the WooCommerce tests share: a client, a receiver of webhooks, and the recordings of a real shop."""

import json
from pathlib import Path

from crdtsync.hub.connectors.woocommerce.api import Api
from crdtsync.hub.connectors.woocommerce.settings import Settings
from crdtsync.testing.webhooks import Response, StandIn
from tests.hub.servers import sample


class Receiver(StandIn):
    def __init__(self):
        super().__init__()
        self.requests = []

    def handle(self, request):
        self.requests.append(request)
        return Response()


def client(settings):
    return Api(Settings(**{key: value for key, value in settings.items() if key != "type"}), Path())


def recording(name):
    return json.loads(sample(f"woocommerce/recorded/{name}.json").read_text())
