"""`python -m crdtsync.testing.woocommerce`: a stand-in with three products, and commands to act in it."""

from __future__ import annotations

import argparse
import shlex
import sys
import threading
from contextlib import suppress
from decimal import Decimal

from crdtsync.support.portable.waits import wait_until
from crdtsync.testing.woocommerce import WooCommerceStandIn

COMMANDS = "Commands: list | sell SKU QUANTITY | cancel ORDER | price SKU PRICE | title SKU TITLE | delete SKU"


def act(shop: WooCommerceStandIn, line: str) -> None:
    match shlex.split(line):
        case ["list"]:
            for sku, item in shop.products().items():
                print(f"{sku}  {item['title']}  price {item['price']}  stock {item['stock']}")
        case ["sell", sku, quantity]:
            print("order", shop.sell({sku: int(quantity)}))
        case ["cancel", order]:
            shop.cancel(int(order))
        case ["price", sku, price]:
            shop.edit(sku, price=Decimal(price))
        case ["title", sku, *title]:
            shop.edit(sku, title=" ".join(title))
        case ["delete", sku]:
            shop.delete(sku)
        case _:
            print(COMMANDS)


def main() -> None:
    parser = argparse.ArgumentParser("python -m crdtsync.testing.woocommerce", description="A WooCommerce stand-in.")
    parser.add_argument("--port", type=int, default=0, help="the port on 127.0.0.1 (default: a free one)")
    parser.add_argument("--webhook-url", help="for example http://127.0.0.1:7430/hooks/woo")
    parser.add_argument("--key", default="", help="the API key (default: a random one)")
    parser.add_argument("--key-secret", default="", help="its secret (default: a random one)")
    arguments = parser.parse_args()
    try:
        shop = WooCommerceStandIn(port=arguments.port, key=arguments.key, key_secret=arguments.key_secret)
    except (OSError, OverflowError) as error:
        parser.error(f"cannot listen on port {arguments.port}: {error}")
    with shop, suppress(KeyboardInterrupt):
        for sku, title, price in (("TEA", "Green tea", "4.50"), ("MUG", "Mug", "9.00"), ("POT", "Teapot", "24.00")):
            shop.add_product(sku, title, price, 100)
        shop.webhook_url = arguments.webhook_url
        print("[systems.woo]", *(f'{key} = "{value}"' for key, value in shop.settings.items()), sep="\n")
        print(f"\n# {COMMANDS}.  Ctrl-C stops.", flush=True)
        for line in sys.stdin:
            try:
                act(shop, line)
            except KeyError as error:
                print(f"The shop has no SKU or order {error}.")
            except (ValueError, ArithmeticError):
                print(COMMANDS)
            sys.stdout.flush()
        wait_until(threading.Event().wait, None)  # without input, as in the background, go on serving


if __name__ == "__main__":
    main()
