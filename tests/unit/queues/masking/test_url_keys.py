"""Keys that a URL carries in place of its user name, or in its path."""

from uuid import NAMESPACE_URL, uuid5

import pytest

from queues.masking.text import MASK, mask_text

KEY = "q7Zr" + "4kLm" * 2
LONG_KEY = KEY + "9xWp" * 5


@pytest.mark.parametrize(
    ("template", "shown"),
    [
        ("https://{}:@api.example/v1", f"https://{MASK}@api.example/v1"),
        ("https://{}:x-oauth-basic@git.example/a.git", f"https://{MASK}@git.example/a.git"),
        ("https://{}:unused@help.example", f"https://{MASK}@help.example"),
        ("https://api.example/tokens/{}", f"https://api.example/tokens/{MASK}"),
        ("https://{}:X@help.example", f"https://{MASK}@help.example"),
        ("https://{}:api_token@track.example", f"https://{MASK}@track.example"),
        ("clone {}:x-oauth-basic@git.example/a.git", f"clone {MASK}:x-oauth-basic@git.example/a.git"),
        ("https://{}@git.example", f"https://{MASK}@git.example"),
        ("https://{}abcd@git.example", f"https://{MASK}@git.example"),
        ("GET https://api.example/token/{} failed", f"GET https://api.example/token/{MASK} failed"),
        ("/v2/access_token/{}/orders", f"/v2/access_token/{MASK}/orders"),
        ("https://api.example/api_key/{}?page=2", f"https://api.example/api_key/{MASK}?page=2"),
        ("https://api.example/API-Key/{}", f"https://api.example/API-Key/{MASK}"),
        ("https://api.example/apikey/{}", f"https://api.example/apikey/{MASK}"),
    ],
)
def test_key_is_masked(template, shown):
    assert mask_text(template.format(KEY)) == shown
    assert mask_text(shown) == shown


@pytest.mark.parametrize(
    "text",
    [
        "ssh://git@git.example/a.git",
        "ssh://deploymentuser@git.example",
        "ftp://user1234567@files.example",
        f"postgres://reporting_user1:{MASK}@db.example/shop",
        "http://10.20.30.40?to=a@b.c",
        "https://api.example/token/refresh",
        "https://api.example/token/introspection",
        "https://api.example/api_key/42",
        'File "/app/token/migration_0001.py", line 3',
        'File "/site-packages/tiktoken/cl100k_base.py", line 3',
        'File "/site-packages/django/contrib/auth/0012_alter_user_first_name.py", line 3',
        "/run/secrets/database_password_2",
        "https://api.example/auth/oauth2-callback",
        "https://api.example/auth/GetAuthorizationRequest",
        "https://api.example/auth/resendVerificationEmailForCurrentUser",
        "at Handle() in /src/Shop/Auth/ExternalLoginConfirmationCommandHandler.cs:line 31",
        "/app/Auth/TwoFactorAuthenticationController.php",
        "/src/auth/OAuth2CallbackHandler.tsx",
        "/src/auth/oauth2Callback.mjs",
        "https://vault.example/v1/secret/data-warehouse-2",
        "https://api.example/password/reset-by-email",
        "https://pins.example/pin/123456789012345678",
        f"https://api.example/orders/{LONG_KEY}",
        f"https://api.example/page_token/{KEY}",
        f"https://api.example/secret_version/{LONG_KEY}",
        f"https://api.example/checkout/sessions/{LONG_KEY}",
        f"https://api.example/key/{uuid5(NAMESPACE_URL, 'order')}",
    ],
)
def test_ordinary_name_is_shown(text):
    assert mask_text(text) == text


@pytest.mark.parametrize(
    "name", ["secret", "secrets", "client_secret", "clientSecret", "password", "auth", "access-key", "signature", "key"]
)
def test_key_after_the_name_of_a_credential_is_masked(name):
    shown = f"GET https://api.example/v1/{name}/{MASK}/orders?page=2 failed"

    assert mask_text(shown.replace(MASK, LONG_KEY)) == shown
    assert mask_text(shown) == shown


@pytest.mark.parametrize("key", [LONG_KEY, "qZ" * 16, "q" * 32, "q" * 18 + "42", str(uuid5(NAMESPACE_URL, "key"))])
@pytest.mark.parametrize("template", ["/secret/{}", "/auth/secret/{}", r"\/secret\/{}", "%2Fsecret%2F{}"])
def test_key_is_masked_in_any_form_of_path(template, key):
    assert mask_text(template.format(key)) == template.format(MASK)


def test_settings_decide_which_names_in_a_path_are_secret(settings):
    settings.QUEUES = {**settings.QUEUES, "MASK_KEYS": ["voucher"], "MASK_EXEMPT_KEYS": ["signature"]}

    assert mask_text(f"/voucher/{LONG_KEY}") == f"/voucher/{MASK}"
    assert mask_text(f"/signature/{LONG_KEY}") == f"/signature/{LONG_KEY}"


@pytest.mark.parametrize("name", ["token", "secret", "client_secret", "password"])
@pytest.mark.parametrize("key", ["sk_" + "-".join(["abcd_1234"] * 3), "Horse" * 7, f"{LONG_KEY}.json"])
def test_key_with_separators_words_or_a_suffix_is_masked(name, key):
    assert mask_text(f"/{name}/{key}") == f"/{name}/{MASK}"
