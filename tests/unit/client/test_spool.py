"""The bounds and the durability of a worker's spool."""

import json
import os
import time
from itertools import chain

import pytest

from deadletters.client.storage.spool import BATCH_BYTES, BATCH_SIZE, Spool


def build_failure(number, size=100):
    return {"kind": "failure", "type": "charge", "id": str(number), "body": "x" * size}


def list_ids(spool):
    return [record.get("id") for batch in spool.read_batches() for record in batch]


@pytest.fixture(params=["disk", "memory"])
def directory(request, tmp_path):
    (tmp_path / "file").touch()
    return tmp_path / ("spool" if request.param == "disk" else "file/spool")


def test_a_full_spool_keeps_the_oldest_failures_and_logs_and_counts_the_others(tmp_path, caplog):
    spool = Spool(tmp_path, 3 * len(json.dumps(build_failure(0, 1000))))

    for number in range(5):
        spool.add(build_failure(number, 1000))
    spool.add({"kind": "receipt", "token": "t"})

    assert (list_ids(spool), spool.count_dropped()) == (["0", "1", "2", None], 2)
    assert ["charge[3]" in caplog.messages[0], "charge[4]" in caplog.messages[1]] == [True, True]


def test_a_nearly_full_spool_keeps_a_failure_without_its_view(tmp_path):
    spool = Spool(tmp_path, 500)

    spool.add({**build_failure(0), "decoded": ["x" * 500]})

    assert (list_ids(spool), spool.count_dropped()) == (["0"], 0)


def test_a_full_spool_has_room_again_once_another_worker_has_sent_it(tmp_path):
    spool, other = Spool(tmp_path, 200), Spool(tmp_path, 200)
    spool.add(build_failure(0))
    other.remove(*other.read_batches())

    spool.add(build_failure(1))

    assert (list_ids(spool), spool.count_dropped()) == (["1"], 0)


def test_losses_are_counted_by_the_next_worker_until_one_has_reported_them(tmp_path):
    Spool(tmp_path, 1).add(build_failure(0))
    second = Spool(tmp_path, 1)
    assert second.count_dropped() == 1

    second.mark_dropped_as_reported()

    assert (second.count_dropped(), Spool(tmp_path, 1).count_dropped()) == (1, 0)


def test_batches_are_bounded_and_a_large_record_travels_alone(tmp_path):
    spool = Spool(tmp_path, 2**30)
    sizes = [*[1] * (BATCH_SIZE + 1), BATCH_BYTES, *[BATCH_BYTES // 3] * 3]
    for number, size in enumerate(sizes):
        spool.add(build_failure(number, size))

    assert [len(batch) for batch in spool.read_batches()] == [BATCH_SIZE, 1, 1, 2, 1]


@pytest.mark.parametrize("count", [5, 6])
def test_a_backlog_of_several_pages_is_read_in_order(tmp_path, monkeypatch, count):
    monkeypatch.setattr("deadletters.client.storage.spool.PAGE_SIZE", 3)
    spool = Spool(tmp_path, 2**30)
    for number in range(count):
        spool.add(build_failure(number))

    assert list_ids(spool) == list(map(str, range(count)))


def test_a_refused_record_is_kept_and_does_not_wait_until_it_is_offered_again(directory):
    spool = Spool(directory, 2**30)
    spool.add(build_failure(0))
    (record,) = next(spool.read_batches())

    spool.postpone(record)
    spool.measure()
    assert (spool.has_records(), spool.waiting_count, spool.refused_count) == (False, 0, 1)

    spool.offer_refused(everything=True)
    assert next(spool.read_batches()) == [record]


def test_each_refused_record_is_offered_again_at_its_own_growing_intervals(tmp_path, monkeypatch):
    spool, offers = Spool(tmp_path, 2**30), []
    spool.add(build_failure("old"))
    for second in range(41):
        monkeypatch.setattr(time, "monotonic", lambda now=second: now)
        if second == 30:
            spool.add(build_failure("new"))
        spool.offer_refused()
        for record in chain(*spool.read_batches()):
            offers.append((second, record["id"], spool.postpone(record)))

    assert [second for second, name, _ in offers if name == "old"] == [0, 5, 15, 35]
    assert [(second, is_first) for second, name, is_first in offers if name == "new"] == [(30, True), (35, False)]


def test_a_record_that_cannot_be_read_is_kept_and_does_not_block_the_others(tmp_path):
    spool = Spool(tmp_path, 2**30)
    (tmp_path / f"{10**18}-{'0' * 32}.json").mkdir()
    spool.add(build_failure(1))

    assert (list_ids(spool), spool.refused_count) == (["1"], 1)


def test_a_file_that_was_never_renamed_is_waiting_once_it_is_old(tmp_path):
    spool = Spool(tmp_path, 2**30)
    (tmp_path / f"{time.time_ns()}-{'0' * 32}.tmp").write_text(json.dumps(build_failure("new")))
    assert not spool.has_records()

    (tmp_path / f"{10**18}-{'0' * 32}.tmp").write_text(json.dumps(build_failure("old")))

    assert (spool.has_records(), list_ids(spool)) == (True, ["old"])


def test_other_files_in_the_directory_are_left_alone(tmp_path):
    names = {"credentials.json", "1-draft.tmp", "offer.refused"}
    for name in names:
        (tmp_path / name).write_text("{}")
    spool, other = Spool(tmp_path, 2**30), Spool(tmp_path / "other", 2**30)
    other.prepare_directory()

    spool.offer_refused(everything=True)
    other.take_over(tmp_path, before=time.time())

    assert (list_ids(spool), spool.has_records()) == ([], False)
    assert {path.name for path in tmp_path.iterdir()} == {*names, "other"}


def test_only_a_record_that_the_broker_is_about_to_forget_waits_for_the_disk(tmp_path, monkeypatch):
    spool, sizes = Spool(tmp_path, 2**30), []
    monkeypatch.setattr(os, "fsync", lambda descriptor: sizes.append(os.fstat(descriptor).st_size // 1000))

    spool.add(build_failure(0, 1000))
    spool.add(build_failure(1, 2000), sync=True)
    assert sizes == [2]

    spool.sync()
    spool.sync()
    assert sizes == [2, 1]


NOBODY = 65534
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="Only root can give files to another user.")


@needs_root
@pytest.mark.parametrize("part", ["root", "root/spool"])
@pytest.mark.parametrize("is_link", [False, True])
def test_a_path_that_another_user_has_prepared_is_neither_read_nor_written(tmp_path, part, is_link):
    tmp_path.chmod(0o1777)
    directory = tmp_path / "root/spool"
    Spool(directory, 2**30).add(build_failure("planted"))
    if is_link:
        (tmp_path / part).symlink_to((tmp_path / part).rename(tmp_path / "target"))
    os.lchown(tmp_path / part, NOBODY, NOBODY)
    spool = Spool(directory, 2**30)
    assert not spool.has_records()

    spool.add(build_failure("own"))

    assert (spool.count_unwritten(), len(list(directory.iterdir())), bool(spool.write_error)) == (1, 1, True)
    with pytest.raises(PermissionError):
        list_ids(spool)


@pytest.mark.parametrize("mode", [0o777, 0o1777, 0o2775], ids=oct)
def test_a_spool_on_a_shared_volume_is_made_private_again(tmp_path, mode):
    directory = tmp_path / "spool"
    Spool(directory, 2**30).add(build_failure(0))
    tmp_path.chmod(mode)
    directory.chmod(mode)

    assert list_ids(Spool(directory, 2**30)) == ["0"]
    assert (tmp_path.stat().st_mode & 0o7777, directory.stat().st_mode & 0o777) == (mode, 0o700)


@needs_root
def test_links_and_files_of_other_users_are_kept_but_not_sent(tmp_path):
    spool = Spool(tmp_path / "spool", 2**30)
    spool.add(build_failure("planted"))
    os.chown(*spool.directory.iterdir(), NOBODY, NOBODY)
    (tmp_path / "secret").write_text("{}")
    for name in (f"{10**18}-{'0' * 32}.json", "spool-id"):
        (spool.directory / name).symlink_to(tmp_path / "secret")

    assert (list_ids(spool), spool.refused_count, spool.read_id()) == ([], 2, "")


def test_taking_over_includes_refused_records_losses_and_the_id(tmp_path):
    old, new = Spool(tmp_path / "old", 200), Spool(tmp_path / "new", 200)
    old.add(build_failure("refused"))
    old.add(build_failure("lost"))
    old.postpone(*next(old.read_batches()))
    spool_id = old.read_id()

    new.take_over(old.directory, before=time.time())

    assert (list_ids(new), new.count_dropped(), new.read_id()) == (["refused"], 1, spool_id)


@pytest.mark.parametrize(("own", "taken_over"), [(5, 2), (0, 2), (3, 0)])
def test_taking_over_adds_the_losses_of_both_spools(tmp_path, own, taken_over):
    old, new = Spool(tmp_path / "old", 1), Spool(tmp_path / "new", 1)
    old.prepare_directory()
    for number in range(taken_over):
        old.add(build_failure(number))
    for number in range(own):
        new.add(build_failure(number))

    new.take_over(old.directory, before=time.time())
    new.take_over(old.directory, before=time.time())

    next_worker = Spool(new.directory, 1)
    assert next_worker.count_dropped() == own + taken_over
    assert old.count_dropped() == 0


def test_id_lasts_as_long_as_the_directory(tmp_path):
    directory = tmp_path / "spool"
    first = Spool(directory, 1_000).read_id()
    assert Spool(directory, 1_000).read_id() == first != ""

    directory.rename(tmp_path / "lost")
    assert Spool(directory, 1_000).read_id() not in (first, "")
