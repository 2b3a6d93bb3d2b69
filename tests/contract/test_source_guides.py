"""Each source's guide documents every option that its connector takes, and what the other system requires."""

import re
from inspect import Parameter, signature
from pathlib import Path

import pytest
from django.utils.module_loading import import_string

GUIDES = Path(__file__).parents[2] / "docs" / "how-to"


@pytest.mark.parametrize(
    ("path", "pages"),
    [
        ("client.connect", ["services.md"]),
        ("client.storage.capture.Options", ["celery.md", "services.md"]),
        ("connectors.celery.CeleryConnector", ["celery.md"]),
        ("contrib.kafka.KafkaConnector", ["kafka.md"]),
        ("contrib.rabbitmq.RabbitMQConnector", ["rabbitmq.md"]),
        ("contrib.sqs.SQSConnector", ["sqs.md"]),
        ("connectors.webhook.WebhookConnector", ["webhook.md"]),
    ],
)
def test_every_option_is_documented(path: str, pages: list[str]) -> None:
    parameters = signature(import_string(f"deadletters.{path}")).parameters.values()
    options = {parameter.name for parameter in parameters if parameter.kind is Parameter.KEYWORD_ONLY}
    text = "\n".join((GUIDES / page).read_text() for page in pages)

    assert options <= set(re.findall(r"`(\w+)`", text))


@pytest.mark.parametrize(
    ("page", "term"),
    [("sqs.md", "`kms:Decrypt`"), ("sqs.md", "`kms:GenerateDataKey`"), ("outbox.md", "HTTP binding")],
)
def test_guide_names_what_the_other_system_requires(page: str, term: str) -> None:
    assert term in (GUIDES / page).read_text()
