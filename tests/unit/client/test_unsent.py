"""The log of the records that a worker leaves behind."""

from deadletters.client.sending.unsent import UnsentLog
from deadletters.client.storage.spool import Spool


def add_failure(spool, task_id, name="charge"):
    spool.add({"kind": "failure", "type": name, "id": task_id, "body": "private", "error": "private"})


def test_waiting_refused_and_unwritten_failures_are_named_before_other_records(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr("deadletters.client.sending.unsent.MAX_LOGGED", 4)
    (tmp_path / "spool").touch()
    spool = Spool(tmp_path / "spool", 2**20)
    add_failure(spool, "memory")
    (tmp_path / "spool").unlink()
    for _ in range(4):
        spool.add({"kind": "receipt", "type": "mail", "token": "private"})
    add_failure(spool, "refused")
    spool.postpone(list(spool.read_batches())[-1][-1])
    add_failure(spool, "waiting")

    UnsentLog(spool).write()

    assert all(f"charge[{task_id}]" in caplog.text for task_id in ("memory", "refused", "waiting"))
    assert (caplog.text.count("receipt of mail"), "private" in caplog.text) == (1, False)


def test_hostile_names_neither_forge_lines_nor_hide_other_tasks(tmp_path, caplog):
    spool = Spool(tmp_path, 2**20)
    for _ in range(50):
        add_failure(spool, "42", name="%s\n\r\x1b\u2028[42]" * 500)

    UnsentLog(spool).write()

    assert (all(map(str.isprintable, caplog.messages)), caplog.text.count("[42]")) == (True, 50)


def test_other_losses_do_not_use_up_the_log_of_lost_failures(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr("deadletters.client.storage.spool.MAX_LOGGED", 2)
    spool = Spool(tmp_path, 1)
    for number in range(5):
        spool.add({"kind": "ended", "id": str(number)})

    add_failure(spool, "last")

    assert (len(caplog.messages), "charge[last]" in caplog.text, spool.count_dropped()) == (3, True, 6)
