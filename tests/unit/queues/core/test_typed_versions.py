"""A handler gets the payload that was sent, or is not called, even if the sender has another version of its class."""

import itertools
import json
import subprocess
import sys
from collections import deque
from dataclasses import InitVar, dataclass, field, make_dataclass
from datetime import date
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import uuid4

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import (
    AfterValidator,
    AliasChoices,
    BaseModel,
    ConfigDict,
    Field,
    RootModel,
    computed_field,
    create_model,
    model_serializer,
    model_validator,
    with_config,
)
from pydantic.alias_generators import to_camel
from pydantic.dataclasses import dataclass as pydantic_dataclass

from queues import InvalidMessage, MessageType, NewMessage, handles, testing
from queues.core.exceptions import PayloadMismatch
from queues.core.payloads import PayloadLimits, decode_payload
from queues.core.registry import registry
from tests.support.host_project import read_guide_block

pytestmark = pytest.mark.usefixtures("handlers")

NAME = "payments.Charge"


def receive(payload_class, payload, sender=NAME):
    with registry.temporary():
        handles(MessageType(NAME, payload_class))(lambda message: message.payload)
        return testing.run(sender, payload)


def transfer(payload, worker_class=None, sender_class=None):
    """Return the payload as a worker with `worker_class` gets it."""
    with registry.temporary():
        sender = MessageType(NAME, sender_class or type(payload))
    return receive(worker_class or sender.payload_class, payload, sender)


def load(payload_class, text):
    with registry.temporary():
        return MessageType(NAME, payload_class).adapter.load(decode_payload(text, None, limits=PayloadLimits()))


def holder(annotation):
    return create_model("Holder", value=annotation)


class Old(BaseModel, frozen=True):
    amount: int


class New(Old):
    cents: bool = False


@dataclass(frozen=True)
class OldData:
    amount: int


@dataclass(frozen=True)
class NewData(OldData):
    cents: bool = False


class OldDict(TypedDict):
    amount: int


class Other(BaseModel):
    iban: str
    cents: bool = True


def in_typed_dict(cls):
    return TypedDict("Wrapper", {"inner": cls})


PLACES = {
    "field": (lambda cls: cls, lambda item: item),
    "optional": (lambda cls: cls | None, lambda item: item),
    "list": (lambda cls: list[cls], lambda item: [item, item]),
    "lists": (lambda cls: list[list[cls]], lambda item: [[], [item]]),
    "tuple": (lambda cls: tuple[int, cls], lambda item: (1, item)),
    "deque": (lambda cls: deque[cls], lambda item: deque([item])),
    "set": (lambda cls: frozenset[cls], lambda item: frozenset([item])),
    "dict": (lambda cls: dict[str, cls], lambda item: {"a.b,#\0": item, "": item}),
    "numbers": (lambda cls: dict[int, cls], lambda item: {10: item, 9: item}),
    "union": (lambda cls: Other | cls | int, lambda item: item),
    "lists in a union": (lambda cls: list[Other] | list[cls], lambda item: [item]),
    "typed dict": (in_typed_dict, lambda item: {"inner": item}),
}


@pytest.mark.parametrize(("old", "new"), [(Old, New), (OldData, NewData)])
@pytest.mark.parametrize("place", PLACES)
def test_unknown_field_is_ignored_only_if_the_sender_has_not_set_it(old, new, place):
    annotate, wrap = PLACES[place]
    sender, worker = holder(annotate(new)), holder(annotate(old))

    assert transfer(sender(value=wrap(new(amount=500))), worker).value == wrap(old(amount=500))
    with pytest.raises(PayloadMismatch, match="cents"):
        transfer(sender(value=wrap(new(amount=500, cents=True))), worker)


@pytest.mark.parametrize("place", PLACES)
def test_fields_set_is_restored_at_any_depth(place):
    annotate, wrap = PLACES[place]
    for item in (New(amount=1), New(amount=1, cents=False)):
        payload = holder(annotate(New))(value=wrap(item))

        assert transfer(payload).model_dump_json(exclude_unset=True) == payload.model_dump_json(exclude_unset=True)


class CustomInit(Old):
    def __init__(self, **data):
        super().__init__(**data)


@pydantic_dataclass
class PydanticData:
    amount: int


@pytest.mark.parametrize("payload_class", [Old, OldData, OldDict, PydanticData, CustomInit, RootModel[Old]])
def test_unknown_field_of_plain_json_is_a_mismatch_that_names_the_remedy(payload_class):
    receive(payload_class, {"amount": 500})

    with pytest.raises(PayloadMismatch, match='extra="ignore"') as raised:
        receive(payload_class, {"amount": 500, "cents": False})

    assert raised.value.problems == "cents (unknown field)"


@pytest.mark.parametrize("key", ["ann@example.com", "hunter2", "Ann"])
def test_unknown_key_that_may_be_data_is_not_quoted(key):
    with pytest.raises(PayloadMismatch) as raised:
        receive(Old, {"amount": 500, key: 1})

    assert key not in str(raised.value) + raised.value.explain()
    assert key in raised.value.explain(with_keys=True)


class Ignoring(Old, extra="ignore"):
    pass


class Allowing(Old, extra="allow"):
    pass


class Forbidding(Old, extra="forbid"):
    pass


@with_config(extra="ignore")
@dataclass
class IgnoringData:
    amount: int


@with_config(extra="ignore")
class IgnoringDict(TypedDict):
    amount: int


class InheritingDict(IgnoringDict):
    pass


@pydantic_dataclass(config=ConfigDict(extra="ignore"))
class IgnoringPydanticData:
    amount: int


@pytest.mark.parametrize("cls", [Ignoring, Allowing, IgnoringData, IgnoringDict, InheritingDict, IgnoringPydanticData])
def test_class_that_sets_extra_accepts_unknown_fields_at_any_depth(cls):
    item = {"amount": 500, "cents": True}

    assert receive(holder(list[cls]), {"value": [item]}).value == [receive(cls, item)]


@pytest.mark.parametrize("name", ["Refund", "Cancel"])
def test_classes_of_the_guide_accept_a_removed_field(name):
    classes = {"__name__": __name__}
    exec(read_guide_block("Extra fields", "handlers.md"), classes)

    assert receive(classes[name], {"order_id": 1, "removed": True}).order_id == 1


def test_class_that_forbids_or_allows_extra_fields_also_decides_about_unset_ones():
    with pytest.raises(PayloadMismatch, match="extra_forbidden"):
        transfer(New(amount=1), Forbidding)

    assert transfer(New(amount=1), Allowing).model_extra == {"cents": False}


@pytest.mark.parametrize("cls", [Old, OldData, OldDict])
def test_class_does_not_ignore_the_unknown_fields_of_a_class_inside_it(cls):
    outer = create_model("Outer", __config__=ConfigDict(extra="ignore"), value=cls)

    with pytest.raises(PayloadMismatch, match=r"value\.cents"):
        receive(outer, {"value": {"amount": 1, "cents": True}})


def test_declaration_leaves_the_class_unchanged():
    receive(holder(Old), {"value": {"amount": 1}})

    assert Old.model_validate({"amount": 1, "cents": True}) == Old(amount=1)


def test_field_that_is_set_in_one_item_or_to_its_default_is_not_ignored():
    items = [New(amount=1), New(amount=2, cents=False), New(amount=3)]

    with pytest.raises(PayloadMismatch):
        transfer(holder(list[New])(value=items), holder(list[Old]))


def test_unset_field_keeps_the_senders_default():
    worker = create_model("Worker", amount=int, cents=(bool, True))

    received = transfer(New(amount=1), worker)

    assert received.cents is False
    assert received.model_fields_set == {"amount"}


def test_default_that_was_changed_in_place_is_unset_but_not_ignored():
    payload = create_model("Tagged", __base__=Old, tags=(list[str], []))(amount=1)
    assert transfer(payload, Old) == Old(amount=1)

    payload.tags.append("urgent")

    assert transfer(payload).model_fields_set == {"amount"}
    with pytest.raises(PayloadMismatch, match="tags"):
        transfer(payload, Old)


def test_factory_of_a_dataclass_is_called_only_for_a_collection():
    numbers = itertools.count()
    tagged = make_dataclass("Tagged", [("amount", int), ("tags", list[str], field(default_factory=lambda: ["a"]))])
    numbered = make_dataclass("Numbered", [("number", int, field(default_factory=numbers.__next__))])

    assert transfer(tagged(1), Old) == Old(amount=1)
    assert transfer(numbered()).number == 0
    assert next(numbers) == 1


def test_tag_selects_the_member_of_a_union_whose_fields_count():
    card = create_model("Card", kind=Literal["card"], note=(str, ""))
    cash = create_model("Cash", kind=Literal["cash"])
    new_cash = create_model("Cash", __base__=cash, note=(str, ""))
    sender, worker = (holder(Annotated[card | cls, Field(discriminator="kind")]) for cls in (new_cash, cash))

    assert transfer(sender(value=new_cash(kind="cash")), worker).value == cash(kind="cash")


def test_unset_field_does_not_make_a_union_choose_another_member():
    assert transfer(holder(New)(value=New(amount=1)), holder(Old | Ignoring)).value == Old(amount=1)


def test_renamed_field_gets_the_senders_value():
    class Migrating(Old):
        in_cents: bool = True

        @model_validator(mode="before")
        @classmethod
        def rename(cls, data):
            return {"amount": data["amount"], "in_cents": data.get("cents", True)}

    alias = Field(True, validation_alias=AliasChoices("in_cents", "cents"))
    aliased = transfer(New(amount=1), create_model("Aliased", amount=int, in_cents=(bool, alias)))

    assert transfer(New(amount=1), Migrating).in_cents is False
    assert aliased.in_cents is False
    assert aliased.model_fields_set == {"amount"}


def by_amount(items):
    return sorted((item for item in items if item.amount), key=lambda item: item.amount)


def test_items_keep_their_unset_fields_if_the_worker_filters_and_sorts_them():
    items = [New(amount=0), New(amount=3, cents=False), New(amount=2), New(amount=1, cents=False)]

    received = transfer(holder(list[New])(value=items), holder(Annotated[list[New], AfterValidator(by_amount)]))

    assert ["cents" in item.model_fields_set for item in received.value] == [True, False, True]


def test_members_of_a_set_keep_their_unset_fields():
    items = {New(amount=n, cents=False) if n % 3 else New(amount=n) for n in range(200)}

    received = transfer(holder(set[New])(value=items)).value

    assert {item.amount for item in received if "cents" not in item.model_fields_set} == set(range(0, 200, 3))


@dataclass
class Address:
    post_code: str = ""
    owner: Tree | None = None


class Pair(NamedTuple):
    left: Tree
    right: int = 0


class Tree(BaseModel, alias_generator=to_camel, validate_by_name=True):
    nick_name: str | None = None
    odd: int = Field(0, alias="+#0.a,b%")
    children: list[Tree] = []
    by_name: dict[str, Tree] = {}
    address: Address | None = None
    pair: Pair | None = None
    rooted: RootModel[list[New]] | None = None


TREES = st.recursive(
    st.builds(Tree),
    lambda trees: st.fixed_dictionaries(
        {},
        optional={
            "nick_name": st.none() | st.just("a"),
            "odd": st.integers(0, 1),
            "children": st.lists(trees, max_size=3),
            "by_name": st.dictionaries(st.sampled_from(["b", "aa", "é", "children"]), trees, max_size=3),
            "address": st.builds(Address, owner=trees),
            "pair": st.builds(Pair, trees),
            "rooted": st.just([{"amount": 1}, {"amount": 2, "cents": False}]),
        },
    ).map(Tree.model_validate),
    max_leaves=8,
)


def test_handler_sees_the_fields_that_the_sender_has_set():
    adapter = MessageType(NAME, Tree).adapter

    @settings(max_examples=40, derandomize=True)
    @given(TREES)
    def check(tree):
        raw, unset = adapter.dump(tree)
        reordered = json.loads(raw, object_pairs_hook=lambda pairs: dict(reversed(pairs)))  # As jsonb may.

        assert adapter.load(reordered, unset).model_dump(exclude_unset=True) == tree.model_dump(exclude_unset=True)

    check()


def test_list_of_unset_fields_has_no_keys_of_dictionaries_and_does_not_grow_with_equal_items():
    cls = holder(dict[str, list[New]])
    payload = cls(value={"ann@example.com": [New(amount=1)] * 1_000})

    unset = NewMessage(type=MessageType(NAME, cls), payload=payload).encode(PayloadLimits()).unset

    assert unset == "value.#0.#0-999.cents"


@pytest.mark.parametrize("unset", [",", "..", "+", "value.#0-999999999.x.y", "value.#9.cents", "#0.#0.#.a", "value.%"])
def test_path_that_leads_nowhere_is_skipped(unset):
    adapter = MessageType(NAME, holder(list[New])).adapter

    assert adapter.load({"value": [{"amount": 1, "cents": True}]}, unset).value == [New(amount=1, cents=True)]


@dataclass
class Computed:
    amount: int
    factor: InitVar[int] = 2
    total: int = field(init=False, default=0)
    label: str = field(init=False)

    def __post_init__(self, factor):
        self.total = self.amount * factor
        self.label = str(self.total)


def test_field_that_a_dataclass_computes_is_not_unknown():
    assert transfer(Computed(2)) == Computed(2)


class Stamps:
    @model_serializer(mode="wrap")
    def stamp(self, serialize):
        return {**serialize(self), "version": 2, "nonce": uuid4().hex}


class Stamped(Old, Stamps, strict=True):
    day: date = date(2027, 1, 5)


@dataclass(slots=True)
class StampedData(Stamps):
    amount: int


class StampedInit(CustomInit, Stamps):
    pass


class Doubled(Old):
    @computed_field
    def double(self) -> int:
        return 2 * self.amount


@pytest.mark.parametrize("cls", [Stamped, StampedData, StampedInit, Doubled])
def test_key_that_the_class_itself_writes_is_not_unknown(cls):
    payload = holder(list[Other | cls])(value=[cls(amount=1), cls(amount=2)])

    assert transfer(payload) == payload
    assert receive(type(payload), payload.model_dump(mode="json")) == payload
    with pytest.raises(PayloadMismatch, match=r": value\.cents \(unknown field\)\."):
        receive(holder(cls), {"value": {"amount": 1, "cents": True}})


@pytest.mark.parametrize("is_model", [True, False])
@pytest.mark.parametrize(("option", "key"), [("serialization_alias", "nickName"), ("validation_alias", "nick")])
def test_field_with_a_one_way_alias_is_accepted_only_at_its_default(is_model, option, key):
    nick = Field(None, **{option: "nickName"})
    cls = make_dataclass("Aliased", [("amount", int), ("nick", str | None, nick)])
    cls = create_model("Aliased", amount=int, nick=(str | None, nick)) if is_model else pydantic_dataclass(cls)
    payload = cls(amount=1)

    assert transfer(payload) == payload
    assert not is_model or transfer(payload).model_fields_set == {"amount"}
    assert transfer(payload, Old) == Old(amount=1)
    assert receive(cls, {"amount": 1, key: None}) == payload
    with pytest.raises(PayloadMismatch, match=key):
        receive(cls, {"amount": 1, key: "Ann"})
    payload.nick = None
    assert not is_model or transfer(payload).model_fields_set == {"amount", "nick"}
    payload.nick = "Ann"
    with pytest.raises(InvalidMessage, match="alias"):
        transfer(payload)


def test_default_that_depends_on_other_fields_is_unset_but_not_ignored():
    cls = create_model("Derived", amount=int, cents=(bool, Field(default_factory=lambda data: data["amount"] > 100)))

    assert transfer(cls(amount=500)).model_fields_set == {"amount"}
    with pytest.raises(PayloadMismatch, match="cents"):
        transfer(cls(amount=500), Old)


class Page[T](BaseModel):
    items: list[T]
    cursor: str = ""


def test_generic_model_can_be_sent_without_its_parameters():
    assert transfer(Page(items=[1]), sender_class=Page[int]).model_fields_set == {"items"}
    with pytest.raises(InvalidMessage, match="int_parsing"):
        transfer(Page(items=["a"]), sender_class=Page[int])


type Cents = int


class Strict(BaseModel, strict=True):
    cents: Cents = 0
    fee: Cents = 0
    approved: bool = False
    day: date | None = None
    rate: Decimal | None = None
    share: float = 0
    name: str = ""
    anything: Any = None


LONG = "0.10000000000000001"


@pytest.mark.parametrize("number", [f'"rate": {LONG}', f'"share": {LONG}', f'"anything": [{"9" * 5_000}]'], ids=len)
@pytest.mark.parametrize("member", ['"cents": "5"', '"approved": "yes"', f'"name": {LONG}', '"unknown": 1'])
def test_long_number_leaves_a_class_strict(number, member):
    with pytest.raises(PayloadMismatch, match=member.split('"')[1]):
        load(holder(Strict), f'{{"value": {{{member}, {number}}}}}')


@pytest.mark.parametrize("anything", ["0.1", LONG])
def test_strict_class_gets_every_digit_of_a_long_number(anything):
    payload = load(Strict, f'{{"day": "2027-01-05", "rate": {LONG}, "share": 0.1, "anything": {anything}}}')

    assert payload.day == date(2027, 1, 5)
    assert payload.rate == Decimal(LONG)
    assert str(payload.anything) == anything


def test_long_fraction_is_not_rounded_to_an_integer():
    with pytest.raises(PayloadMismatch, match="amount"):
        load(Old, '{"amount": 1.00000000000000001}')


class Line(BaseModel):
    qty: int = Field(gt=0)
    key: date | None = None


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ({"qty": "hunter2"}, "qty: Input should be a whole number"),
        ({"qty": 0}, "qty: Input should be greater than 0"),
        ({}, "qty: This field is required"),
        ({"qty": 1, "key": "hunter2"}, "key: Input should be a valid date or datetime"),
    ],
)
@pytest.mark.parametrize("index", [2, 20_000])
def test_explanation_has_the_index_and_words(line, words, index):
    with pytest.raises(PayloadMismatch) as raised:
        receive(create_model("Order", lines=list[Line]), {"lines": [{"qty": 1}] * index + [line]})

    assert raised.value.explain() == f"lines[{index}].{words}"
    assert raised.value.__context__ is None


@pytest.mark.parametrize("change", [{"cents": "5"}, {"name": "\ud800"}])
def test_large_payload_is_as_strict_as_a_small_one(change):
    with pytest.raises(PayloadMismatch):
        receive(Strict, {"anything": "a" * 200_000, **change})


class Partial(TypedDict, total=False):
    note: str


@pytest.mark.parametrize("annotation", [Old, OldData, OldDict, Other | Old, Partial | Old])
def test_large_payload_is_accepted_unless_a_required_field_is_missing(annotation):
    cls = create_model("Large", value=annotation, partial=Partial, computed=Computed, text=str)
    payload = {"partial": {}, "computed": {"amount": 1}, "text": "a" * 200_000}

    assert receive(cls, payload | {"value": {"amount": 1}}).value == receive(annotation, {"amount": 1})
    with pytest.raises(PayloadMismatch, match=r"value \(missing"):
        receive(cls, payload)


@pytest.mark.parametrize("wrap", [list, lambda items: dict(zip("abc", items, strict=True))])
def test_validation_stops_at_the_first_invalid_item(wrap):
    seen = []

    def refuse(value):
        seen.append(value)
        raise ValueError

    item = Annotated[int, AfterValidator(refuse)]

    with pytest.raises(PayloadMismatch):
        receive(holder(holder(list[item] | dict[str, item])), {"value": {"value": wrap([1, 2, 3])}})

    assert seen == [1]


MEMORY = """
import json, resource, sys
from pydantic import create_model
from queues import MessageType
from queues.core.exceptions import PayloadMismatch

fields = dict.fromkeys("abcdefgh", int)
cls = create_model("Large", numbers=(list[int], []), words=(list[str], []), counts=(dict[str, int], {}), **fields)
required = dict.fromkeys(fields, 1)
document = json.loads(json.dumps(eval(sys.argv[1])))
try:
    MessageType("large", cls).adapter.load(document)
except PayloadMismatch:
    pass
print(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss)
"""
KEYS = "{f'k{n}': 1 for n in range(700_000)}"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("valid", "mismatched"),
    [
        ("required | {'numbers': [100] * 2_000_000}", "required | {'numbers': ['a'] * 2_000_000}"),
        ("required | {'words': ['abcde'] * 1_000_000}", "{'words': ['abcde'] * 1_000_000}"),
        (f"required | {{'counts': {KEYS}}}", f"required | {KEYS}"),
    ],
    ids=["items", "missing fields", "unknown fields"],
)
def test_mismatch_needs_at_most_twice_the_memory_of_a_valid_payload(valid, mismatched):
    def measure(expression):
        return int(subprocess.check_output([sys.executable, "-c", MEMORY, expression]))

    assert measure(mismatched) <= 2 * measure(valid)
