"""The triage pages use the twenty terms of the glossary, and none of the words that those have replaced."""

import re
from collections.abc import Iterable
from itertools import cycle
from pathlib import Path

import pytest
from django.utils import timezone

from deadletters.base.filters.letters import CAUSES
from deadletters.lifecycle.policies.defaults import DEFAULT_POLICIES
from deadletters.models import (
    Decision,
    Disposition,
    FailureGroup,
    GroupState,
    HoldReason,
    ItemState,
    RecoveryOutcome,
    RecoveryPolicy,
    RecoveryStatus,
    RunKind,
    RunState,
)
from deadletters.models.recovery import PolicyMode
from deadletters.models.run_reasons import ItemReason, PauseReason, StopReason
from deadletters.recovery.plan import Duplicates
from deadletters.recovery.waits import WaitKind
from deadletters.triage.groups import rollup
from tests.support import policy_forms
from tests.support.bulk import request_confirmation
from tests.support.factories import create_letter, create_run, create_user
from tests.support.protocol import RemoteWorker
from tests.support.pseudolanguage import ROOT, TextExtractor
from tests.support.urls import get_url

REPLACED = {
    r"decisions?|dispositions?": "the letter's status",
    r"retry now|(automatic|build) retr(y|ies)|retry on": "recovery",
    r"occurrences?|dead-letter(ed|ing)": "failure, failed",
    r"cycles?": "recovery",
    r"items?": "letter",
    r"windows?": "letters at a time",
    r"redelivered": "unconfirmed",
    r"withdr[ae]w\w*": "cancel",
    r"outcomes?": "result",
    r"receipts?": "confirmed",
    r"in.flight": "recovering",
    r"(?<!^)(?<!^copy )fingerprints?": "group, except under Identifiers",
    r"episodes?": "incident",
    r"generations?": "build",
    r"lanes?|handlers?|message types?": "task",
    r"gates?|probes?": "canary",
    r"schedulers?|scans?": "automatic recovery",
    r"drainers?": "worker",
    r"ongoing": "nothing",
    r"purg(e|es|ed|ing)": "delete",
    r"^cause(?=:?$)": "reason",
    r"(un)?acknowledg\w*": "read",
    r"fixed in": "resolved in",
}
"""A pattern for each word that has left the triage pages, and what to say instead."""

STORED_NAMES = re.compile("|".join(f"“{policy['name']}”" for policy in DEFAULT_POLICIES))
"""The names of the default policies are data, which administrators can edit."""


def find_replaced(texts: Iterable[object]) -> list[str]:
    """Return a line for each replaced word, with the text that has it."""
    lines = {" ".join(STORED_NAMES.sub("", str(text)).split()) for text in texts}
    return sorted(
        f"“{match[0]}” (say {instead}): {line}"
        for line in lines
        for pattern, instead in REPLACED.items()
        if (match := re.search(rf"\b(?:{pattern})\b", line, re.IGNORECASE))
    )


@pytest.fixture
def letters(db):
    """A letter in each status, some of which have failed more than once, and a Celery task."""
    letters = [
        create_letter(
            status=status,
            cause=cause,
            error=f"shop.Error{number % len(GroupState)}: no stock",
            occurrence_count=number % 3 + 1,
            subjects=[("order", "42")],
            dead_lettered_at=timezone.now(),
        )
        for number, (status, cause) in enumerate(zip(RecoveryStatus, cycle(CAUSES)))
    ]
    letters += [
        create_letter(operator_disposition=Disposition.RETRY_NOW),
        create_letter(status=RecoveryStatus.HELD, hold_reason=HoldReason.EXHAUSTED),
        RemoteWorker().fail(source_reason="worker_died"),
    ]
    rollup.roll_up()
    for group, state in zip(FailureGroup.objects.all(), cycle(GroupState)):
        FailureGroup.objects.filter(pk=group.pk).update(state=state, fixed_in_generation="build-2")
    return letters


def create_runs(letters):
    """Create a run in each state. Together they have each kind, and the running one has a letter in each state."""
    started = {"starts_at": timezone.now(), "started_at": timezone.now(), "generation": "build-2"}
    return [
        create_run(letters, state=state, kind=kind, states=list(ItemState) * (state == RunState.RUNNING), **started)
        for state, kind in zip(RunState, cycle(RunKind))
    ]


def open_overview(client, letters):
    create_runs(letters)
    return [client.get(get_url("overview"))]


def open_runs(client, letters):
    return [client.get(run.get_absolute_url()) for run in create_runs(letters)]


def open_run_list(client, letters):
    create_runs(letters)
    return [client.get(get_url("run_list"))]


def open_policy_pages(client, letters):
    policy = RecoveryPolicy.objects.get(name="any other reason")
    return [
        policy_forms.post(client, get_url("policy_add"), message_type="shop.*"),
        client.get(get_url("policy_edit", policy)),
        client.get(get_url("policy_delete", policy)),
    ]


PAGES = {
    "overview": open_overview,
    "search": lambda client, letters: [client.get(get_url("search"))],
    "letter list": lambda client, letters: [
        client.get(get_url("letter_list"), query) for query in ({}, {"status": "held"}, {"status": "redelivered"})
    ],
    "letter": lambda client, letters: [client.get(letter.get_absolute_url()) for letter in letters],
    "bulk confirmation": lambda client, letters: [
        request_confirmation(client, action, scope="everything") for action in ("hold", "give_up")
    ],
    "group list": lambda client, letters: [client.get(get_url("group_list"))],
    "group": lambda client, letters: [client.get(group.get_absolute_url()) for group in FailureGroup.objects.all()],
    "subjects": lambda client, letters: [client.get(get_url(name)) for name in ("subject_list", "subject_detail")],
    "run preview": lambda client, letters: [client.get(create_run(letters).get_absolute_url())],
    "run": open_runs,
    "run list": open_run_list,
    "policy list": lambda client, letters: [client.get(get_url("policy_list"))],
    "policy form": open_policy_pages,
}
"""Returns the responses of each kind of page."""


@pytest.mark.parametrize("name", PAGES)
def test_page_has_no_replaced_word(signed_in, letters, name):
    responses = PAGES[name](signed_in(create_user("lea", "Leads")), letters)

    assert {response.status_code for response in responses} == {200}
    lines = find_replaced(text for response in responses for text in TextExtractor(response.text).texts)
    assert not lines, "\n".join(lines)


def list_template_texts(path: Path) -> list[str]:
    """Return the texts that a template translates, without their variables and code."""
    source = path.read_text()
    texts = [text for _quote, text in re.findall(r"""(?:{% translate |\b_\()(["'])(.*?)\1""", source)]
    texts += re.findall(r"{% blocktranslate.*?%}(.*?){% endblocktranslate", source, re.DOTALL)
    return [re.sub(r"{{.*?}}|<code>.*?</code>|<.*?>", "…", text) for text in texts]


@pytest.mark.parametrize("folder", ["overview", "letters", "groups", "subjects", "recovery", "policies"])
def test_template_has_no_replaced_word(folder):
    """This reaches the branches for which the pages above have no data."""
    paths = (ROOT / "templates" / "deadletters" / folder).glob("*.html")
    texts = {path.name: list_template_texts(path) for path in paths}

    assert any(texts.values())
    lines = [f"{name}: {line}" for name in texts for line in find_replaced(texts[name])]
    assert not lines, "\n".join(lines)


@pytest.mark.parametrize(
    "choices",
    [
        *(RecoveryStatus, RecoveryOutcome, PolicyMode, Duplicates),
        *(RunKind, RunState, ItemState, WaitKind, StopReason, PauseReason, ItemReason),
    ],
)
def test_label_has_no_replaced_word(choices):
    assert find_replaced(choices.labels) == []


def test_sentence_of_a_wait_has_no_replaced_word():
    assert find_replaced(decision.general_sentence for decision in Decision) == []


def test_glossary_opens_with_twenty_terms():
    first_table = re.search(r"(?m)(^\|.*\n)+", (ROOT / "docs" / "reference" / "glossary.md").read_text())[0]
    _heading, _rule, *rows = first_table.splitlines()

    assert len(rows) == 20
    assert find_replaced(row.replace("or message type", "") for row in rows) == []
