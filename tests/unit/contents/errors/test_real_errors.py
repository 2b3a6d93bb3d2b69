"""Error codes, and the errors behind retry wrappers and in the formats of AWS."""

import json
import traceback

import pytest
from celery.exceptions import MaxRetriesExceededError, Reject, Retry
from urllib3.exceptions import MaxRetryError

from deadletters.common.failures.failure import attribution
from deadletters.contents.errors.error_lines import mask_error_line, mask_other_error_lines
from deadletters.contrib.frameworks import aws, read_report
from tests.support.error_texts import HANDLER_FRAME, format_error, format_exception, get_fingerprint, get_hash
from tests.support.framework_samples import FUNCTION


@pytest.mark.parametrize(
    ("template", "codes"),
    [
        ("ClientError: An error occurred (CODE) when calling the Get operation: VALUE", ("ExpiredToken", "SlowDown")),
        ("AuthError: Failed to refresh token: CODE", ("invalid_grant", "temporarily_unavailable")),
        ("OSError: [Errno CODE] Bad: VALUE", ("28", "24")),
        ("smtplib.SMTPRecipientsRefused: {VALUE: (CODE, b'No')}", ("550", "452")),
        ("pymysql.err.OperationalError [HY000]: (CODE, VALUE)", ("1205", "1364")),
        ("SlackApiError: VALUE\nResponse: {'ok': False, 'error': 'CODE'}", ("ratelimited", "is_archived")),
        ("RpcError: VALUE\n\tstatus = StatusCode.CODE", ("UNAVAILABLE", "INTERNAL")),
        ("CalledProcessError: Command VALUE returned non-zero exit status CODE.", ("1", "137")),
        ("sqlite3.OperationalError: CODE: VALUE", ("no such table", "no such column")),
        ("LoggedError: VALUE answered with status CODE", ("401", "503")),
    ],
)
def test_codes_split_groups_and_values_do_not(template, codes):
    for describe in (
        str,
        lambda line: format_error(line, HANDLER_FRAME),
        lambda line: format_error("Failed", HANDLER_FRAME, causes=(format_exception(line, HANDLER_FRAME),)),
    ):
        first, second = (
            {get_hash(describe(template.replace("CODE", code).replace("VALUE", value))) for value in ("'a_b'", "'404'")}
            for code in codes
        )

        assert len(first) == len(second) == 1
        assert first != second


@pytest.mark.parametrize(
    "message",
    [
        "Unknown user: john_doe",
        "Bad postal code: 12345",
        "'not_found'",
        "No /a/failed_jobs",
        "{'code': 'SUMMER'}",
        "503 rows",
    ],
)
def test_data_is_not_a_code(message):
    assert get_hash(format_error(f"Bad: {message}", HANDLER_FRAME)) == get_hash(format_error("Bad", HANDLER_FRAME))


def test_code_is_the_same_whether_or_not_the_client_stored_it():
    text = format_error("HttpResponseError [HTTP 503]: (ServerBusy) Wait", HANDLER_FRAME)

    assert get_hash(text) == get_hash(text.replace("503", "503, ServerBusy"))


def test_secret_that_looks_like_a_code_does_not_count():
    hidden = get_fingerprint(
        format_error("Bad: not_mine", HANDLER_FRAME), hide=lambda text: text.replace("not_mine", "")
    )

    assert hidden.value == get_hash(format_error("Bad", HANDLER_FRAME))


@pytest.mark.parametrize("wrapper", [MaxRetriesExceededError, Reject, Retry, type("RetryError", (Exception,), {})])
def test_retry_wrapper_is_shown_and_grouped_as_its_cause(wrapper):
    with pytest.raises(TimeoutError) as cause:
        raise TimeoutError("bank is down")
    with pytest.raises(wrapper) as caught:
        raise wrapper("gave up") from cause.value

    for text in (attribution(caught.value).text, "".join(traceback.format_exception(caught.value))):
        assert get_fingerprint(text) == get_fingerprint(attribution(cause.value).text)
        assert mask_error_line(text) == "TimeoutError: bank is down"
        assert wrapper.__name__ in "".join(mask_other_error_lines(text, 300))


@pytest.mark.parametrize(
    ("error", "title"),
    [
        (Retry(exc=TimeoutError()), "TimeoutError"),
        (Reject(TimeoutError()), "TimeoutError"),
        (MaxRetryError(None, "/", TimeoutError()), "TimeoutError"),
        (MaxRetriesExceededError(), "MaxRetriesExceededError"),
    ],
)
def test_wrapper_that_is_raised_outside_an_except_block(error, title):
    with pytest.raises(type(error)):
        raise error

    assert get_fingerprint(attribution(error).text).title == title


PYTHON_ERROR = {
    "errorType": "KeyError",
    "errorMessage": "'a'",
    "stackTrace": ['  File "/var/task/app.py", line 3, in handle\n    event["a"]\n'],
}
NODE_ERROR = {"errorType": "Error", "errorMessage": "no", "trace": ["Error: no", "    at run (/var/task/a.js:1:2)"]}
CONTEXT = {"functionArn": FUNCTION, "condition": "RetriesExhausted"}
RECORD = {"requestContext": CONTEXT, "responsePayload": PYTHON_ERROR}


@pytest.mark.parametrize(
    ("attributes", "body", "title", "has_location"),
    [
        ({"ErrorCode": "200", "ErrorMessage": "no stock"}, {}, "no stock", False),
        ({"ErrorCode": "200", "ErrorMessage": json.dumps(PYTHON_ERROR)}, {}, "KeyError", True),
        ({"ErrorCode": "AWS.SimpleQueueService.NonExistentQueue", "ErrorMessage": "x"}, {}, "NonExistentQueue", False),
        ({"ERROR_CODE": "NO_PERMISSIONS", "ERROR_MESSAGE": "x"}, {}, "NO_PERMISSIONS", False),
        ({}, RECORD, "KeyError", True),
        ({}, {**RECORD, "responsePayload": NODE_ERROR}, "Error", True),
        ({}, {"Type": "Notification", "Message": json.dumps(RECORD)}, "KeyError", True),
        ({}, {"source": "lambda", "detail": RECORD}, "KeyError", True),
        ({}, {"requestContext": CONTEXT | {"condition": "EventAgeExceeded"}}, "EventAgeExceeded", False),
    ],
)
def test_aws_error_is_read(attributes, body, title, has_location):
    failure = aws.read_attributes(attributes) or read_report(attributes, json.dumps(body).encode()).failure

    fingerprint = get_fingerprint(failure.text)

    assert (fingerprint.title, bool(fingerprint.location)) == (title, has_location)


@pytest.mark.parametrize("body", ["requestContext", '["requestContext"]', '{"requestContext": {"condition": "new"}}'])
def test_other_body_has_no_aws_error(body):
    assert read_report({}, body.encode()) is None


@pytest.mark.parametrize(
    "response",
    [
        "main.go",
        {"errorMessage": "panic", "stackTrace": "main.go"},
        {"errorMessage": "panic", "stackTrace": [{"path": "main.go", "line": 3}]},
        {"stackTrace": ["main.go"]},
    ],
)
def test_lambda_response_in_another_shape_is_kept(response):
    failure = read_report({}, json.dumps(RECORD | {"responsePayload": response}).encode()).failure

    assert "main.go" in json.dumps(failure.detail)
