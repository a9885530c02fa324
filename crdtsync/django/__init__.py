"""A cache backend for Django that keeps its entries in a shared directory. See docs/guide/web-services.md.

    CACHES = {"default": {"BACKEND": "crdtsync.django.Cache", "LOCATION": "/var/lib/shop/crdtsync"}}

- `cache` is Django's interface, blocking and for asyncio.
- `entries` says how an entry is stored, and makes a plan for each call.
- `plans` sends a plan's requests to the node, in either form.
- `stores` keeps one open store for each directory in a process.
"""

from crdtsync.django.cache import Cache

__all__ = ["Cache"]
