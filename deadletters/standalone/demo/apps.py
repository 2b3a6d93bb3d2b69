"""Django app configuration of the demo shop."""

from django.apps import AppConfig


class DemoConfig(AppConfig):
    name = "deadletters.standalone.demo"
    label = "demo"
    verbose_name = "Demo shop"
