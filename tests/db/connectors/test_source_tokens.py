from datetime import timedelta

import pytest
from django.utils import timezone

from deadletters.connectors.remote.tokens import authenticate, issue_token
from deadletters.models import RemoteSource, SourceToken
from queues.masking.text import MASK, mask_text

pytestmark = pytest.mark.django_db


@pytest.fixture
def token():
    return issue_token(RemoteSource.objects.create(name="billing_eu"))


def test_a_token_names_its_source_and_is_neither_stored_nor_shown(token):
    assert authenticate(token).name == "billing_eu"
    assert token[-40:] not in str(list(SourceToken.objects.values()))
    assert mask_text(f"cannot use {token} here") == f"cannot use {MASK} here"


def test_other_texts_are_not_tokens(token):
    RemoteSource.objects.create(name="shop")
    for text in ("", token[:-1], f"{token}\n", token.replace("billing_eu", "shop"), "\0", "\ud800"):
        assert authenticate(text) is None


def test_a_token_works_until_it_expires(token):
    SourceToken.objects.update(expires_at=timezone.now() + timedelta(hours=1))
    assert authenticate(token)
    SourceToken.objects.update(expires_at=timezone.now() - timedelta(hours=1))
    assert authenticate(token) is None


def test_the_use_of_a_token_is_recorded_once_a_minute(token, django_assert_num_queries):
    authenticate(token)
    assert SourceToken.objects.get().last_used_at
    with django_assert_num_queries(1):
        authenticate(token)
