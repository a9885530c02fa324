"""A site of Django REST framework with django-oauth-toolkit.  It runs in their environment, on a port of loopback.

`/api/page/`, `/api/offset/` and `/api/cursor/` have the same customers, with the framework's three kinds of paging.
The variable OAUTH2_PROVIDER has that setting as JSON.
"""

import json
import os
import secrets
import sys
import threading
from collections import Counter
from datetime import timedelta
from urllib.parse import urlsplit

import django
from django.conf import settings
from serving import serve

DATABASE = urlsplit(sys.argv[1])
settings.configure(
    SECRET_KEY="of a test",
    ALLOWED_HOSTS=["127.0.0.1"],
    ROOT_URLCONF=__name__,
    USE_TZ=True,
    TIME_ZONE="UTC",
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "oauth2_provider", "rest_framework"],
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.sqlite3",
            "NAME": DATABASE.path,
            "OPTIONS": {"timeout": 60, "transaction_mode": "IMMEDIATE", "init_command": "PRAGMA journal_mode=WAL"},
        }
    },
    MIDDLEWARE=[f"{__name__}.counting"],
    OAUTH2_PROVIDER=json.loads(os.environ["OAUTH2_PROVIDER"]),
    REST_FRAMEWORK={
        "DEFAULT_AUTHENTICATION_CLASSES": ["oauth2_provider.contrib.rest_framework.OAuth2Authentication"],
        "DEFAULT_PERMISSION_CLASSES": ["oauth2_provider.contrib.rest_framework.TokenHasReadWriteScope"],
        "PAGE_SIZE": 10,
    },
    LOGGING={"version": 1, "disable_existing_loggers": True},
)
django.setup()

# ruff: noqa: E402
from django.contrib.auth.models import User
from django.core.management import call_command
from django.core.servers.basehttp import ThreadedWSGIServer, WSGIRequestHandler
from django.core.wsgi import get_wsgi_application
from django.db import connection, models
from django.urls import include, path
from django.utils import timezone
from oauth2_provider.models import AccessToken, Application, RefreshToken
from rest_framework import pagination, routers, serializers, throttling, viewsets

ANSWERS = Counter()  # by "api 200", "o 400" and so on


def counting(respond):
    def count(request):
        is_whole = len(request.body) == int(request.META.get("CONTENT_LENGTH") or 0)  # its sender may have been killed
        response = respond(request)
        ANSWERS[f"{request.path.split('/')[1]} {response.status_code if is_whole else 'cut off'}"] += 1
        return response

    return count


class Customer(models.Model):
    code = models.CharField(max_length=40, db_index=True)  # not unique, so that a repeated creation would show
    name = models.CharField(max_length=200)
    note = models.CharField(max_length=200)
    updated = models.DateTimeField(auto_now=True)

    class Meta:
        app_label = "shop"
        ordering = ("id",)


class CustomerSerializer(serializers.ModelSerializer):
    class Meta:
        model = Customer
        fields = "__all__"


class Throttle(throttling.SimpleRateThrottle):
    rate = None

    def get_rate(self):
        return None

    def get_cache_key(self, request, view):
        return "all"


class Customers(viewsets.ModelViewSet):
    serializer_class = CustomerSerializer
    throttle_classes = (Throttle,)

    def get_queryset(self):
        filters = {"code": "code", "since": "updated__gte"}
        asked = self.request.query_params
        return Customer.objects.filter(**{filters[name]: asked[name] for name in filters if name in asked})


class ByCursor(pagination.CursorPagination):
    ordering = "id"
    page_size_query_param = "page_size"


router = routers.SimpleRouter()
PAGINGS = {"page": pagination.PageNumberPagination, "offset": pagination.LimitOffsetPagination, "cursor": ByCursor}
for prefix, paging in PAGINGS.items():
    router.register(prefix, type(prefix, (Customers,), {"pagination_class": paging}), prefix)
urlpatterns = [path("o/", include("oauth2_provider.urls")), path("api/", include(router.urls))]


class Site:
    def start(self):
        """Returns the port."""
        call_command("migrate", verbosity=0)
        with connection.schema_editor() as editor:
            editor.create_model(Customer)
        self.user = User.objects.create(username="owner")
        for name, grant in ("machine", "client-credentials"), ("person", "authorization-code"):
            Application.objects.create(
                client_id=name, client_secret="client-secret", hash_client_secret=False, user=self.user,
                client_type="confidential", authorization_grant_type=grant,
            )  # fmt: skip
        server = ThreadedWSGIServer(("127.0.0.1", 0), WSGIRequestHandler)
        server.set_app(get_wsgi_application())
        threading.Thread(target=server.serve_forever, daemon=True).start()
        return server.server_port

    def log_in(self):
        """Returns the refresh token that a person's login would leave."""
        owners = {"user": self.user, "application": Application.objects.get(client_id="person")}
        expires = timezone.now() + timedelta(minutes=1)
        access = AccessToken.objects.create(token=secrets.token_hex(), scope="read write", expires=expires, **owners)
        family = secrets.token_hex(16)
        token = secrets.token_hex()
        RefreshToken.objects.create(token=token, access_token=access, token_family=family, **owners)
        return token

    def refresh_tokens(self):
        return list(RefreshToken.objects.order_by("id").values_list("token", flat=True))

    def answers(self):
        return dict(ANSWERS)

    def throttle(self, rate):
        """`rate` is like "5/s", or None."""
        Throttle.rate = rate

    def expire_access_tokens(self):
        AccessToken.objects.update(expires=timezone.now())

    def revoke(self):
        for token in RefreshToken.objects.filter(revoked=None):
            token.revoke()

    def records(self):
        return list(Customer.objects.values("id", "code", "name", "note"))

    def create(self, values):
        Customer.objects.create(**values)

    def update(self, record, field, value):
        Customer.objects.filter(id=record["id"]).update(**{field: value}, updated=timezone.now())

    def delete(self, record):
        Customer.objects.filter(id=record["id"]).delete()


serve(Site())
