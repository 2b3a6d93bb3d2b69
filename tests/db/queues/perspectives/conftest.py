import pytest

from tests.support.read_models import create_application


@pytest.fixture
def app(db):
    with create_application() as application:
        yield application


@pytest.fixture(params=[True, False], ids=["independent", "sequential"])
def independent(request):
    return request.param
