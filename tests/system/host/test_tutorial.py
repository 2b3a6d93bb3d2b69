"""The code and the commands of the tutorial take a task from its failure to its recovery."""

import re
import shlex
import subprocess

import pytest

from deadletters.models import RecoveryStatus
from tests.support.host_project import PYTHON, ROOT, TIMEOUT_SECONDS, read_guide_block
from tests.support.workers import eventually

PROMPT = "(Pdb) "
DOWNLOAD_LETTER = """
from pathlib import Path
from bs4 import BeautifulSoup
from deadletters.models import DeadLetter

client, letter = sign_in(), DeadLetter.objects.get()
page = BeautifulSoup(client.get(letter.get_absolute_url()).text, "html.parser")
(link,) = [link for link in page.select("a") if link.text.strip() == "Download the letter"]
Path("billing/unknown_currency.json").write_bytes(client.get(link["href"]).getvalue())
result = letter.pk
"""


def read_blocks(language):
    text = (ROOT / "docs" / "tutorial.md").read_text()
    return re.findall(rf"^```{language}.*?\n(.*?)^```", text, re.MULTILINE | re.DOTALL)


def run_console_block(host, block):
    """Run a block's command, answer the debugger's prompts, and check that it prints the documented lines."""
    command, *lines = block.splitlines()
    result = subprocess.run(
        [PYTHON, *shlex.split(command.removeprefix("$ python "))],
        input="".join(f"{line.removeprefix(PROMPT)}\n" for line in lines if line.startswith(PROMPT)),
        cwd=host.directory,
        env=host.environment,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
    )
    output = (result.stdout + result.stderr).replace(PROMPT, "\n")
    assert {line for line in lines if not line.startswith(PROMPT)} <= set(output.splitlines()), output
    assert lines or result.returncode == 0, output


@pytest.mark.slow
def test_tutorial_ends_with_a_recovered_letter(host):
    task, test, fix = read_blocks("python")
    send, replay, failing_test, passing_test = read_blocks("console")
    # `make run` has the same two settings.
    host.append("mysite/settings.py", 'INSTALLED_APPS += ["billing"]')
    host.append("mysite/settings.py", read_guide_block("settings.py", "celery.md"))
    host.append("billing/tasks.py", task)
    worker_command = ("celery", "-A", "mysite", "worker", "--without-mingle", "--queues", "celery,outbox")
    worker = host.start(*worker_command)

    run_console_block(host, send)
    eventually(lambda: host.query("SELECT 1 FROM wh_dead_letters"), "the failure is captured")
    worker.terminate()
    letter_id = host.evaluate(DOWNLOAD_LETTER)
    run_console_block(host, replay)
    host.append("billing/tests.py", test)
    run_console_block(host, failing_test)

    host.append("billing/tasks.py", fix)
    worker.wait(TIMEOUT_SECONDS)
    host.start(*worker_command)
    run_console_block(host, passing_test)
    host.manage("dead_letters", "recover", letter_id)

    recovered = [(RecoveryStatus.RECOVERED,)]
    eventually(lambda: host.query("SELECT recovery_status FROM wh_dead_letters") == recovered, "it is recovered")
