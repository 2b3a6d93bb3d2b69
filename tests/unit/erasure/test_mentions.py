"""Which texts mention a subject's ID."""

import pytest

from deadletters.erasure.mentions import Mentions


@pytest.mark.parametrize(
    ("subject_id", "text", "expected"),
    [
        ("ann@shop.example", "Mail to ANN@shop.example.", "Mail to [erased]."),
        ("ann@shop.example", "subject=customer%3Aann%40shop.example&q=x", "subject=customer%3A[erased]&q=x"),
        ("ann@shop.example", "stream customer-ann@shop.example", "stream customer-[erased]"),
        ("ann@shop.example", r'"to:\nann@shop.example"', r'"to:\n[erased]"'),
        ("Zoë@shop.example", r'"zo\u00eb@shop.example" zo%C3%AB%40shop.example', '"[erased]" [erased]'),
        ("CUS-10042", "invoice_CUS-10042.pdf", "invoice_[erased].pdf"),
        (
            "42",
            'customer 42, customer:42, "customer_id": 42',
            'customer [erased], customer:[erased], "customer_id": [erased]',
        ),
        ("42", '{"id": "42", "type": "customer"}', '{"id": "[erased]", "type": "customer"}'),
        ("42", '{"type": "customer", "id": "42"}', '{"type": "customer", "id": "[erased]"}'),
        ("ann@shop.example", "用户ann@shop.example不存在", "用户[erased]不存在"),
        ("ann@shop.example", r"\x12ann@shop.example \u003cann@shop.example", r"\x12[erased] \u003c[erased]"),
        (".*", "customer .*", "customer [erased]"),
    ],
)
def test_mention_is_replaced(subject_id, text, expected):
    assert Mentions("customer", subject_id).redact(text) == expected


@pytest.mark.parametrize(
    ("subject_id", "text"),
    [
        ("ann@shop.example", "joann@shop.example jo.ann@shop.example ann@shop.example.org ann@shopXexample"),
        ("CUS-10042", "CUS-100421 CUS-10042-1"),
        ("42", '42 letters, order 42, customer 421, customer 42.5, {"id": "42", "type": "order"}'),
        ("张三", "customer 张三丰"),
        ("ann@shop.example", r"zoëann@shop.example zo\u00ebann@shop.example"),
        ("timeout", "a timeout"),
        ("20260115", "report of 20260115"),
        (".*", "customer 42"),
        ("a%b_c.+[x]", "aXbYc..x"),
    ],
)
def test_similar_text_is_no_mention(subject_id, text):
    assert not Mentions("customer", subject_id).are_in(text)
