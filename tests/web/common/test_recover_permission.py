"""Whatever makes a handler run at a user's request needs the recover permission, however it is requested."""

import pytest
from django.contrib.auth.models import Permission

from deadletters.base import permissions
from deadletters.models import FailureGroup, RecoveryPolicy
from tests.support import shell
from tests.support.action_requests import destination_request, edit_request
from tests.support.admin_rows import admin_url
from tests.support.api import APIClient
from tests.support.changes import table_checksums
from tests.support.factories import create_letter
from tests.support.grouping import create_group, get_action_data
from tests.support.html import get_form_data
from tests.support.urls import get_url

pytestmark = [pytest.mark.essential, pytest.mark.django_db, pytest.mark.usefixtures("woken")]


def retry_now_by_disposition_in_api(api, _page, _tmp_path):
    letter = create_letter()
    return lambda: api.patch(f"letters/{letter.pk}/", {"disposition": "retry_now"})


def retry_now_by_decision_in_cli(api, _page, _tmp_path):
    letter = create_letter()
    return lambda: shell.run("triage", letter.pk, "--decision=retry_now", "--as", api.user.username)


def fixed_group_on_page(_api, page, _tmp_path):
    group = create_group()
    data = get_action_data(page.get(group.get_absolute_url()), "resolve", fixed_in_generation="build-2")
    return lambda: page.post(get_url("group_triage", group), data)


def fixed_group_in_admin(_api, page, _tmp_path):
    url = admin_url(FailureGroup, "change", create_group().pk)
    data = get_form_data(page.get(url), "#failuregroup_form")
    return lambda: page.post(url, {**data, "state": "fixed", "fixed_in_generation": "build-2"})


def other_build_for_fixed_group_in_api(api, _page, _tmp_path):
    group = create_group(state="fixed", fixed_in_generation="build-9")
    return lambda: api.patch(f"groups/{group.pk}/", {"fixed_in_build": "build-2"})


def merge_into_fixed_group(_api, page, _tmp_path):
    target, source = create_group(2, state="fixed", fixed_in_generation="build-2"), create_group(state="resolved")
    url = f"{get_url('group_merge')}?ids={target.pk.hex}{source.pk.hex}"
    data = get_form_data(page.get(url))
    return lambda: page.post(url, data)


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
        fixed_group_on_page,
        fixed_group_in_admin,
        other_build_for_fixed_group_in_api,
        merge_into_fixed_group,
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
