"""Which records a worker takes over from the other spools in its directory."""

import time

import pytest
from celery import Celery

from deadletters.client.storage.capture import Capture, Options
from deadletters.client.storage.directories import SpoolLocation
from deadletters.client.storage.spool import Spool

TOKEN, OTHER_TOKEN, SHIPPING_TOKEN = f"dls_billing_{'0' * 48}", f"dls_billing_{'1' * 48}", f"dls_shipping_{'2' * 48}"
ADOPTED, REPORTED, IGNORED = (True, False), (False, True), (False, False)


def start(root, *, url="https://letters", token=TOKEN, name="shop", broker="redis://broker", queue="celery"):
    with Celery(name, set_as_current=False, fixups=[]) as app:
        app.conf.update(broker_read_url=broker, task_default_queue=queue)
        location = SpoolLocation(app, str(root), url, token)
    return Capture(location.directory, "", Options(), location.find_spools)


def adopt(capture):
    capture.adopt_records()
    return capture.spool.has_records(), bool(capture.uncertain_spools)


CASES = {
    "replica": ({}, ADOPTED),
    "rotated token": ({"token": OTHER_TOKEN}, ADOPTED),
    "rotated token and new queue": ({"token": OTHER_TOKEN, "queue": "mail"}, ADOPTED),
    "rotated token and password": ({"token": OTHER_TOKEN, "broker": "redis://:old@broker"}, ADOPTED),
    "malformed token": ({"token": "a typo"}, ADOPTED),
    "corrected URL": ({"url": "https://typo"}, ADOPTED),
    "moved broker": ({"broker": "redis://old"}, ADOPTED),
    "staging with the same broker URL": ({"token": OTHER_TOKEN, "url": "https://staging"}, REPORTED),
    "staging with the same dashboard URL": ({"token": OTHER_TOKEN, "broker": "redis://staging"}, REPORTED),
    "staging with the same token": ({"url": "https://staging", "broker": "redis://staging"}, REPORTED),
    "staging with a malformed token": ({"token": "a typo", "url": "https://staging"}, REPORTED),
    "another queue with a malformed token": ({"token": "a typo", "queue": "mail"}, REPORTED),
    "another source": ({"token": SHIPPING_TOKEN}, REPORTED),
    "another source and app": ({"token": SHIPPING_TOKEN, "name": "shipping"}, IGNORED),
    "another app with a malformed token": ({"token": "a typo", "name": "shipping"}, IGNORED),
}


@pytest.mark.parametrize(("earlier", "result"), CASES.values(), ids=CASES)
def test_a_worker_adopts_the_spools_of_its_source_that_differ_in_one_setting(tmp_path, earlier, result):
    start(tmp_path, **earlier).spool.add({"kind": "failure"})

    assert adopt(start(tmp_path)) == result
    assert len(list(tmp_path.glob("*/*.json"))) == 1


@pytest.mark.parametrize("name", ["billing", "_worker-d71b34299035e853-da542ac6e832d89b"])
def test_a_spool_without_settings_in_its_name_is_kept_and_reported(tmp_path, caplog, name):
    spool = Spool(tmp_path / name, 1_000)
    spool.add({"kind": "failure"})
    files = list(spool.directory.iterdir())
    capture = start(tmp_path)

    assert adopt(capture) == REPORTED
    assert list(spool.directory.iterdir()) == files
    assert str(spool.directory) in caplog.text
    assert str(capture.spool.directory) in caplog.text


@pytest.mark.parametrize(("token", "result"), [(OTHER_TOKEN, ADOPTED), (SHIPPING_TOKEN, REPORTED)])
def test_a_running_worker_gets_time_to_send_its_own_records(tmp_path, monkeypatch, token, result):
    capture = start(tmp_path)
    start(tmp_path, token=token).spool.add({"kind": "failure"})
    assert adopt(capture) == IGNORED

    later = time.time() + 3600
    monkeypatch.setattr(time, "time", lambda: later)

    assert adopt(capture) == result


def test_the_root_can_be_in_the_home_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))

    assert start("~/spool").spool.directory.parent == tmp_path / "spool"
