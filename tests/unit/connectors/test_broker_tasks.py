"""Decompressing a task from a broker, to match it with its worker's report."""

import lzma

import kombu.compression
import pytest

from deadletters.connectors.celery import broker_tasks

BODY = b"[[42], {}, {}]"


@pytest.mark.parametrize("method", ["gzip", "bzip2", "lzma"])
def test_task_is_decompressed_only_within_the_limit(method):
    body, content_type = kombu.compression.compress(BODY, method)
    assert broker_tasks.decompress({"compression": content_type}, body) == BODY

    assert broker_tasks.decompress({"compression": content_type}, body, len(BODY) - 1) == body


def test_decoder_without_a_limit_is_not_used():
    kombu.compression.register(bytes, lambda data: lzma.decompress(data), "application/x-test-unlimited")
    body = lzma.compress(BODY, lzma.FORMAT_ALONE)

    assert broker_tasks.decompress({"compression": "application/x-test-unlimited"}, body) == body
