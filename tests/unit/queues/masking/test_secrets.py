"""The rules that tell secrets from the values and messages that look like them.

In the tables, `<a40>` stands for 40 random letters and digits, `<h40>` for hexadecimal digits, `<U16>` for capitals
and `<d10>` for digits. So this file contains nothing that looks like a real credential.
"""

import random
import re
import string
from base64 import b64encode
from typing import Any

import pytest

from queues.conf import QueueSettings
from queues.core.exceptions import InvalidSetting
from queues.masking.text import (
    MASK,
    find_secret_keys,
    get_rules_version,
    is_secret_item,
    mask_and_truncate,
    mask_subject,
    mask_text,
)

ALPHABETS = {
    "a": string.ascii_letters + string.digits,
    "h": "0123456789abcdef",
    "U": "ABCDEFGH234567",
    "d": "123456789",
}
UUID = "0b9e4c1a-77d2-4f3e-9a55-6c1d2e8f0a34"


def fill(template: str) -> tuple[str, str]:
    """Return the text, and the last random part or the part in «quotes», which must not survive masking."""
    generator, parts = random.Random(template), [""]

    def generate(match: re.Match[str]) -> str:
        parts.append(match[3] or "".join(generator.choices(ALPHABETS[match[1]], k=int(match[2]))))
        return parts[-1]

    return re.sub(r"<([ahUd])(\d+)>|«(.*?)»", generate, template), parts[-1]


KEYS = """
    AKIA<U16> <a3>8Q~<a34> AIza<a35> ya29.<a90> GOCSPX-<a28> dop_v1_<h64> hvs.<a90> dapi<h32> ghp_<a36>
    github_pat_<a22>_<a59> glpat-<a20> ATATT3<a180> npm_<a36> pypi-AgEIcHlwaS5vcmc<a70> dckr_pat_<a27> sk_live_<a24>
    rk_test_<a99> whsec_<a32> pi_<a24>_secret_<a25> shpat_<h32> sq0csp-<a43> EAAG<a120> xoxb-<d12>-<d13>-<a24>
    SG.<a22>.<a43> key-<h32> <h32>-us14 SK<h32> <d10>:AA<a33> M<a25>.<a6>.<a38> sk-proj-<a120> sk-ant-api03-<a95>
    hf_<a34> gsk_<a52> NRAK-<U27> glsa_<a32>_<h8> sntrys_<a90> eyJ<a20>.eyJ<a40>.<a43> $2b$12$<a53>
    $argon2id$v=19$m=65536,t=3,p=4$<a22>$<a43> pbkdf2_sha256$870000$<a22>$<a43>= $6$<a16>$<a86>
    SCRAM-SHA-256$4096:<a22>==$<a43>= scrypt:32768:8:1$<a16>$<h128> {SSHA}<a32>
"""


@pytest.mark.parametrize("context", ["%s", "rejected '%s'.", '{"note": "a\\n%s"}', "/a?b=%s&c=1", MASK + "%s"])
def test_key_is_masked_without_a_name(context: str) -> None:
    texts = [fill(context % key) for key in KEYS.split()]

    assert [text for text, secret in texts if secret[-8:] in mask_text(text)] == []


SECRET_TEXTS = [
    # URLs
    "POST https://hooks.slack.com/services/T<U8>/B<U8>/<a24> returned 404",
    "https://discord.com/api/webhooks/<d18>/<a68>",
    "url: /bot<d10>:<a35>/sendMessage (Caused by Timeout)",
    "https://shop.webhook.office.com/webhookb2/<h32>@<h32>/IncomingWebhook/<h32>",
    "https://chat.example/hooks/<h26>",
    "https://shop.example/reset-password/<a40>/",
    "https://b.s3.example/a.pdf?X-Amz-Expires=60&X-Amz-Signature=<h64>",
    "https://maps.example/json?address=x&key=<a32>",
    "https://shop.example/callback?code=<a40>&state=1",
    "https://<h32>@o1.ingest.example/42",
    "postgres://shop:«pa/ss#word»@db/shop",
    "redis:\\/\\/shop:«sunshine»@cache",
    # SQL and connection strings
    "ALTER ROLE shop WITH ENCRYPTED PASSWORD '«sunshine»' VALID UNTIL 'infinity'",
    "CREATE USER 'a'@'%' IDENTIFIED WITH mysql_native_password BY '«sunshine»'",
    "CREATE USER a IDENTIFIED BY «sunshine»;",
    "SET PASSWORD FOR 'a'@'%' = '«sunshine»'",
    "UPDATE users SET password = crypt('«sunshine»', gen_salt('bf'))",
    "SELECT 1 FROM users WHERE password='it''s «sunshine»'",
    "INSERT INTO users (name, password) VALUES ('bob', '«sunshine»')",
    "Duplicate entry '«sunshine»' for key 'users.api_key'",
    "Driver={SQL};UID=sa;PWD={a;«sunshine»};Encrypt=yes",
    "Server=db;Password=good «morning»;Timeout=3",
    "host=db password='good «morning»' dbname=shop",
    "jdbc:oracle:thin:shop/«sunshine»@db:1521/orders",
    "shop:«sunshine»@tcp(db:3306)/shop",
    "db:5432:shop:shop:«sunshine»",
    "[SQL: INSERT INTO users (name, password) VALUES (?, ?)]\n[parameters: ('bob', '«sunshine»')]",
    # Commands and environments
    "mysqldump -u root -p«sunshine» shop",
    "Command '['curl', '-u', 'shop:«sunshine»', 'https://a.example']' failed",
    "sshpass -p «sunshine» ssh a",
    "docker login -u shop -p '«sunshine»' registry.example",
    "redis-cli -h cache -a «sunshine» ping",
    "keytool -storepass «sunshine» -list",
    "HOME=/root\nSMTP_PASS=«sunshine»\nLANG=C",
    "environ({'SECRET_KEY_BASE': '<h64>'})",
    "MAILER_KEY=<a32>",
    "API_KEY_STRIPE=<a32>",
    "machine a.example login shop password «sunshine»",
    # Armour and HTTP
    "---- BEGIN SSH2 ENCRYPTED PRIVATE KEY ----\n<a64>\n---- END SSH2 ENCRYPTED PRIVATE KEY ----",
    "Private-Lines: 1\n<a64>\nPrivate-MAC: 00",
    '{"kty": "EC", "d": "<a43>"}',
    "private_key: |\n  <a64>\n  <a64>\nname: a",
    f"sent Basic «{b64encode(b'shop:sunshine').decode()}»",
    "Authorization: Bearer «sunshine» was rejected",
    "Authorization: Custom <a30>",
    "Stripe-Signature: t=1,v1=<h64>",
    'Content-Disposition: form-data; name="password"\r\n\r\n«sunshine»\r\n--',
    "HTTPBasicAuth('shop', '«sunshine»')",
    "get(url, auth=('shop', '«sunshine»'))",
    # Names
    "password=«sunshine»",
    "password=«expired»",
    "password: «sunshine»",
    "password: «sunshine» is too short",
    "password: correct horse battery «staple»",
    "password=«correct_horse»",
    "password=«invalid_grant»",
    "password: «BadWolf»",
    "password: «Summer2024Error»",
    'token: {"error": null, "value": "<a32>"}',
    'token: {"errors": [], "value": "<a32>"}',
    'token: {"error": 0, "value": "<a32>"}',
    "token: ValueError('<a32>')",
    "password: «wrong_password»",
    "Failed to set password: «not_my_dog»",
    "Failed to refresh token: «correct_horse»",
    "api_key: «not-a-real-key»",
    "Invalid token: invalid_<a32>",
    "Invalid token: invalid_grant <a32>",
    'Invalid token: {"error": "old", "access_token": "«sunshine»"}',
    "Invalid credentials: ('invalid_user', '«sunshine»')",
    "Invalid credentials: invalid_user:«sunshine»",
    "Cookie: access_denied; a=«sunshine»",
    "password_new=«sunshine»",
    "password=a&b;c,«sunshine»",
    "password=a)]b&&«sunshine»",
    "password=:«sunshine»",
    "password=a_b(c)«sunshine»",
    "api_key: «sunshine», user: bob",
    "password=Sun(«shine»)",
    "token: «sunshine»",
    "{'pin': «4821», 'a': 1}",
    "{'auth': '«sunshine»'}",
    "{User:bob Password:«sunshine»}",
    "Incorrect API key provided: <a32>.",
    "invalid token: expired <a32>",
    f"Invalid API key: «{UUID}»",
    "login failed with password '«sunshine»'",
    "failed to sign in with password: «sunshine» and a name",
    "wrong password for user bob: «hunter2»",
    "the password is «hunter2»",
    "Your verification code is «482913»",
    'password = os.getenv("PASSWORD", "«sunshine»")',
    'password: str = "«sunshine»"',
    '  File "a.py", line 3, in f\n    connect("host=db password=«sunshine»")',
    "password\n  String should have at least 9 characters [type=short, input_value='«sunshine»', input_type=str]",
]


@pytest.mark.parametrize("template", SECRET_TEXTS)
def test_secret_in_text_is_masked(template: str) -> None:
    text, secret = fill(template)
    masked = mask_text(text)

    assert secret not in masked
    assert mask_text(masked) == masked


@pytest.mark.parametrize("start", ["password=", "token: ", "Bearer ", "--api-key ", "amqp://shop:", "Cookie: "])
@pytest.mark.parametrize("separator", ["", "@", ")", ",", ":", "'"])
def test_mask_characters_do_not_protect_a_secret(start: str, separator: str) -> None:
    if start == "Bearer " and separator in "@),'":
        separator = ""  # These cannot be part of a bearer token.

    assert "hunter2" not in mask_text(f"{start}{MASK}{separator}hunter2@host")


INNOCENT_TEXTS = [
    "invalid token: expired",
    "Failed to refresh token: invalid_grant",
    "Failed to refresh token: temporarily_unavailable",
    "Failed to refresh access_token: 'admin_policy_enforced'",
    "Failed to refresh token: (invalid_client) Bad Request",
    "Failed to refresh token: ('invalid_grant: Bad Request', {'error': 'invalid_grant'})",
    'Failed to refresh token: {"error":"invalid_grant"}',
    'Failed to refresh token: { "error": { "code": 401, "message": "Expired" } }',
    'Failed to refresh token: {"error": true, "message": "Expired"}',
    'Failed to refresh token: {"error": 401, "message": "Expired"}',
    "Failed to refresh token: RefreshError('invalid_grant')",
    "Failed to refresh token: [Errno 111] Connection refused",
    "Failed to acquire token: AADSTS7000215: Invalid client secret provided.",
    "Could not verify token: auth/id-token-expired",
    "Invalid token: Signature has expired",
    "Invalid API key: API_KEY_INVALID",
    "auth: not_authed",
    "Could not load credentials: AccessDenied",
    "secret: ResourceNotFoundException",
    "Could not load credentials: X509Error",
    "Couldn't read the database secret: VaultDown",
    "password: password_too_common",
    "password: This password is entirely numeric.",
    "SyntaxError: Unexpected token: }",
    "Unexpected token: punc",
    "Unexpected token: '<'",
    "Unexpected token '<', \"<html>\" is not valid JSON",
    "signature: mismatch",
    "password: this field is required",
    "api_key: missing",
    "{'password': ['This field is required.']}",
    "{'password': [ErrorDetail(string='This field may not be blank.', code='blank')]}",
    '{"token": "Token is invalid or expired"}',
    "Bearer authentication failed",
    'WWW-Authenticate: Bearer realm="api", error="invalid_token"',
    "Authorization: Bearer token is missing",
    "Basic authentication is required",
    "ExpiredToken: The security token included in the request is expired",
    "failed to refresh access_token: context deadline exceeded",
    "failed to read secret: open /run/secrets/db: no such file",
    "cannot fetch token: 400 Bad Request",
    "required: ['password', 'email']",
    "    self.password = password",
    "POST https://auth:8443/oauth/token: 401 Unauthorized",
    'FATAL: password authentication failed for user "shop"',
    "Access denied for user 'shop'@'db' (using password: YES)",
    'null value in column "password" of relation "users"',
    'secret "db-credentials" not found',
    "arn:aws:secretsmanager:eu-west-1:123456789012:secret:prod/db",
    "KeyError: 'password'",
    "missing 2 required positional arguments: 'password' and 'token'",
    "    token = get_token(user)",
    '    password = request.POST["password"]',
    '    api_key = os.environ.get("API_KEY")',
    "    client = Client(api_key=settings.API_KEY)",
    '    headers = {"Authorization": f"Bearer {token}"}',
    '  File "a.py", line 3, in f\n    login(user=user, password=password)\nValueError: no',
    '  File "/app/auth/tokens.py", line 3, in check_password\n    if token == expected:',
    "password=None token=null secret='' has_password=true",
    "DB_PASSWORD=\nPWD=/srv/app",
    "password=*** token=[FILTERED] secret=${SECRET}",
    "UPDATE users SET password = %s WHERE token = $1",
    "INSERT INTO users (name, password) VALUES (%s, %s)",
    "max_tokens=4096, prompt_tokens: 18233, tokens: 12",
    "?pageToken=<a40>&idempotency_key=<a32>",
    "invalid page token: <a40>",
    "token_type=bearer token_id=<a24>",
    f"commit <h40>, trace 00-<h32>-<h16>-01, request {UUID}, image sha256:<h64>",
    "No such payment_intent: 'pi_<a24>'; publishable pk_live_<a24>",
    "cache key: <h32>",
    "task-queue-for-the-risk-assessment-of-orders sk-learn-model-for-the-risk-assessment",
    "mysql -h db -P 3306 -p shop",
    "https://shop.example:8443/users/bob@example.com",
]


@pytest.mark.parametrize("template", INNOCENT_TEXTS)
def test_diagnosis_is_not_masked(template: str) -> None:
    text, _ = fill(template)

    assert mask_text(text) == text


@pytest.mark.parametrize(
    ("name", "value"),
    [("password_new", "sunshine"), ("password", "expired"), ("secret_key_base", "x"), ("db_pass", "x"), ("pin", 0),
     ("passwordForAdmin", "x"), ("page_access_token", "x"), ("token", 123456), ("token", UUID), ("tokens", ["a", "b"]),
     ("mailer_key", "<a32>"), ("session", "<h32>"), ("TOKEN_GITHUB", "<a32>"), ("recovery_codes", ["1-2"]),
     ("password", ["This field is required.", "sunshine"]), ("passphrase", "the quick brown fox")],
)  # fmt: skip
def test_field_is_secret(name: str, value: Any) -> None:
    assert find_secret_keys([(name, fill(value)[0] if isinstance(value, str) else value)]) == {name}


@pytest.mark.parametrize(
    ("name", "value"),
    [("password", None), ("password", ""), ("secret", False), ("credentials", {}), ("token", "expired"),
     ("password", ["This field is required."]), ("auth", "basic"), ("input_tokens", 12), ("tokens", {"input": 12}),
     ("next_page_token", "<a40>"), ("NextToken", "<a40>"), ("idempotency_key", "<a32>"), ("key", "<h32>"),
     ("public_key", "<a40>"), ("api_key_id", "<a20>"), ("token_type", "x"), ("password_strength", "good"),
     ("customer_key", UUID), ("session", {"step": 1}), ("boarding_pass", "12A"), ("method_signature", "f(a)")],
)  # fmt: skip
def test_field_is_not_secret(name: str, value: Any) -> None:
    assert find_secret_keys([(name, fill(value)[0] if isinstance(value, str) else value)]) == set()


def test_private_members_of_a_web_key_are_secret() -> None:
    assert find_secret_keys({"kty": "EC", "x": "a", "d": "b"}.items()) == {"d"}


def test_argument_after_a_secret_option_is_secret() -> None:
    command = ["upload", "--password", "sunshine", "--token", "--verbose", "token", "file"]

    assert [item for index, item in enumerate(command) if is_secret_item(command, index)] == ["sunshine"]


def test_exemption_applies_to_that_name_everywhere_but_not_to_formats(settings) -> None:
    settings.QUEUES = {**settings.QUEUES, "MASK_EXEMPT_KEYS": ["deviceToken"]}
    key, _ = fill("ghp_<a36>")

    assert find_secret_keys([("device_token", "a"), ("old_device_token", "a"), ("token", "a")]) == {
        "old_device_token",
        "token",
    }
    assert mask_text("user.device_token=a token=a") == f"user.device_token=a token={MASK}"
    assert mask_subject("Device-Token", "a") == "a"
    assert mask_text(f"device_token={key}") == f"device_token={MASK}"


@pytest.mark.parametrize("keys", ["token", [""], [1], ["*_token"], ["taxId"]])
def test_invalid_exemption_is_rejected(keys: Any) -> None:
    with pytest.raises(InvalidSetting, match="MASK_EXEMPT_KEYS"):
        QueueSettings(mask_keys=("tax_id",), mask_exempt_keys=keys)


def test_each_setting_changes_the_version_but_its_order_does_not(settings) -> None:
    original, versions = settings.QUEUES, [get_rules_version()]
    for name in ("MASK_KEYS", "MASK_EXEMPT_KEYS", "MASK_PATTERNS"):
        for names in (["a", "b"], ["b", "a"]):
            settings.QUEUES = {**original, name: names}
            versions.append(get_rules_version())

    assert len(set(versions)) == 4


@pytest.mark.parametrize("part", ["ghp_<a36> ", "pwd=<a1> "])
def test_text_beyond_the_limit_is_hidden(monkeypatch, part: str) -> None:
    monkeypatch.setattr("queues.masking.text.MAX_TEXT_LENGTH", 1_000)
    for padding in range(600, 1_100, 7):
        masked = mask_text("- " * (padding // 2) + fill(part)[0] * 70 + "- " * 500 + "end")

        assert len(masked) <= 1_000
        assert "ghp_" not in masked
        assert "end" not in masked
        assert mask_text(masked) == masked


def test_truncation_does_not_show_a_key_that_crosses_the_end_of_what_was_read() -> None:
    key, secret = fill("ghp_<a36>")
    for length in range(4_050, 4_100):
        assert secret[:4] not in mask_and_truncate(f"token={'x' * length} {key} {'-' * 100}", 100)


def test_configured_pattern_does_not_search_a_long_word(settings) -> None:
    """The pattern takes about half an hour on the word."""
    settings.QUEUES = {**settings.QUEUES, "MASK_PATTERNS": [r"\w+@\w+"]}

    assert mask_text(f"{'x' * 900_000} from a@b") == f"{MASK} from {MASK}"
