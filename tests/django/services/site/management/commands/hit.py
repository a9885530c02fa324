from django.core.management import BaseCommand

from tests.django.services.site.urls import count


class Command(BaseCommand):
    help = "Counts some hits, as the site's workers do."

    def add_arguments(self, parser):
        parser.add_argument("times", type=int)

    def handle(self, times, **options):
        for _ in range(times):
            count("hits")
