"""A new project follows `docs/how-to/admin.md`, with Django's own admin and with the theme Unfold."""

import pytest
from playwright.sync_api import expect

from deadletters.models import RecoveryStatus
from tests.support.host_project import create_host_project, read_guide_block
from tests.support.launcher import get_free_port
from tests.support.pgbouncer import is_listening
from tests.support.workers import eventually
from tests.system.host.conftest import migrated_database

pytestmark = pytest.mark.slow
__all__ = ["migrated_database"]

MODELS = """
from django.db import models

class Order(models.Model):
    number = models.CharField(max_length=10, unique=True)

class Payment(models.Model):
    order = models.OneToOneField(Order, models.CASCADE, to_field="number")
"""
PAYMENT_ADMIN = """
from django.contrib import admin
from deadletters.admin_mixins import FailuresMixin
from shop.models import Payment

@admin.register(Payment)
class PaymentAdmin(FailuresMixin, admin.ModelAdmin):
    subject_type, subject_id_field = "order", "order"
"""
HANDLERS = """
import os
from queues import Subject, Terminal, attributed, handles

@handles("shop.Charge")
def charge(message):
    with attributed(Subject("order", message.payload)):
        if not os.path.exists("fixed"):
            raise Terminal("The card was declined")
"""
FIND_INVISIBLE_CONTROLS = """[...document.querySelectorAll("#content :is(input, select, textarea), .submit-row input")]
    .filter((control) => control.checkVisibility() && !["checkbox", "radio"].includes(control.type))
    .filter((control) => [getComputedStyle(control)].some((style) =>
        style.borderTopWidth === "0px" && style.backgroundColor === "rgba(0, 0, 0, 0)"))
    .map((control) => control.outerHTML)"""


@pytest.fixture(params=["django", "unfold"])
def shop(request, tmp_path, migrated_database):
    with create_host_project(tmp_path, template=migrated_database) as host:
        host.append("mysite/settings.py", "INSTALLED_APPS += ['deadletters.contrib.alerts']")
        host.append("shop/models.py", MODELS)
        host.append("shop/handlers.py", HANDLERS)
        host.append("shop/admin.py", PAYMENT_ADMIN)  # It is registered first, but is not where an order links back to.
        order_admin = read_guide_block("Show failures", "admin.md").replace('"pk"', '"number"')
        if request.param == "unfold":
            host.append("mysite/settings.py", "INSTALLED_APPS = ['unfold', *INSTALLED_APPS]")
            host.append("shop/admin.py", read_guide_block("Theme", "admin.md"))
            order_admin = order_admin.replace("admin.ModelAdmin", "ModelAdmin")
        host.append("shop/admin.py", order_admin)
        host.manage("migrate", "--run-syncdb")
        yield host


@pytest.fixture
def page(shop, chromium):
    port = get_free_port()
    url = f"http://127.0.0.1:{port}"
    shop.start("django", "runserver", "--noreload", str(port))
    session = shop.evaluate(
        """
        from django.contrib.auth.models import User
        from queues import send, testing
        from shop.models import Order

        Order.objects.bulk_create([Order(number="A-1049"), Order(number="A-1050")])
        send("shop.Charge", "A-1050")
        testing.drain()
        result = sign_in().cookies["sessionid"].value
        User.objects.update(is_staff=True)
        """
    )
    eventually(lambda: is_listening(port), "the server has started")
    with chromium.new_context(base_url=url) as context:
        context.add_cookies([{"name": "sessionid", "value": session, "url": url}])
        yield context.new_page()


def test_failed_order_is_found_from_its_admin_annotated_and_recovered(shop, page):
    page.goto("/admin/shop/order/")
    page.get_by_role("link", name="1 open").click()
    page.get_by_label("New note").fill("The customer has a new card.")
    page.get_by_role("button", name="Add note").click()
    expect(page.locator("#notes .text")).to_have_text("The customer has a new card.")
    shop.append("fixed", "")
    shop.start_worker_and_beat()
    page.get_by_role("button", name="Recover", exact=True).click()

    recovered = [(RecoveryStatus.RECOVERED,)]
    eventually(lambda: shop.query("SELECT recovery_status FROM wh_dead_letters") == recovered, "it is recovered")
    page.goto("/admin/shop/order/2/change/")
    page.get_by_role("link", name="No unresolved letters or retrying messages").click()
    with page.expect_popup() as popup:
        page.get_by_role("link", name="Open order").click()
    expect(popup.value.locator("#result_list tbody a")).to_have_text("Order object (2)")


def test_our_admin_pages_keep_their_controls_and_notices(shop, page):
    ((letter_id,),) = shop.query("SELECT dead_letter_id FROM wh_dead_letters")
    models = ["deadletters_alerts/alertrule", "deadletters/recoverypolicy", "deadletters/subjectrule"]
    for url in [f"deadletters/deadletter/{letter_id}/change/", *(f"{model}/add/" for model in models)]:
        page.goto(f"/admin/{url}")
        assert page.evaluate(FIND_INVISIBLE_CONTROLS) == []
        assert page.title().startswith("[development] ")
        expect(page.get_by_label("Environment")).to_be_visible()

    page.get_by_label("Subject type").fill("card")
    page.get_by_label("Expression").fill("body")
    page.get_by_role("button", name="Preview").click()
    expect(page.locator(".module[role=status]")).to_contain_text("A-1050")
    page.get_by_role("button", name="Save", exact=True).click()
    page.locator("#result_list .action-select[name]").check()
    page.locator("select[name=action]").select_option("delete_selected")
    page.locator(".actions button[type=submit]").click()
    page.get_by_role("button", name="sure").click()
    eventually(lambda: shop.query("SELECT FROM deadletters_subject_rules") == [], "the rule is deleted")

    ((policy_id,),) = shop.query("SELECT min(id) FROM deadletters_recovery_policies")
    page.goto(f"/admin/deadletters/recoverypolicy/{policy_id}/change/")
    page.get_by_role("button", name="Preview").click()
    expect(page.locator("#policy-letters")).to_be_visible()
    page.goto(f"/admin/deadletters/recoverypolicy/{policy_id}/delete/")
    expect(page.locator("#policy-effects")).to_be_visible()
