"""A page that only reads makes each shared query once, and no request sees an earlier request's result."""

import pytest
from django.http import JsonResponse
from django.urls import include, path

from deadletters.base import permissions
from deadletters.connectors.registry import load_all_connectors
from deadletters.models import RemoteSource
from deadletters.web.common.decorators import require_permission
from queues.read_cache import cache_reads, read_once
from tests.support.factories import create_user

pytestmark = [pytest.mark.django_db, pytest.mark.urls(__name__)]


@require_permission(permissions.VIEW)
def add_source(request):
    before = set(load_all_connectors())
    RemoteSource.objects.create(name=request.GET["name"])
    return JsonResponse({"before": sorted(before), "added": sorted(set(load_all_connectors()) - before)})


urlpatterns = [path("add", add_source), path("", include("deadletters.urls"))]


def test_only_a_get_request_reuses_its_own_result(signed_in):
    client = signed_in(create_user("rita", is_superuser=True))

    first, second = client.get("/add?name=first").json(), client.get("/add?name=second").json()
    posted = client.post("/add?name=third").json()

    assert first["added"] == []
    assert "first" in second["before"]
    assert posted["added"] == ["third"]


def test_results_are_kept_by_arguments_and_cannot_be_changed_by_a_caller():
    calls = []

    @read_once
    def read(*, name):
        calls.append(name)
        return [name]

    with cache_reads():
        read(name="a").clear()
        assert [read(name="a"), read(name="b")] == [["a"], ["b"]]
    read(name="a")

    assert calls == ["a", "b", "a"]
