from django.apps import AppConfig
from django.db.models.signals import post_migrate


class AlertsConfig(AppConfig):
    name = "deadletters.contrib.alerts"
    label = "deadletters_alerts"
    verbose_name = "Alerts"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        from deadletters import signals
        from deadletters.contrib.alerts import checks, erasure, receivers, sql  # noqa: F401
        from deadletters.contrib.alerts.channels import AlertTransport
        from deadletters.contrib.alerts.models import ALERT_PREFIX
        from queues.maintenance import periodic
        from queues.setup import definitions
        from queues.transports import routes

        periodic.register(self.label, "deadletters.contrib.alerts.periodic_work.list_jobs")
        definitions.register(self.label, sql.render_definitions)
        routes.reserve_prefix(ALERT_PREFIX, AlertTransport(), is_urgent=True)
        post_migrate.connect(receivers.after_migrate, sender=self)
        signals.collect_overview_context.connect(receivers.get_overview_context)
        signals.group_inherited.connect(receivers.copy_alerts)
        signals.collect_erasure_steps.connect(erasure.list_steps)
