from django.apps import AppConfig
from django.core.checks import Tags, register


class APIConfig(AppConfig):
    name = "deadletters.contrib.api"
    label = "deadletters_api"
    verbose_name = "Dead letters API"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        from deadletters import signals
        from deadletters.contrib.api import checks, erasure
        from queues.maintenance import periodic

        checks.require_dependencies()
        register(checks.check_urls, Tags.urls)
        periodic.register(self.label, "deadletters.contrib.api.periodic_work.list_jobs")
        signals.collect_erasure_steps.connect(erasure.list_steps)
        signals.originals_erased.connect(erasure.erase_copies)
