"""The pages and the periodic work that read workers, with a small and a large fleet."""

from django.contrib.auth.models import User
from django.core.management import call_command
from django.test import override_settings

from tests.bench.harness import Bench, Sample, execute, timed
from tests.support.fleets import create_fleet, prepare_readers

PAGES = ("overview", "sources", "list", "letter", "group", "preview")


@override_settings(ALLOWED_HOSTS=["*"])
def fleet_pages(bench: Bench) -> None:
    """Compare 1,000 live workers with 10. Each reports 500 routes, and has replaced a worker that has gone."""
    call_command("flush", interactive=False, verbosity=0)
    readers = prepare_readers(User.objects.create_superuser("bench"))
    totals = []
    for size in (10, round(1_000 * bench.scale)):
        create_fleet(size, variants=5, routes=500)
        execute("VACUUM ANALYZE")
        medians = {}
        for name, read in readers.items():
            read()
            samples = [Sample(timed(read) * 1_000) for _ in range(bench.repeats)]
            medians[name] = bench.report(f"{name}, {size:,} workers", "ms", samples)
        totals.append(sum(medians[name] for name in PAGES))
    small, large = totals
    bench.check("pages, large / small fleet", large / small, at_most=1.5)
