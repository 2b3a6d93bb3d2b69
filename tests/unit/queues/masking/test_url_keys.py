"""Keys that a URL carries in place of its user name, or in its path."""

import pytest

from queues.masking.text import MASK, mask_text

KEY = "q7Zr" + "4kLm" * 2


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
    ],
)
def test_ordinary_name_is_shown(text):
    assert mask_text(text) == text
