"""The list of policies: their order, and what each has done."""

from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

import pytest
from django.contrib.auth.models import Group, Permission
from django.db import connection

from deadletters.audit.descriptions import describe
from deadletters.lifecycle import policy_updates
from deadletters.models import OperatorAction, RecoveryPolicy, SourceLimit
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.policies import services
from deadletters.recovery.policies.preview import count_sends
from queues.db import fetch_value
from tests.support.budgets import AMPLE_SECONDS
from tests.support.clock import advance
from tests.support.factories import create_user
from tests.support.html import get_form_data, get_text, select
from tests.support.policy_forms import submit
from tests.support.protocol import RemoteWorker, receipt
from tests.support.scheduling import refreshed, scan
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db


@pytest.fixture
def client(signed_in):
    return signed_in(create_user("lea", "Leads"))


def create(name, **fields):
    return RecoveryPolicy.objects.create(name=name, **{"message_type": name} | fields)


def list_names():
    return list(RecoveryPolicy.objects.filter(is_default=False).values_list("name", flat=True))


def open_list(client):
    return get_form_data(client.get(get_url("policy_list")), "#policies")


def move(client, name, direction, page=None):
    url = get_url("policy_move", RecoveryPolicy.objects.get(name=name))
    return client.post(url, (page or open_list(client)) | {"direction": direction})


def send_due():
    policy_updates.process_updates(seconds=AMPLE_SECONDS)
    advance(minutes=2)
    scan()
    dispatch_runs(AMPLE_SECONDS)


def test_viewer_sees_the_list_in_order_followed_by_the_defaults(signed_in, viewer):
    second, first = create("second", position=2), create("first", position=1)

    response = signed_in(viewer).get(get_url("policy_list"))

    assert [row["id"] for row in select(response, "#policies tbody tr")] == [
        f"policy-{first.pk}",
        f"policy-{second.pk}",
    ]
    assert len(select(response, "#default-policies tbody tr")) == RecoveryPolicy.objects.filter(is_default=True).count()
    assert not select(response, "details .policy-table")
    assert not select(response, "[data-hidden]")
    assert not select(response, ".policy-actions > *")


@pytest.mark.parametrize(
    ("fields", "sentence"),
    [
        ({"error_class": "bank.Busy", "error_code": "503"}, "Recover Busy [503] of shop.Pay up to 10 times"),
        ({"source": "billing", "mode": "manual"}, "Recover failures of shop.Pay in billing manually"),
        ({"cause": "terminal", "max_recoveries": 0}, "Hold failures of shop.Pay (terminal) without a recovery"),
        ({"cause": "terminal", "is_default": True}, "Recover failures of shop.Pay (terminal) up to 10 times"),
    ],
)
def test_policy_is_a_sentence_that_names_its_selectors(client, fields, sentence):
    policy = create("shop.Pay", **fields)

    response = client.get(get_url("policy_list"))

    assert get_text(response, f"#policy-{policy.pk} .policy-sentence") == sentence
    assert "Recover connection errors up to 10 times" in get_text(response, "#default-policies")


def test_new_policy_is_placed_by_its_mode(client):
    for pattern, mode in [("shop.*", "recover"), ("*.charge", "manual"), ("mail.*", "recover"), ("mail.a", "recover")]:
        submit(client, get_url("policy_add"), name=pattern, message_type=pattern, mode=mode)
    submit(client, get_url("policy_add"), name="hidden", message_type="shop.charge")

    assert list_names() == ["*.charge", "shop.*", "mail.a", "mail.*", "hidden"]


@pytest.mark.parametrize(
    ("earlier", "later", "is_hidden"),
    [
        ({"message_type": "shop.*"}, {"message_type": "shop.a*"}, True),
        ({"message_type": "shop.a*"}, {"message_type": "shop.*"}, False),
        ({"source": "billing"}, {}, False),
        ({"error_class": "OSError"}, {"source": "billing"}, False),
        ({}, {"source": "billing", "mode": "manual"}, False),
        ({}, {"source": "billing", "cause": "terminal"}, False),
        ({"cause": "imported"}, {"source": "billing"}, True),
        ({"error_code": "1"}, {"source": "billing", "error_code": "1", "mode": "repeat"}, False),
    ],
)
def test_list_marks_a_policy_that_never_applies(client, earlier, later, is_hidden):
    create("earlier", **{"message_type": "a"} | earlier)
    policy = create("later", **{"message_type": "a"} | later)

    assert bool(select(client.get(get_url("policy_list")), f"#policy-{policy.pk} [data-hidden]")) == is_hidden


def test_sends_count_for_the_policy_that_made_them(client):
    worker, policy = RemoteWorker(), create("billing.*")
    worker.fail()
    send_due()
    worker.send(receipt(worker.claim()[0]["token"]))
    worker.fail(id="open")
    later = create("billing.charge", position=-1, mode="manual")

    response = client.get(get_url("policy_list"))

    assert get_text(response, f"#policy-{policy.pk} [data-activity]") == "1 sent All recovered"
    assert get_text(response, f"#policy-{later.pk} [data-activity]") == "No recoveries"
    assert get_text(response, f"#policy-{later.pk} [data-open]") == "1"
    advance(days=8)
    assert get_text(client.get(get_url("policy_list")), f"#policy-{policy.pk} [data-activity]") == "No recoveries"


def test_move_cancels_recoveries_and_moving_back_sends_them(client):
    worker, policy = RemoteWorker(), create("billing.*")
    create("*.charge", mode="manual")
    letter = worker.fail()
    send_due()

    move(client, "*.charge", "up")

    response = client.get(get_url("policy_list"))
    assert "Cancelled 1 recovery" in get_text(response, ".messages")
    assert get_text(response, f"#policy-{policy.pk} [data-activity]") == "No recoveries"
    entry = OperatorAction.objects.get(action="policy_moved")
    assert describe(entry) == "Moved the policy “*.charge” above “billing.*”, 1 recovery cancelled"
    assert worker.claim() == []
    move(client, "*.charge", "down")
    policy_updates.process_updates(seconds=AMPLE_SECONDS)
    assert refreshed(letter).next_recovery_at


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ("b up", "d up", "badc"),
        ("b up", "b up", "bacd"),
        ("b up", "a down", "bacd"),
        ("b up", "c up", "cbad"),
        ("c up", "b up", "cbad"),
        ("a up", "d down", "abcd"),
    ],
)
def test_two_moves_from_the_same_page_both_hold(client, first, second, expected):
    for name in "abcd":
        create(name)
    page = open_list(client)

    move(client, *first.split(), page)
    move(client, *second.split(), page)

    assert "".join(list_names()) == expected


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_concurrent_moves_lose_no_change():
    user, policies, barrier = create_user("lea", "Leads"), [create(name) for name in "abcdef"], Barrier(3)

    def move_up(policy):
        barrier.wait()
        try:
            services.move_policy(policy.pk, is_up=True, user=user)
        finally:
            connection.close()

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(move_up, policies[1::2]))

    assert "".join(list_names()) == "badcfe"


def test_defaults_do_not_move(client):
    create("ours")
    before = list(RecoveryPolicy.objects.all())

    move(client, "transport failed", "up")
    move(client, "ours", "down")

    assert list(RecoveryPolicy.objects.all()) == before


def test_limited_user_moves_only_the_policies_of_their_sources(client):
    SourceLimit.objects.create(auth_group_id=Group.objects.get(name="Deadletters Leads").pk, sources=["billing"])
    create("all"), create("own", source="billing")

    assert move(client, "all", "down").status_code == 403
    assert move(client, "own", "up").status_code == 302


def test_move_that_may_send_more_needs_the_permission_to_add(signed_in, operator):
    operator.user_permissions.add(Permission.objects.get(codename="change_recoverypolicy"))
    create("automatic"), create("manual", mode="manual")
    client = signed_in(operator)

    assert move(client, "manual", "up").status_code == 302
    assert move(client, "manual", "down").status_code == 403


@pytest.mark.parametrize(("jitter", "id_end"), [(0.5, "00000000"), (1, "ffffffff")])
@pytest.mark.parametrize("first_delay", [60, 900, 3 * 3600])
def test_preview_uses_the_delays_of_the_schedule(first_delay, jitter, id_end):
    sends = count_sends(RecoveryPolicy(first_delay_seconds=first_delay), jitter)
    sql = """
        SELECT sum(extract(epoch FROM deadletters_get_due_at(%s::uuid, now(), %s::integer, n) - now()))::float8
          FROM generate_series(0, %s::integer - 1) n
    """

    assert sends.seconds == pytest.approx(fetch_value(sql, [id_end.zfill(32), first_delay, sends.times]))
