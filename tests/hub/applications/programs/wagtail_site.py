"""A Wagtail site, in release 2 or 8.  Visitors and editors go through its views, and the rest uses its models."""

import sys
from urllib.parse import urlsplit

import django
import wagtail
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.test import Client
from django.urls import include, path
from serving import serve

CORE = "wagtail.core" if wagtail.VERSION < (3,) else "wagtail"
PARTS = "contrib.forms contrib.redirects embeds sites users documents images search admin"
urlpatterns = []


def configure(url):
    database = {"NAME": url.path[1:], "USER": url.username, "HOST": url.hostname, "PORT": url.port}
    processors = ["django.template.context_processors.request", "django.contrib.auth.context_processors.auth"]
    settings.configure(
        DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "ATOMIC_REQUESTS": True, **database}},
        INSTALLED_APPS=[
            *(f"wagtail.{name}" for name in PARTS.split()),
            *(CORE, "modelcluster", "taggit"),
            *(f"django.contrib.{name}" for name in ("auth", "contenttypes", "sessions", "messages", "postgres")),
        ],
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
            "django.contrib.messages.middleware.MessageMiddleware",
            "wagtail.contrib.redirects.middleware.RedirectMiddleware",
        ],
        TEMPLATES=[
            {
                "BACKEND": "django.template.backends.django.DjangoTemplates",
                "APP_DIRS": True,
                "OPTIONS": {"context_processors": processors},
            }
        ],
        CACHES={"default": {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}},
        EMAIL_BACKEND="django.core.mail.backends.dummy.EmailBackend",
        WAGTAILSEARCH_BACKENDS={"default": {"BACKEND": "wagtail.search.backends.database"}},
        WAGTAILADMIN_BASE_URL="http://testserver",
        WAGTAIL_SITE_NAME="Site",
        ALLOWED_HOSTS=["testserver"],
        ROOT_URLCONF=__name__,
        SECRET_KEY="the same on both sides",
        STATIC_URL="/static/",
        USE_TZ=True,
    )
    django.setup()


def objects(model):
    return apps.get_model(model)._default_manager


def page(slug):
    return objects("wagtailcore.Page").get(slug=slug)


def editor():
    return objects("auth.User").get(username="editor")


class Site:
    def migrate(self):
        call_command("migrate", verbosity=0, skip_checks=True)

    def check_migrations(self):
        """Ends the process if one is not applied."""
        call_command("migrate", check_unapplied=True, skip_checks=True)

    def set_up(self):
        """The editor's rights are those of a group, which the upgrade stores in another way."""
        objects("auth.User").create_user("editor").groups.add(objects("auth.Group").get(name="Moderators"))
        objects("wagtaildocs.Document").create(title="Prices", file="prices.txt").tags.add("money")
        objects("wagtailsearch.Query").create(query_string="prices").add_hit()

    def add_page(self, slug):
        """It is published, and has a later draft that waits for approval."""
        new = page("home").add_child(instance=apps.get_model("wagtailcore.Page")(title=slug, slug=slug, live=False))
        new.save_revision(user=editor(), log_action=True).publish()
        objects("wagtailredirects.Redirect").create(old_path=f"/old-{slug}", redirect_page=new)
        new = page(slug)
        new.title = f"{slug}, revised"
        new.save_revision(user=editor(), log_action=True)
        new.get_workflow().start(new, editor())

    def approve(self, slug):
        task = page(slug).current_workflow_task_state
        task.task.specific.on_action(task, editor(), "approve")

    def answers(self):
        """For each page: its title as a visitor and an editor see it, its revisions, and whether a search finds it."""
        if not urlpatterns:
            urlpatterns.extend([path("admin/", include("wagtail.admin.urls")), path("", include(f"{CORE}.urls"))])
        client, found = Client(), {}
        client.force_login(editor())
        for each in page("home").get_children():
            is_shown = each.title in client.get(f"/old-{each.slug}", follow=True).content.decode()
            draft = each.get_latest_revision().content["title"]
            is_editable = draft in client.get(f"/admin/pages/{each.pk}/edit/").content.decode()
            hits = [hit.slug for hit in objects("wagtailcore.Page").search(each.slug)]
            assert is_shown and is_editable and hits == [each.slug], (each.slug, is_shown, is_editable, hits)
            found[each.slug] = [each.title, draft, each.revisions.count()]
        return found


if __name__ == "__main__":
    configure(urlsplit(sys.argv[1]))
    serve(Site())
