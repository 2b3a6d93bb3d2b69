site_name: Deadletters
site_description: A dashboard for failed messages, and the PostgreSQL queues behind it.
site_dir: build/site
strict: true

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false
  features: [navigation.sections, content.code.copy]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: indigo}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: indigo}

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.quotes: {callouts: true}  # Renders "> [!WARNING]" as a box, as repository browsers do.
  - pymdownx.superfences: {custom_fences: [{name: mermaid, class: mermaid}]}
  - toc: {permalink: true}

nav:
  - index.md
  - Start:
      - choose.md
      - concepts.md
      - tutorial.md
      - tutorial-queues.md
  - On call:
      - operator-guide/troubleshooting.md
      - operator-guide/queues.md
      - operator-guide/celery-queues.md
      - operator-guide/triage.md
      - how-to/diagnostics.md
      - operator-guide/recovery.md
      - operator-guide/automatic-recovery.md
      - how-to/alerts.md
  - Built-in queues:
      - how-to/handlers.md
      - how-to/sending.md
      - how-to/retries.md
      - how-to/hooks.md
      - how-to/throughput.md
      - how-to/outbox.md
      - how-to/perspectives.md
      - how-to/django-tasks.md
      - how-to/testing.md
      - how-to/changes.md
  - Recipes:
      - how-to/schedules.md
      - how-to/bursts.md
      - how-to/reminders.md
      - how-to/payments.md
      - how-to/http-services.md
      - how-to/rate-limits.md
      - how-to/tenants.md
      - how-to/parallel-parts.md
      - how-to/move-a-task.md
  - Sources:
      - how-to/celery.md
      - how-to/services.md
      - how-to/kafka.md
      - how-to/rabbitmq.md
      - how-to/sqs.md
      - how-to/receipts.md
      - how-to/subject-rules.md
  - Workers:
      - how-to/workers.md
      - how-to/restarts.md
      - how-to/probes.md
      - how-to/dedicated-workers.md
      - how-to/beat.md
      - how-to/without-celery.md
  - Run:
      - how-to/deploy.md
      - how-to/install.md
      - how-to/production.md
      - how-to/access.md
      - how-to/personal-data.md
      - how-to/admin.md
      - how-to/backup.md
      - how-to/upgrade.md
      - how-to/scale.md
      - how-to/metrics.md
      - how-to/api.md
      - how-to/links.md
  - Extend:
      - how-to/other-languages.md
      - how-to/webhook.md
      - how-to/files.md
      - how-to/decoders.md
      - how-to/write-a-connector.md
      - reference/connectors.md
      - reference/protocol.md
  - Reference:
      - limits.md
      - threat-model.md
      - performance.md
      - reference/settings.md
      - reference/commands.md
      - reference/api.md
      - reference/tables.md
      - reference/lifecycle.md
      - reference/incidents.md
      - reference/formats.md
      - reference/glossary.md
  - Contribute:
      - architecture.md
      - sql.md
      - differences.md
