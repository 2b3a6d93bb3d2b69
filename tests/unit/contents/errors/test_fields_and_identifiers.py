"""The field of a validation error splits groups, and the identifier of a failed lookup does not."""

import traceback
from dataclasses import make_dataclass

import jsonschema
import pydantic
import pytest
from rest_framework import serializers

from deadletters.common.failures.failure import attribution
from tests.support.error_texts import HANDLER_FRAME, format_error, get_fingerprint, get_hash


class Customer(pydantic.BaseModel, extra="forbid"):
    country: str
    age: int
    stock: dict[str, int] = {}


class Order(pydantic.BaseModel):
    customers: dict[str, list[Customer]]


class CustomerSerializer(serializers.Serializer):
    country = serializers.CharField()
    age = serializers.IntegerField()


def fail(validate, data, describe=lambda error: attribution(error).text):
    try:
        validate(data)
    except Exception as error:
        return get_fingerprint(describe(error))
    raise AssertionError("The data is valid.")


@pytest.mark.parametrize(
    "describe", [lambda error: attribution(error).text, lambda error: "".join(traceback.format_exception(error))]
)
@pytest.mark.parametrize(
    "validate",
    [
        Customer.model_validate,
        lambda data: Order(customers={"a" * data.get("age", 1): [{"country": "", "age": 1}] * len(data) + [data]}),
        lambda data: CustomerSerializer(data=data).is_valid(raise_exception=True),
        lambda data: CustomerSerializer(data=[data], many=True).is_valid(raise_exception=True),
        lambda data: jsonschema.validate(data, {"required": ["country", "age"]}),
        lambda data: make_dataclass("Customer", ["country", "age"])(**data),
    ],
)
def test_each_missing_field_has_one_group(validate, describe):
    country = [fail(validate, data, describe) for data in ({"age": 1}, {"age": 2}, {})]
    age = [fail(validate, {"country": name}, describe) for name in ("CH", "NO")]

    assert [len({each.value for each in errors}) for errors in (country, age, country + age)] == [1, 1, 2]
    assert "country" in country[0].title


@pytest.mark.parametrize("add", [lambda key: {key: 1}, lambda key: {"stock": {key: "many"}}])
def test_keys_that_the_sender_chose_do_not_count(add):
    first, second = (fail(Customer.model_validate, {"country": "CH", "age": 1} | add(key)) for key in ("fig", "nut"))

    assert first.value == second.value


@pytest.mark.parametrize(
    ("template", "values"),
    [
        ("ValidationError: 1 validation error for A\n%\n  field required (type=value_error.missing)", "age zip"),
        ("django.core.exceptions.ValidationError: {'%': ['This field cannot be blank.']}", "line1 line2"),
        ("marshmallow.exceptions.ValidationError: {0: {'to': {'%': ['Missing data for required field.']}}}", "age zip"),
        ("ValidationError: 1 is no string\n\nFailed validating 'type' in schema['properties']['%']:", "age zip"),
        ("msgspec.ValidationError: Object missing required field `%`", "age zip"),
        ("msgspec.ValidationError: Expected `int`, got `str` - at `$[3].%`", "age zip"),
        ("voluptuous.error.MultipleInvalid: required key not provided @ data['%']", "age zip"),
        ("shop.Declined [%]: %", "51 05"),
        ("shop.InvalidCard [%]: %", "51 expired_card incorrect_cvc"),
        ("shop.UnknownError [%]: %", "1001 1002"),
        ("shop.GatewayError [%]: Unknown status %", "1001 1002"),
        ("shop.GatewayError [%]: Product 7 not found", "E1 E2"),
        ("shop.ProductNotFound [HTTP %]: gone", "404 410"),
        ("stripe.InvalidRequestError [%]: %", "parameter_empty rate_limit"),
        ("ValidationError: 1 validation error for A\n%\n  Field required", "ID SKU first-name größe line1"),
    ],
)
def test_fields_and_error_codes_stay_apart(template, values):
    errors = [format_error(template.replace("%", value), HANDLER_FRAME) for value in values.split()]

    assert len(set(map(get_hash, errors))) == len(errors)


@pytest.mark.parametrize("describe", [str, lambda line: format_error(line, HANDLER_FRAME)])
@pytest.mark.parametrize(
    "template",
    [
        "shop.UnknownProduct [%]: %",
        "shop.UnknownProduct: %",
        "shop.UnknownProductError [%]: %",
        "shop.ProductMissing [%]: %",
        "shop.ProductNotFoundError [%]: not in the catalogue",
        "shop.InvalidCoupon [%]: % cannot be used",
        "shop.CatalogueError [%]: Unknown product code '%'",
        "shop.CatalogueError [%]: Product % not found",
    ],
)
def test_identifiers_share_a_group(template, describe):
    errors = [get_fingerprint(describe(template.replace("%", code))) for code in ("SKU-1", "4711", "CHF", "red_hat")]

    assert len({(error.value, error.title) for error in errors}) == 1
    assert {error.error_code for error in errors} == {""}


@pytest.mark.parametrize(
    ("template", "code"),
    [
        ("shop.InvalidCard [%]: %", "stolen_card"),
        ("shop.InvalidTransaction [%]: error %", "1001"),
        ("shop.InvalidCoupon [%]: %", "already_used"),
        ("shop.UnknownPaymentError [%]: Try again", "1001"),
        ("shop.UnknownGatewayResponse [%]: %", "91"),
        ("shop.GatewayError [%]: Unknown decline code %", "91"),
        ("azure.core.exceptions.ResourceNotFoundError [%]: (%) It is gone", "ContainerNotFound"),
    ],
)
def test_policies_can_select_a_code_that_gives_a_reason(template, code):
    assert get_fingerprint(format_error(template.replace("%", code), HANDLER_FRAME)).error_code == code


@pytest.mark.parametrize(
    "line",
    [
        "ValidationError: {'ann.smith@shop.example': ['Already invited.']}",
        "ValidationError: {'SKU123': ['Sold out.']}",
        "ValidationError: 1 validation error for RootModel[dict[str, int]]\nann\n  Input should be an integer",
    ],
)
def test_data_is_not_shown_as_a_field(line):
    assert get_fingerprint(format_error(line, HANDLER_FRAME)).title == "ValidationError"
