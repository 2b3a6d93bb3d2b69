"""Changes to users, auth groups and their sign-in methods are audited, without secrets."""

import pytest
from allauth.mfa.models import Authenticator
from django.contrib.auth.models import Group, Permission, User

from deadletters.base.permissions import GROUPS
from deadletters.models import OperatorAction
from tests.support.factories import create_user
from tests.support.html import get_form_data, get_text, select
from tests.support.sign_in import TOTP_SECRET, enable_totp

pytestmark = pytest.mark.django_db

NEW_PASSWORD = {"password1": "correct-horse-7", "password2": "correct-horse-7", "usable_password": "true"}

entries = OperatorAction.objects.order_by("id").values_list("action", "before", "after")


def get_leads():
    return Group.objects.get(name="Deadletters Leads")


@pytest.fixture
def user():
    return create_user("sam")


def test_change_of_access_is_audited(admin_client, user):
    group, permission = Group.objects.create(name="Support"), Permission.objects.get(codename="change_user")
    data = {"username": "sam", "date_joined_0": "2026-01-01", "date_joined_1": "00:00"}

    admin_client.post(
        f"/admin/auth/user/{user.pk}/change/", data | {"groups": group.pk, "user_permissions": permission.pk}
    )

    assert entries.get() == (
        "user_changed",
        {"name": "sam", "is_active": "True", "groups": "", "user_permissions": ""},
        {"name": "sam", "is_active": "False", "groups": "Support", "user_permissions": str(permission)},
    )


def test_new_user_is_audited_without_the_password(admin_client):
    admin_client.post("/admin/auth/user/add/", {"username": "sam", **NEW_PASSWORD})

    action, _, after = entries.get()
    assert (action, after["name"], "password" in after) == ("user_added", "sam", False)


def test_every_default_group_is_offered_with_a_description(admin_client):
    Group.objects.create(name="Billing")

    labels = [get_text(label) for label in select(admin_client.get("/admin/auth/user/add/"), ".roles label")]

    assert [label.partition(": ")[0] for label in labels] == [*GROUPS, "Billing"]
    assert all(": " in label for label in labels[:-1])


def test_new_user_gets_the_chosen_role_and_nothing_else(admin_client):
    role = Group.objects.get(name="Deadletters Operators")
    data = {"username": "sam", "groups": role.pk, "is_superuser": "on", "is_staff": "on", **NEW_PASSWORD}

    admin_client.post("/admin/auth/user/add/", data)

    user = User.objects.get(username="sam")
    assert list(user.groups.all()) == [role]
    assert not user.is_superuser
    assert not user.is_staff
    assert entries.get()[2]["groups"] == role.name


def test_new_lead_can_add_legal_holds_and_alert_rules(admin_client, signed_in):
    admin_client.post("/admin/auth/user/add/", {"username": "lea", "groups": get_leads().pk, **NEW_PASSWORD})

    lead = User.objects.get(username="lea")
    assert not lead.is_superuser
    assert entries.get()[2]["is_staff"] == "True"
    for url in ("/admin/deadletters/legalhold/add/", "/admin/deadletters_alerts/alertrule/add/"):
        assert signed_in(lead).get(url).status_code == 200


def test_user_who_becomes_a_lead_can_add_legal_holds(admin_client, signed_in, user):
    url = f"/admin/auth/user/{user.pk}/change/"
    page = admin_client.get(url)

    admin_client.post(url, get_form_data(page, "#user_form") | {"groups": get_leads().pk})

    assert len(select(page, ".roles label")) == len(GROUPS)
    assert entries.get()[2]["is_staff"] == "True"
    assert signed_in(user).get("/admin/deadletters/legalhold/add/").status_code == 200


@pytest.mark.parametrize(
    ("old_role", "was_staff", "new_role"),
    [("Viewers", False, "Operators"), ("Leads", False, "Leads"), ("Leads", True, "Leads"), ("Viewers", True, "Leads")],
)
def test_staff_status_stays_off_unless_a_user_without_it_becomes_a_lead(admin_client, old_role, was_staff, new_role):
    user = create_user("sam", old_role, is_staff=was_staff)
    url = f"/admin/auth/user/{user.pk}/change/"
    data = get_form_data(admin_client.get(url), "#user_form")
    data.pop("is_staff", None)

    response = admin_client.post(url, data | {"groups": Group.objects.get(name=f"Deadletters {new_role}").pk})

    assert response.status_code == 302
    assert not User.objects.get(pk=user.pk).is_staff


def test_list_shows_roles_and_finds_users_by_them(admin_client, user):
    create_user("lea", "Leads")

    response = admin_client.get("/admin/auth/user/", {"q": "leads"})

    assert get_text(response, ".field-roles") == "Leads"


def test_granting_a_role_needs_the_permission_to_change_users(signed_in):
    clerk = create_user("cleo", is_staff=True)
    clerk.user_permissions.add(Permission.objects.get(codename="add_user"))
    data = {"username": "sam", "groups": Group.objects.get(name="Deadletters Leads").pk, **NEW_PASSWORD}

    assert signed_in(clerk).post("/admin/auth/user/add/", data).status_code == 403
    assert not User.objects.filter(username="sam").exists()


def test_only_a_successful_password_change_is_audited(admin_client, user):
    for data in (NEW_PASSWORD | {"password2": "typo"}, NEW_PASSWORD):
        admin_client.post(f"/admin/auth/user/{user.pk}/password/", data)

    assert entries.get() == ("user_password_changed", None, {"name": "sam"})


def test_long_permission_list_of_a_group_is_audited_in_full(admin_client):
    permissions = Permission.objects.filter(content_type__app_label="deadletters")

    admin_client.post("/admin/auth/group/add/", {"name": "All", "permissions": [row.pk for row in permissions]})

    action, _, after = entries.get()
    assert action == "auth_group_added"
    assert all(permission.name in after["permissions"] for permission in permissions)


def test_new_social_account_is_audited(admin_client, user):
    admin_client.post("/admin/socialaccount/socialaccount/add/", {"user": user.pk, "provider": "sso", "uid": "o1"})

    action, _, after = entries.get()
    assert (action, after["user"], after["uid"]) == ("social_account_added", "sam", "o1")


def test_removed_authenticator_is_audited_without_its_secret(admin_client, user):
    enable_totp(user)

    admin_client.post(f"/admin/mfa/authenticator/{Authenticator.objects.get().pk}/delete/", {"post": "yes"})

    action, before, _ = entries.get()
    assert (action, before["user"]) == ("authenticator_deleted", "sam")
    assert "data" not in before
    assert TOTP_SECRET not in str(before)
