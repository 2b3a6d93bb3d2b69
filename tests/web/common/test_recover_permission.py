"""Whatever makes a handler run at a user's request needs the recover permission, however it is requested."""

import pytest
from django.contrib.auth.models import Permission

from deadletters.base import permissions
from deadletters.models import RecoveryPolicy
from tests.support import shell
from tests.support.action_requests import destination_request, edit_request
from tests.support.admin_rows import admin_url
from tests.support.api import APIClient
from tests.support.changes import table_checksums
from tests.support.factories import create_letter
from tests.support.urls import get_url

pytestmark = [pytest.mark.essential, pytest.mark.django_db, pytest.mark.usefixtures("woken")]


def retry_now_by_disposition_in_api(api, _page, _tmp_path):
    letter = create_letter()
    return lambda: api.patch(f"letters/{letter.pk}/", {"disposition": "retry_now"})


def retry_now_by_decision_in_cli(api, _page, _tmp_path):
    letter = create_letter()
    return lambda: shell.run("triage", letter.pk, "--decision=retry_now", "--as", api.user.username)


def edit_and_recover_on_page(_api, page, _tmp_path):
    url, data = edit_request(page, create_letter())
    return lambda: page.post(url, {**data, "step": "recover"})


def edit_and_recover_in_cli(api, _page, tmp_path):
    (tmp_path / "payload.json").write_text("[1]")
    options = [create_letter().pk, "--edited-file", tmp_path / "payload.json", "--comment=because"]
    return lambda: shell.run("recover", *options, "--as", api.user.username)


def retry_destination(_api, page, _tmp_path):
    url, data = destination_request(page, None)
    return lambda: page.post(url, data)


def delete_policy_in_admin(_api, page, _tmp_path):
    policy = RecoveryPolicy.objects.get(name="throttled")
    return lambda: page.post(admin_url(RecoveryPolicy, "delete", policy.pk), {"post": "yes"})


def delete_policy_on_page(_api, page, _tmp_path):
    return lambda: page.post(get_url("policy_delete", RecoveryPolicy.objects.get(name="throttled")))


@pytest.mark.sweep
@pytest.mark.parametrize(
    "prepare",
    [
        retry_now_by_disposition_in_api,
        retry_now_by_decision_in_cli,
        edit_and_recover_on_page,
        edit_and_recover_in_cli,
        retry_destination,
        delete_policy_in_admin,
        delete_policy_on_page,
    ],
)
def test_request_changes_nothing_until_the_user_may_recover(signed_in, tmp_path, prepare):
    api = APIClient(None)
    api.user.is_staff = True
    api.user.save()
    recover = Permission.objects.get(codename=permissions.RECOVER.partition(".")[2])
    api.user.user_permissions.set(Permission.objects.exclude(pk=recover.pk))
    request = prepare(api, signed_in(api.user), tmp_path)
    before = table_checksums()

    result = request()

    assert getattr(result, "status_code", None) == 403 or permissions.RECOVER in result.err
    assert table_checksums() == before
    api.user.user_permissions.add(recover)
    request()
    assert table_checksums() != before
