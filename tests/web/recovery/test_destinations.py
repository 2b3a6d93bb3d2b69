"""Deciding and choosing a destination. `tests/system/connectors/` covers what the brokers then receive."""

import json

import pytest
from django.core.exceptions import ImproperlyConfigured, PermissionDenied, ValidationError
from django.core.management import CommandError, call_command
from django.db.models.fields.json import KT
from django.utils import timezone

from deadletters.base.filters.selection import Letters
from deadletters.connectors.base import Route
from deadletters.connectors.destinations import refresh
from deadletters.connectors.importing.storage import store_messages
from deadletters.connectors.registry import get_connector
from deadletters.groups.refingerprint import update_groups
from deadletters.letters import services
from deadletters.lifecycle.decisions import apply_policies, decide
from deadletters.models import DeadLetter, OperatorAction, RecoveryRun, RecoveryStatus
from deadletters.recovery import services as runs
from deadletters.recovery.dispatcher import dispatch_runs
from queues.db import execute
from queues.models import OutboxMessage
from tests.support.api import APIClient, get_invalid_fields
from tests.support.budgets import AMPLE_SECONDS
from tests.support.connectors import build_message, configure_memory_connector
from tests.support.factories import create_letter
from tests.support.html import get_form_data, get_text, select
from tests.support.protocol import RemoteWorker
from tests.support.runs import SINGLE_BATCH, reason_counts, start_run
from tests.support.scheduling import scan
from tests.support.urls import get_url
from tests.support.waiting import create_policy

pytestmark = pytest.mark.django_db

BROKERS = {
    "rabbitmq": ("deadletters.contrib.rabbitmq.RabbitMQConnector", {"url": "amqp://127.0.0.1:1//"}),
    "sqs": ("deadletters.contrib.sqs.SQSConnector", {}),
}


@pytest.fixture
def configure(settings):
    def configure(rules=None, broker="rabbitmq"):
        backend, options = BROKERS[broker]
        options = {
            **options,
            "queues": ["errors"],
            "known_queues": ["big"],
            "destinations": rules and {"errors": rules},
        }
        settings.DEADLETTERS = {"CONNECTORS": {"source": {"BACKEND": backend, "OPTIONS": options}}}
        get_connector("source")

    configure()
    return configure


def add_letter(destination=None, **fields):
    """Store a letter that failed in `destination`, unless it has another `route`."""
    fields.setdefault("route", Route(failed_in=destination or ""))
    message = build_message(destination=destination, imported_from="errors", **fields)
    return DeadLetter.objects.get(pk=store_messages(get_connector("source"), [message])[0].dead_letter_id)


def get_sent():
    return [row for (row,) in OutboxMessage.objects.order_by("position").values_list(KT("event_data__destination"))]


@pytest.mark.parametrize("broker", BROKERS)
@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, ["new"]),
        ({"unrecoverable_reason": "Its AMQP properties could not be decoded."}, []),
        ({"destination": "old", "route": Route(configured="old")}, ["new"]),
        ({"destination": "shipping"}, ["shipping"]),
        ({"destination": "shipping", "route": None}, ["shipping"]),
        ({"route": Route(type="ship.Pack")}, ["by-type"]),
        ({"headers": {"team": b"7"}}, ["by-header"]),
    ],
)
def test_letter_goes_where_it_failed_or_else_by_the_current_rules(configure, operator, broker, fields, expected):
    letter = add_letter(**fields)
    rules = [{"type": "ship.*", "queue": "by-type"}, {"headers": {"team": "7"}, "queue": "by-header"}, {"queue": "new"}]
    configure(rules, broker)

    services.recover(dead_letter_id=letter.pk, user=operator)

    assert get_sent() == expected


def test_choice_of_a_queue_clears_a_doubt_until_it_is_reset(configure, lead):
    route = Route(guess="old", doubt="It may have failed in another queue.")
    message = build_message(destination="old", route=route, warnings=route.warnings, imported_from="errors")
    (stored,) = store_messages(get_connector("source"), [message])

    for destination, warnings in [("big", []), ("", [route.doubt])]:
        services.choose_destination(dead_letter_id=stored.dead_letter_id, user=lead, destination=destination)
        assert DeadLetter.objects.get().get_warnings() == warnings


@pytest.mark.parametrize("rules", [5, {"a": "b"}, [{"type": "a"}], [{"queue": "a", "key": "b"}], ["a"]])
def test_invalid_rules_are_refused(configure, rules):
    with pytest.raises(ImproperlyConfigured, match="destinations"):
        configure(rules)


def test_nothing_goes_to_another_queue_than_was_shown(configure, page, operator):
    single, in_run = add_letter(), add_letter()
    configure("shown")
    response = page.get(single.get_absolute_url())
    assert "shown" in get_text(response, "[data-destination]")
    run_id = start_run(operator, Letters(ids=[in_run.pk]), SINGLE_BATCH)
    configure("other")

    url = get_url("letter_recover", single)
    assert page.post(url, get_form_data(response, f"form[action='{url}']")).status_code == 409
    dispatch_runs(AMPLE_SECONDS)

    assert (get_sent(), reason_counts(run_id)) == ([], {"changed": 1})


def test_choice_for_a_letter_is_checked_audited_and_removable(configure, client, lead):
    letter = add_letter("shipping")
    client.force_login(lead)
    url = get_url("letter_destination", letter)

    def choose(queue):
        response = client.post(url, get_form_data(client.get(url)) | {"destination": queue})
        return response.status_code, DeadLetter.objects.get().destination

    assert [choose("errors"), choose("big"), choose("")] == [(422, "shipping"), (302, "big"), (302, "shipping")]
    entry = OperatorAction.objects.get(action="choose_destination")
    assert entry.before == {"destination": "shipping"}
    assert entry.after == {"destination": "big"}


def test_choice_for_a_run_reaches_only_the_letters_that_it_sends(configure, client, lead, operator):
    letters = [add_letter(), add_letter("shipping"), add_letter(unrecoverable_reason="A part.")]
    held = add_letter("shipping")
    services.change_letter(dead_letter_id=held.pk, user=lead, action="hold")
    run = RecoveryRun.objects.get(pk=runs.prepare(user=lead, scope=Letters(ids=[each.pk for each in [*letters, held]])))
    client.force_login(lead)

    data = {"destination": "big", "row_version": run.row_version}
    assert "big" in get_text(client.post(get_url("run_destination", run), data, follow=True), ".run-facts")
    warning = get_text(client.get(run.get_absolute_url()), "[data-warning=rerouted]")
    assert "2 letters" in warning
    assert "shipping" in warning
    with pytest.raises(PermissionDenied):
        runs.start(user=operator, run_id=run.pk, plan=SINGLE_BATCH)
    runs.start(user=lead, run_id=run.pk, plan=SINGLE_BATCH)
    dispatch_runs(AMPLE_SECONDS)

    assert get_sent() == ["big", "big"]
    assert reason_counts(run.pk) == {"no_destination": 1, "held": 1}
    assert DeadLetter.objects.get(recovery_status=RecoveryStatus.HELD).destination == "shipping"


def test_choice_needs_one_source_that_has_queues(configure, lead):
    own = create_letter()
    for ids in ([own.pk], [own.pk, add_letter().pk]):
        with pytest.raises(ValidationError):
            runs.prepare(user=lead, scope=Letters(ids=ids), destination="big")


def test_choice_survives_another_failure_of_the_original(settings, lead):
    memory = configure_memory_connector(settings)
    memory.add(destination="big")
    services.choose_destination(dead_letter_id=memory.add(identity="a").pk, user=lead, destination="big")

    letter = memory.add(identity="a", failure_id="second")

    assert (letter.occurrence_count, letter.destination) == (2, "big")


@pytest.mark.parametrize("count", [1, 2])
def test_command_refuses_an_unknown_queue_and_a_user_who_may_not_edit(configure, lead, operator, count):
    arguments = ["dead_letters", "recover", *(str(add_letter().pk) for _ in range(count)), "--yes"]
    for user, queue in ((lead, "typo"), (operator, "big")):
        with pytest.raises(CommandError):
            call_command(*arguments, "--to", queue, "--as", user.username)
    assert (get_sent(), RecoveryRun.objects.count()) == ([], 0)

    call_command(*arguments, "--to", "big", "--as", "lea")
    dispatch_runs(AMPLE_SECONDS)

    assert get_sent() == ["big"] * count


def test_api_chooses_a_destination(configure):
    api, letter = APIClient("Leads"), add_letter()
    path = f"letters/{letter.pk}/recover/"

    assert api.post("runs/", {"letters": [str(letter.pk)], "destination": "big"}).json()["destination"] == "big"
    assert get_invalid_fields(api.post(path, {"destination": "typo"})) == ["destination"]
    assert APIClient("Operators").post(path, {"destination": "big"}).status_code == 403
    assert api.post(path, {"destination": "big"}).status_code == 202
    assert get_sent() == ["big"]


@pytest.mark.parametrize("is_consumed", [False, True])
def test_recovering_letter_warns_while_nobody_consumes_its_queue(admin_client, lead, is_consumed):
    worker = RemoteWorker()
    letter = worker.fail(message_format="celery")
    worker.beat(destinations=[letter.destination if is_consumed else "other"])
    assert services.recover(dead_letter_id=letter.pk, user=lead).is_sent

    response = admin_client.get(letter.get_absolute_url())

    notices = [notice.text for notice in select(response, "[data-destination-notice]")]
    assert any("Nobody consumes" in text for text in notices) is not is_consumed
    assert any("move an argument" in text for text in notices)  # `dead_letters recover` prints these after it has sent.
    assert not select(response, "[data-destination] a")


def test_refused_choice_names_the_action(lead):
    letter = RemoteWorker().fail()
    services.recover(dead_letter_id=letter.pk, user=lead)

    with pytest.raises(ValidationError, match="Choose destination"):
        services.choose_destination(dead_letter_id=letter.pk, user=lead, destination="")


@pytest.mark.parametrize(("code", "hold_reason"), [("terminal", None), ("operator", "refused")])
def test_corrected_configuration_releases_a_letter_that_the_broker_refused(configure, operator, code, hold_reason):
    letter = add_letter("old", route=Route(configured="old"))
    configure([{"queue": "old"}])
    services.recover(dead_letter_id=letter.pk, user=operator)
    OutboxMessage.objects.all().delete()
    execute("SELECT deadletters_refuse(%s, false)", [json.dumps([{"token_id": letter.tokens.get().pk, "code": code}])])

    configure([{"queue": "new"}])
    refresh(DeadLetter.objects.all())

    assert DeadLetter.objects.get().hold_reason == hold_reason
    assert get_sent() == []


def get_warning_codes():
    return [warning.code for warning in DeadLetter.objects.get().get_warning_details()]


def test_letter_may_not_return_from_a_destination_that_was_chosen_before_its_run(configure, lead):
    letter = add_letter("orders")
    services.choose_destination(dead_letter_id=letter.pk, user=lead, destination="big")

    start_run(lead, Letters(ids=[letter.pk]))
    dispatch_runs(AMPLE_SECONDS)

    assert get_warning_codes() == ["may_not_return"]


@pytest.mark.parametrize(("destination", "kind"), [("big", "needs_person"), ("orders", "automatic")])
def test_policy_leaves_a_letter_to_an_operator_if_it_may_not_return_from_its_destination(
    configure, lead, destination, kind
):
    letter = add_letter("orders")
    services.choose_destination(dead_letter_id=letter.pk, user=lead, destination=destination)
    create_policy(source="source", message_type="", first_delay_seconds=0)
    update_groups()
    apply_policies([letter.pk])

    scan()
    dispatch_runs(AMPLE_SECONDS)

    assert decide([letter.pk], now=timezone.now())[letter.pk].decision.kind == kind
    assert OutboxMessage.objects.exists() == (kind == "automatic")


@pytest.mark.parametrize(("destination", "codes"), [("big", ["may_not_return"]), ("orders", [])])
def test_letter_may_not_return_from_the_destination_of_its_run(configure, lead, destination, codes):
    run_id = runs.prepare(user=lead, scope=Letters(ids=[add_letter("orders").pk]), destination=destination)
    dispatch_runs(AMPLE_SECONDS)

    runs.start(user=lead, run_id=run_id, plan=SINGLE_BATCH, count=1, acknowledge_warnings=True)
    dispatch_runs(AMPLE_SECONDS)

    assert get_warning_codes() == codes
