"""From a host project's admin to the failures of its objects, and back."""

import json
import secrets

import pytest
from django.contrib import admin
from django.contrib.auth.models import Group, Permission, User
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import path, reverse

from deadletters.admin_mixins import FailuresMixin
from deadletters.groups import rollup
from deadletters.models import DeadLetter, RecoveryStatus
from deadletters.shortcuts import get_subject_url
from queues import Subject, attributed, handles, send, testing
from tests.support import shop_admin
from tests.support.admin_rows import admin_url
from tests.support.factories import create_letter, create_user
from tests.support.html import get_links, get_text, select, select_one
from tests.support.locking import lock_table
from tests.support.queued import from_now
from tests.support.rows import insert_row

pytestmark = [pytest.mark.django_db, pytest.mark.urls("tests.support.shop_admin")]

LIST_URL = "/shop/auth/user/"
NO_FAILURES = "No unresolved letters or retrying messages"
urlpatterns = [path("shop/", shop_admin.site.urls)]
"""For a host that serves its admin without the dashboard."""


def create_clerk(name, group=None):
    user = create_user(name, group, is_staff=True)
    codenames = ["add_user", "change_user", "view_group"]
    user.user_permissions.set(Permission.objects.filter(codename__in=codenames))
    return user


@pytest.fixture
def clerk(signed_in):
    return signed_in(create_clerk("clerk", "Viewers"))


@pytest.fixture
def customer():
    user = User.objects.create(username="ada")
    create_letter(subjects=[("customer", str(user.pk))])
    return user


def get_cell(response, user):
    return select_one(response, f'tr:has(a[href^="{LIST_URL}{user.pk}/"]) .field-failures')


def queue_message(table, subject_id, **columns):
    detail = json.dumps({"subjects": [{"type": "customer", "id": str(subject_id)}]})
    insert_row(table, failure_detail=detail, **columns)


def test_column_counts_unfinished_letters_and_retrying_messages(clerk, customer):
    rollup.roll_up()  # The letters that follow are not rolled up yet.
    for status in RecoveryStatus:
        create_letter(subjects=[("customer", str(customer.pk))], status=status)
    for table in ("wh_inbox", "wh_outbox", "wh_perspective_events"):
        queue_message(table, customer.pk, failing_since=from_now())
    queue_message("wh_inbox", customer.pk)
    other = User.objects.create(username="bob")
    create_letter(subjects=[("order", str(other.pk)), ("customer", f"{other.pk}0")])
    create_letter(subjects=[("customer", str(other.pk))], status=RecoveryStatus.RECOVERED)

    response = clerk.get(LIST_URL)

    assert get_text(get_cell(response, customer)) == "2 open, 1 recovering, 1 held, 3 retrying"
    assert get_links(get_cell(response, customer)) == [get_subject_url("customer", customer.pk)]
    assert get_text(get_cell(response, other)) == "-"


def test_first_failed_attempt_shows_on_the_objects_page(clerk, handlers):
    user = User.objects.create(username="ada")
    url = f"{LIST_URL}{user.pk}/change/"
    assert get_text(clerk.get(url), ".deadletters-failures") == NO_FAILURES

    @handles("shop.Welcome")
    def welcome(message):
        with attributed(Subject("customer", message.payload)):
            raise KeyError("name")

    send("shop.Welcome", user.pk)
    testing.drain()

    response = clerk.get(url)
    assert get_text(response, ".deadletters-failures") == "1 retrying"
    assert "shop.Welcome" in get_text(clerk.get(get_links(response, ".deadletters-failures")[0]), "main")


def test_object_with_a_delayed_message_is_only_said_to_have_no_failures(clerk):
    user = User.objects.create(username="ada")
    queue_message("wh_inbox", user.pk, scheduled_for=from_now(hours=1))

    assert get_text(clerk.get(f"{LIST_URL}{user.pk}/change/"), ".deadletters-failures") == NO_FAILURES


def test_forms_of_the_host_keep_working(clerk, customer):
    url = f"{LIST_URL}{customer.pk}/change/"

    assert get_text(clerk.post(url, {"username": ""}), ".deadletters-failures") == "1 open"
    assert clerk.post(url, {"username": "ada", "first_name": "Ada"}).status_code == 302
    assert User.objects.get(pk=customer.pk).first_name == "Ada"
    assert not select(clerk.get(f"{LIST_URL}add/"), ".field-failures")


def test_user_without_the_dashboards_permission_sees_nothing(signed_in, customer):
    client = signed_in(create_clerk("outsider"))

    for url in (LIST_URL, f"{LIST_URL}{customer.pk}/change/"):
        response = client.get(url)
        assert response.status_code == 200
        assert not select(response, ".field-failures, .column-failures")


def test_list_of_100_objects_gets_few_more_statements(clerk, signed_in):
    for user in User.objects.bulk_create(User(username=f"user-{number}") for number in range(98)):
        create_letter(subjects=[("customer", str(user.pk))])
    outsider = signed_in(create_clerk("outsider"))

    def count_queries(client):
        with CaptureQueriesContext(connection) as queries:
            assert len(select(client.get(LIST_URL), "#result_list tbody tr")) == 100
        return len(queries)

    assert count_queries(clerk) - count_queries(outsider) == 5  # One query, in a savepoint with a timeout.


@pytest.mark.parametrize("table", ["deadletters_subject_counts", "wh_inbox"])
def test_failures_are_unknown_if_a_table_is_missing(clerk, customer, table):
    connection.check_constraints()
    with connection.cursor() as cursor:
        cursor.execute(f"ALTER TABLE {table} RENAME TO gone")

    assert get_text(get_cell(clerk.get(LIST_URL), customer)) == "Unknown"
    assert get_text(clerk.get(f"{LIST_URL}{customer.pk}/change/"), ".deadletters-failures") == "Unknown"


def test_failures_are_unknown_if_a_table_is_slow_and_the_time_limit_does_not_outlast_them(clerk, settings):
    user = User.objects.create(username="ada")
    settings.DEADLETTERS = settings.DEADLETTERS | {"SECTION_TIMEOUT_SECONDS": 0.2}

    with lock_table("wh_outbox"):
        assert get_text(get_cell(clerk.get(LIST_URL), user)) == "Unknown"
    clerk.get(LIST_URL)

    with connection.cursor() as cursor:
        cursor.execute("SHOW statement_timeout")
        assert cursor.fetchone() != ("200ms",)


def test_masked_id_is_neither_counted_nor_linked(clerk):
    group = Group.objects.create(name=f"password={secrets.token_hex(8)}")
    create_letter(subjects=[("group", group.name)])

    field = select_one(clerk.get(f"/shop/auth/group/{group.pk}/change/"), ".field-failures .readonly")

    assert get_text(field).startswith("Hidden")
    assert get_links(field) == []
    assert get_subject_url("group", group.name) == ""


@pytest.mark.urls(__name__)
def test_counts_are_shown_without_the_dashboards_urls(clerk, customer, settings):
    settings.TEMPLATES = [settings.TEMPLATES[0] | {"DIRS": []}]

    cell = get_cell(clerk.get(LIST_URL), customer)

    assert get_text(cell) == "1 open"
    assert get_links(cell) == []


def test_subject_and_letter_link_back_for_users_of_that_admin(clerk, customer, page):
    object_url = f"{LIST_URL}{customer.pk}/change/"

    for url in (get_subject_url("customer", customer.pk), DeadLetter.objects.get().get_absolute_url()):
        assert object_url in get_links(clerk.get(url))
        assert object_url not in get_links(page.get(url))


def test_subject_that_is_not_a_primary_key_links_back_to_a_list_of_one(clerk):
    group = Group.objects.create(name="R&D / <1>?")
    create_letter(subjects=[("group", group.name)])

    (url,) = get_links(clerk.get(get_subject_url("group", group.name)), 'a[href^="/shop/"]')

    assert get_text(clerk.get(url), "#result_list tbody") == f"{group.name} 1 open"


def test_subject_links_setting_takes_precedence(clerk, customer, settings):
    settings.DEADLETTERS = settings.DEADLETTERS | {"SUBJECT_LINKS": {"customer": "https://crm.test/{id}"}}

    links = get_links(clerk.get(get_subject_url("customer", customer.pk)))

    assert f"https://crm.test/{customer.pk}" in links
    assert f"{LIST_URL}{customer.pk}/change/" not in links


def test_field_is_not_put_into_a_collapsed_fieldset(clerk):
    response = clerk.get(f"/shop/auth/group/{Group.objects.first().pk}/change/")

    assert select(response, "details .field-name")
    assert select(response, ".field-failures")
    assert not select(response, "details .field-failures")


def test_subject_type_must_not_stand_for_a_secret():
    model_admin = type("BadAdmin", (FailuresMixin, admin.ModelAdmin), {"subject_type": "authorization"})

    assert [error.id for error in model_admin(Group, shop_admin.site).check()] == ["deadletters.E009"]


@pytest.mark.parametrize("name", ["nmae", "permissions", "user"])
def test_id_field_must_be_a_column(name):
    model_admin = type("BadAdmin", (FailuresMixin, admin.ModelAdmin), {"subject_id_field": name})

    assert [error.id for error in model_admin(Group, shop_admin.site).check()] == ["deadletters.E008"]


@pytest.mark.parametrize(
    ("term", "count"),
    [("1050", 3), ("#1050", 3), ("order 1050", 2), ("Order #1050", 2), ("order:1050", 2), ("105", 0), ("order", 0)],
)
def test_our_admin_finds_the_letters_of_a_subject(clerk, term, count):
    create_letter(subjects=[("order", "1050"), ("invoice", "1050")])
    create_letter(subjects=[("order", "1050")], status=RecoveryStatus.RECOVERED)
    create_letter(subjects=[("invoice", "1050")])
    create_letter(subjects=[("order", "10500")])

    assert clerk.get(admin_url(DeadLetter, "changelist"), {"q": term}).context["cl"].result_count == count


def test_our_admin_does_not_confirm_a_masked_subject(clerk):
    key = secrets.token_hex(4)
    create_letter(subjects=[("api_key", key)])

    for term in (key, f"api_key {key}"):
        assert (
            clerk.get(reverse("admin:deadletters_deadletter_changelist"), {"q": term}).context["cl"].result_count == 0
        )
