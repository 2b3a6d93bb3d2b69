"""Handlers for the worker tests. Each logs its call to a file, and writes a `test_effects` row as its effect."""

import asyncio
import os
import re
import signal
import time
from pathlib import Path

from asgiref.sync import sync_to_async
from billiard.compat import mem_rss
from django.db import connection, transaction

from queues import Subject, Terminal, attributed, handles, projects


def get_path(name):
    return Path(os.environ["TEST_DIR"], name)


def log_start(message):
    with get_path("starts").open("a") as file:
        file.write(f"{message.type} {message.payload}\n")


def write(message):
    with connection.cursor() as cursor:
        statement = "INSERT INTO test_effects (message_id, payload) VALUES (%s, %s)"
        cursor.execute(statement, [message.id, str(message.payload)])


def wait_for_gate():
    while not get_path("gate").exists():
        time.sleep(0.05)


def crash():
    os.kill(os.getpid(), signal.SIGKILL)


@handles("test.Good")
def succeed(message):
    log_start(message)
    write(message)


@handles("test.Sync", concurrency=4)
@handles("test.SyncBatch", concurrency=2, batch_commit=True)
@handles("test.SyncNonAtomic", concurrency=4, atomic=False)
def succeed_concurrently(message):
    log_start(message)
    time.sleep(0.003)
    write(message)


@handles("test.Async", concurrency=4)
@handles("test.AsyncNonAtomic", concurrency=4, atomic=False)
async def succeed_asynchronously(message):
    log_start(message)
    await asyncio.sleep(0.003)
    await sync_to_async(write)(message)


@projects("test_totals", "test.Added", independent_streams=True, concurrency=2)
def apply(message):
    log_start(message)
    if message.payload == "gate":
        wait_for_gate()
    if message.payload == "outage" and not get_path("gate").exists():
        raise ConnectionError("The rates are unavailable")
    write(message)


@handles("test.Gate")
@handles("test.GateNonAtomic", atomic=False)
def succeed_after_gate(message):
    log_start(message)
    wait_for_gate()
    write(message)


@handles("test.FailUntilGate", max_attempts=2)
def fail_until_gate(message):
    succeed(message)
    if not get_path("gate").exists():
        raise LookupError("no such warehouse")


@handles("test.Mail")
def mail_once_fixed(message):
    with attributed(Subject("order", message.payload["order"])):
        write(message)
        if not get_path("gate").exists():
            raise KeyError("total")


@handles("test.Sleep")
def succeed_slowly(message):
    log_start(message)
    time.sleep(5)
    write(message)


@handles("test.Terminal")
@handles("test.FailOnce", atomic=False, max_attempts=1)
def decline(message):
    succeed(message)
    raise Terminal("declined")


@handles("test.Crash", max_attempts=3, after_death="continue")
def write_and_crash(message):
    succeed(message)
    crash()


@handles("test.SigtermItself", max_attempts=1)
def terminate_own_process(message):
    log_start(message)
    os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(3600)


class EndlessError(Exception):
    def __str__(self):
        time.sleep(3600)


def classify_for_ever(error):
    time.sleep(3600)


@handles("test.EndlessError", max_attempts=1, time_limit=0.5, after_death="continue")
@handles("test.EndlessErrorNonAtomic", max_attempts=1, time_limit=0.5, atomic=False, after_death="continue")
def raise_endless_error(message):
    raise EndlessError


@handles("test.Fail", max_attempts=1, time_limit=0.5, after_death="continue")
def fail(message):
    raise ValueError


@handles("test.CrashTogether", concurrency=4, max_attempts=1)
async def crash_beside_others(message):
    """The payload that ends in "0" crashes. On the first attempt, it waits until three others are running."""
    log_start(message)
    is_first_attempt = message.meta.attempts == 1
    if message.payload.endswith("0"):
        while is_first_attempt and get_path("starts").read_text().count(f" {message.payload[:-1]}") < 4:
            await asyncio.sleep(0.05)
        crash()
    await asyncio.sleep(3600 if is_first_attempt else 0.2)
    await sync_to_async(write)(message)


@handles("test.Hang", max_attempts=1, time_limit=0.5)
def hang(message):
    succeed(message)
    time.sleep(3600)


@handles("test.BlockEventLoop", max_attempts=1, time_limit=0.5, after_death="continue")
async def block_event_loop(message):
    log_start(message)
    time.sleep(3600)


@handles("test.HoldGil", max_attempts=1, time_limit=0.5, after_death="continue")
def hold_gil(message):
    log_start(message)
    re.match(r"(a+)+$", "a" * 60 + "b")


@handles("test.CrashAfterCommit", batch_commit=True)
def crash_after_commit(message):
    succeed(message)
    while "test.Gate" not in get_path("starts").read_text():
        time.sleep(0.05)
    transaction.on_commit(crash)


BURST_TYPES = [f"test.Burst{number}" for number in range(8)]


def succeed_after_a_call(message):
    time.sleep(0.3)
    write(message)


for burst_type in BURST_TYPES:
    handles(burst_type)(succeed_after_a_call)

leaked = []


@handles("test.Leak")
def leak_two_megabytes(message):
    leaked.append(b"x" * 2 * 1024 * 1024)
    time.sleep(0.02)
    with get_path("memory").open("a") as file:
        file.write(f"{os.getpid()} {mem_rss()}\n")
    write(message)


@handles("test.Report", celery_queue="reports")
def build_report(message):
    succeed(message)


@handles("test.Burst", coalesce=True)
def run_burst(message):
    succeed(message)


@handles("test.CopyRow", coalesce=True, concurrency=2, max_attempts=None)
@handles("test.CopyRowNonAtomic", coalesce=True, concurrency=2, max_attempts=None, atomic=False)
def copy_row(message):
    """Read a row's value, and write it to the row's copy a moment later."""
    log_start(message)
    with connection.cursor() as cursor:
        cursor.execute("SELECT value FROM test_originals WHERE id = %s", [message.payload])
        (value,) = cursor.fetchone()
        time.sleep(0.01)
        cursor.execute("UPDATE test_copies SET value = %s WHERE id = %s", [value, message.payload])
