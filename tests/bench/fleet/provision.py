"""Create the sources, an alert rule and an operator's credentials. This runs in the dashboard's own version."""

import json

from django.conf import settings
from django.contrib.auth.models import User
from django.test import Client

from deadletters.connectors.remote.tokens import issue_token
from deadletters.contrib.alerts.models import AlertKind, AlertRule
from deadletters.contrib.api.tokens import create_token
from deadletters.models import RemoteSource


def provision(*sources: str) -> None:
    """Print the credentials as JSON."""
    user, client = User.objects.get(is_superuser=True), Client()
    client.force_login(user)
    # With the default of ten minutes, the outage would be too short to raise a false alert.
    AlertRule.objects.create(name="Silent", kind=AlertKind.CONNECTOR_SILENT, channel="bench", minutes=1)
    api_token = create_token(user=user, owner=user, days=1, name="bench", reason="")["token"]
    credentials = {
        "cookie": f"{settings.SESSION_COOKIE_NAME}={client.session.session_key}",
        "api": api_token,
        "sources": {name: issue_token(RemoteSource.objects.create(name=name)) for name in sources},
    }
    print(json.dumps(credentials))
