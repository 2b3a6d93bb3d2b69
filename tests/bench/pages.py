"""The dashboard's response times with many letters, against the Django admin over as many django-celery-results rows.

A time covers one request through all middleware, using Django's test client.
"""

import json
import math
import re
import subprocess
import sys
from collections.abc import Iterator
from datetime import timedelta
from functools import partial
from random import Random
from string import ascii_lowercase
from urllib.parse import urlencode, urljoin

from bs4 import BeautifulSoup
from django.contrib.auth.models import User
from django.core.management import call_command
from django.test import Client
from django.urls import reverse
from django.utils import timezone

from deadletters.base.filters.pagination import Cursor
from deadletters.contrib.api.tokens import create_token
from deadletters.letters.search_index import update_index
from deadletters.models import (
    DeadLetter,
    DeadLetterSubject,
    FailureGroup,
    GroupFingerprint,
    ItemState,
    Note,
    OperatorAction,
    RecoveryRun,
    RunState,
)
from queues.db import fetch_all
from tests.bench import peers
from tests.bench.harness import Bench, Sample, execute, timed
from tests.bench.workers import ROOT
from tests.support.factories import create_letter, create_run
from tests.support.polls import Poll
from tests.support.seeding import seed_letters
from tests.support.seeding.views import fill_views

RARE_TEXT = "quartzwombat"
MAX_GROUPS = 2_000
REQUESTS_PER_REPEAT = 5
POLLED_PAGES = ("list", "overview", "groups", "group", "letter", "subjects", "subject", "runs", "queues")
RECORDED_RATIOS = {"overview": 2.6, "groups": 3.0, "group": 2.9, "subject": 2.8}
"""The times of pages against the list. Their profiles are flat, so they have guards instead of targets."""
STORAGE = """
SELECT sum(pg_total_relation_size(oid)), pg_total_relation_size('deadletters_search_entries')
  FROM pg_class WHERE relkind = 'r' AND relname ~ '^(wh|deadletters)_'
"""


def pages(bench: Bench) -> None:
    oldest = seed(bench.letters)
    report_storage(bench)
    client, reader = sign_in()
    urls = get_urls()
    errors = []
    if str(oldest.pk) not in client.get(urls["search, oldest letter"], follow=True).text:
        errors.append("The search does not find the oldest letter.")

    def measure(name: str, url: str, **headers: str) -> float:
        get = partial(client.get, url, headers=headers, follow=True)
        if (status := get().status_code) != 200:  # This request also warms the caches.
            errors.append(f"{url} returned status {status}.")
            return math.inf
        return bench.report(name, "ms", [Sample(timed(get) * 1_000) for _ in range(requests)])

    requests = bench.repeats * REQUESTS_PER_REPEAT
    times = {}
    for name, url in urls.items():
        times[name] = measure(name, url)
        for element_id, section_url in find_lazy_sections(client.get(url, follow=True).text):
            section = f"{name}: {section_url}"
            times[section] = measure(section, urljoin(url, section_url), hx_request="true", hx_trigger=element_id)

    measure_polls(bench, client, urls, times)

    token = create_token(user=reader, owner=reader, days=1)["token"]
    times["API list"] = measure("API list", reverse("deadletters_api:letter_list"), authorization=f"Bearer {token}")
    compare_with_list(bench, times)

    command = peers.get_command("admin_list", bench.letters, RARE_TEXT, bench.repeats)
    admin_times = json.loads(subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout)
    for name, milliseconds in admin_times.items():
        admin = bench.report(f"admin {name}", "ms", [Sample(value) for value in milliseconds])
        bench.check(f"admin / {name}", admin / times[name], at_least=15 if name == "list" else 10)

    url = f"{reverse('deadletters:affected_list')}?group={create_large_group(bench.letters // 10).pk}"
    if "data-limit" in client.get(url, headers={"hx-request": "true"}).text:
        errors.append("The affected subjects of the large group were not all counted.")
    affected = measure("affected subjects, large group", url, hx_request="true")
    bench.check("affected subjects, large group / list", affected / times["list"], at_most=10)
    assert not errors, errors  # Only now, because seeding takes too long to repeat for each broken page.


def compare_with_list(bench: Bench, times: dict[str, float]) -> None:
    """Check the time of each page against that of the list of letters."""
    for name in ("API list", "metrics"):
        bench.check(f"{name} / list", times[name] / times["list"], at_most=1)
    for name, recorded in RECORDED_RATIOS.items():
        bench.guard(f"{name} / list", times[name] / times["list"], recorded=recorded, is_cost=True)

    # Common attributes and affected subjects read many letters. They load separately and are exempt from the target.
    unguarded = [name for name in times if name not in RECORDED_RATIOS]
    ratios = {name: times[name] / times["list"] for name in unguarded if not re.search("attributes|affected", name)}
    slowest, *others = sorted(ratios, key=ratios.get, reverse=True)
    for name in [slowest, *(name for name in others if ratios[name] > 3)]:
        bench.check(f"{name} / list", ratios[name], at_most=3)


def measure_polls(bench: Bench, client: Client, urls: dict[str, str], times: dict[str, float]) -> None:
    """Compare each poll of a page, while nothing changes, with the page."""
    for name in POLLED_PAGES:
        document = BeautifulSoup(client.get(urls[name]).text, "html.parser")
        for element in document.select("[data-poll]"):
            poll, label = Poll(client, document, element), f"{name}: poll of {element['id']}"
            poll.send()  # The first poll learns the version.
            samples = [Sample(timed(poll.send) * 1_000) for _ in range(bench.repeats * REQUESTS_PER_REPEAT)]
            bench.check(f"{label} / page", bench.report(label, "ms", samples) / times[name], at_most=0.33)


def sign_in() -> tuple[Client, User]:
    client = Client(headers={"host": "localhost"}, raise_request_exception=False)
    reader, _is_new = User.objects.get_or_create(username="reader", is_superuser=True, is_staff=True)
    client.force_login(reader)
    return client, reader


def report_storage(bench: Bench) -> None:
    """Report the size of all tables and indexes, and of the stored views among them."""
    (sizes,), count = fetch_all(STORAGE, []), DeadLetter.objects.count()
    for name, size in zip(("storage per letter", "stored view per letter"), sizes, strict=True):
        bench.report(name, "bytes", [Sample(int(size) / count)])


def seed(count: int) -> DeadLetter:
    """Create letters, runs and audit entries. Return the oldest letter, which alone has RARE_TEXT."""
    call_command("flush", interactive=False, verbosity=0)
    groups = min(max(count // 100, 100), MAX_GROUPS)
    seed_letters(count=count, groups=groups, on_progress=lambda n: print(f"{n:,} letters", file=sys.stderr))
    print(f"Built the search index in {timed(fill_views):.1f} s", file=sys.stderr)
    newest_first = DeadLetter.objects.newest_first()
    failed_at = newest_first.last().dead_lettered_at - timedelta(days=1)
    oldest = create_letter(
        error=f"ValueError: unknown product {RARE_TEXT}",
        dead_lettered_at=failed_at,
    )

    now, letters = timezone.now(), list(newest_first[:60])
    for number in range(100):
        items = letters if number == 0 else letters[number % len(letters) :][:3]
        states = [ItemState.RECOVERED] * len(items)
        create_run(items, states=states, state=RunState.FINISHED, created_at=now - timedelta(hours=number))
    OperatorAction.objects.bulk_create(
        OperatorAction(
            actor=f"operator-{number % 9}",
            action="triage",
            dead_letter_id=letters[number % len(letters)].pk,
            at=now - timedelta(minutes=number),
            fixed_before={"owner": None},
            fixed_after={"owner": f"operator-{number % 7}"},
            fixed_reason="Reported to the bank.",
        )
        for number in range(5_000)
    )
    seed_notes(count // 10)
    update_index(seconds=600)
    execute("VACUUM ANALYZE")
    return oldest


def seed_notes(count: int) -> None:
    """Add a note of 12 words to each of `count` letters. All notes have the word "refund"."""
    random = Random(1)
    words = ["".join(random.choices(ascii_lowercase, k=random.randint(3, 9))) for _ in range(5_000)]
    letters = DeadLetter.objects.order_by("source_id").values_list("pk", "dead_lettered_at")[:count]
    notes = (
        Note(dead_letter_id=pk, text=" ".join(["refund", *random.choices(words, k=11)]), author="ada", written_at=at)
        for pk, at in letters
    )
    Note.objects.bulk_create(notes, batch_size=5_000)


def create_large_group(count: int) -> FailureGroup:
    """Move `count` letters, spread over the whole table, to one group."""
    fingerprint = GroupFingerprint.objects.order_by("-group__letters")[0]
    key = {"error_fingerprint": fingerprint.fingerprint, "error_fingerprint_version": fingerprint.version}
    others = DeadLetter.objects.exclude(**key).order_by("source_id").values("pk")
    missing = max(count - DeadLetter.objects.filter(**key).count(), 0)
    DeadLetter.objects.filter(pk__in=others[:missing]).update(**key)
    execute("VACUUM ANALYZE")
    return fingerprint.group


def get_urls() -> dict[str, str]:
    def url(name: str, *args: object, **query: object) -> str:
        return f"{reverse(f'deadletters:{name}', args=args)}?{urlencode(query)}"

    letters = DeadLetter.objects.newest_first()
    letter, deep_letter = letters[100], letters[letters.count() * 9 // 10]
    group = FailureGroup.objects.order_by("-last_seen_at")[10]
    subject = DeadLetterSubject.objects.filter(dead_letter__in=letters[100:200], type="order").first()
    return {
        "list": url("letter_list"),
        "list, deep page": url("letter_list", after=Cursor(at=deep_letter.dead_lettered_at, id=deep_letter.pk)),
        "list, held": url("letter_list", status="held"),
        "list, type": url("letter_list", type=letter.message_type),
        "list, reason": url("letter_list", reason="transport_exception"),
        "list, source": url("letter_list", source="outbox"),
        "list, last day": url("letter_list", since="24h"),
        "list, group": url("letter_list", group=group.pk),
        "list, subject": url("letter_list", subject=f"{subject.type}:{subject.id}"),
        "search, oldest letter": url("letter_list", q=RARE_TEXT),
        "search, common text": url("letter_list", q="timeout"),
        "search, ID": url("letter_list", q=letter.pk),
        "header search, oldest letter": url("search", q=RARE_TEXT),
        "header search, no match": url("search", q="zq-77 wombatless"),
        "header search, common word of notes": url("search", q="refund"),
        "newest notes": url("search"),
        "overview": url("overview"),
        "groups": url("group_list"),
        "groups, search": url("group_list", q="timeout"),
        "group": url("group_detail", group.pk),
        "letter": url("letter_detail", letter.pk),
        "subjects": url("subject_list"),
        "subjects, last failure": url("subject_list", sort="last_seen"),
        "subjects, type": url("subject_list", type="order"),
        "subjects, search": url("subject_list", q="10", sort="last_seen"),
        "list, no subject": url("letter_list", subject="-"),
        "subject": url("subject_detail", type=subject.type, id=subject.id),
        "runs": url("run_list"),
        "run": url("run_detail", RecoveryRun.objects.latest("created_at").pk),
        "queues": url("queue_overview"),
        "audit log": url("audit_list"),
        "metrics": url("metrics"),
    }


def find_lazy_sections(html: str) -> Iterator[tuple[str, str]]:
    """Yield the ID and URL of each element that htmx loads as soon as the page has loaded."""
    for element in BeautifulSoup(html, "html.parser").select("[hx-get][hx-trigger*=load]"):
        yield element.get("id", ""), element["hx-get"]
