from django.apps import AppConfig


class AlertsConfig(AppConfig):
    name = "deadletters.contrib.alerts"
    label = "deadletters_alerts"
    verbose_name = "Alerts"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        from deadletters.contrib.alerts import erasure, periodic_work
        from deadletters.erasure import steps
        from queues.maintenance import periodic

        periodic.register(self.label, periodic_work.list_jobs)
        steps.collect_steps.connect(erasure.list_steps)
        steps.originals_deleted.connect(erasure.erase_quotations)
