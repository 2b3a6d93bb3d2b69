"""Ordinary Celery tasks, for a worker that the project shares with the queues."""

import time

from celery import shared_task
from django.db import connection

import queues
from tests.system.worker.shop.handlers import get_path, wait_for_gate


@shared_task(name="shop.work")
def work(payload):
    with get_path("starts").open("a") as file:
        file.write(f"task {payload}\n")
    wait_for_gate()
    time.sleep(0.2)


@shared_task(name="shop.lose_connection")
def lose_connection():
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_terminate_backend(pg_backend_pid())")


@shared_task(name="shop.send")
def send(message_type, payload):
    queues.send(message_type, payload)


@shared_task(name="shop.start_send")
def start_send(message_type, payload):
    send.delay(message_type, payload)
