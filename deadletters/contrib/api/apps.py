from django.apps import AppConfig


class APIConfig(AppConfig):
    name = "deadletters.contrib.api"
    label = "deadletters_api"
    verbose_name = "Dead letters API"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        from deadletters import signals
        from deadletters.contrib.api import erasure
        from queues.maintenance import periodic

        periodic.register(self.label, "deadletters.contrib.api.periodic_work.list_jobs")
        signals.collect_erasure_steps.connect(erasure.list_steps)
        signals.originals_erased.connect(erasure.erase_quotations)
