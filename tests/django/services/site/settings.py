from tests.django.services import directory, node_settings

SECRET_KEY = "test"
ALLOWED_HOSTS = ["127.0.0.1"]
ROOT_URLCONF = "tests.django.services.site.urls"
INSTALLED_APPS = ["tests.django.services.site"]
MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware"]
SESSION_ENGINE = "django.contrib.sessions.backends.cache"
CACHES = {"default": {"BACKEND": "crdtsync.django.Cache", "LOCATION": directory(), "OPTIONS": node_settings()}}
DEBUG_PROPAGATE_EXCEPTIONS = True  # so that gunicorn logs them
