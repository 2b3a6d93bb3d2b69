"""Secrets in a handler's payload and exception are masked on the dashboard."""

import pytest
from django.urls import reverse

from queues import Subject, attribute, send
from queues.masking.text import MASK
from tests.support.roundtrip import TYPE, drain_until_dead_lettered, logged_in_client, register_failing_handler

SECRET = "hunter2"


@pytest.mark.django_db
def test_secrets_named_by_another_field_are_masked(handlers):
    error = attribute(ValueError(f"Key (token)=({SECRET}) already exists."), Subject("api_key", SECRET))
    register_failing_handler(lambda: error, max_attempts=1)
    send(TYPE, [{"name": "password", "value": SECRET}, ["Authorization", SECRET]])
    letter = drain_until_dead_lettered()

    for url_name, args in [("letter_list", []), ("letter_detail", [letter.pk]), ("letter_export", [letter.pk])]:
        content = logged_in_client().get(reverse(f"deadletters:{url_name}", args=args)).getvalue().decode()
        assert MASK in content, url_name
        assert SECRET not in content, url_name
