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
  - admonition
  - pymdownx.highlight
  - pymdownx.superfences
  - toc: {permalink: true}

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          options:
            preload_modules: [deadletters]
            heading_level: 3
            show_root_heading: true
            show_root_full_path: false
            show_source: false
            separate_signature: true
            show_signature_annotations: true
            docstring_options: {warn_missing_types: false}

nav:
  - index.md
  - tutorial.md
  - Operator guide:
      - operator-guide/triage.md
      - operator-guide/search.md
      - operator-guide/groups.md
      - operator-guide/common-attributes.md
      - operator-guide/recovery.md
      - operator-guide/bulk-edit.md
      - operator-guide/automatic-recovery.md
      - operator-guide/queues.md
      - operator-guide/sources.md
      - operator-guide/permissions.md
  - How-to guides:
      - Write code:
          - how-to/handlers.md
          - how-to/django-tasks.md
          - how-to/concurrency.md
          - how-to/send.md
          - how-to/outbox.md
          - how-to/perspectives.md
          - how-to/hooks.md
          - how-to/changes.md
          - how-to/testing.md
          - how-to/replay.md
      - Connect existing systems:
          - how-to/services.md
          - how-to/other-languages.md
          - how-to/celery.md
          - how-to/kafka.md
          - how-to/rabbitmq.md
          - how-to/sqs.md
          - how-to/whizbang.md
          - how-to/webhook.md
          - how-to/import-file.md
          - how-to/subject-rules.md
          - how-to/decoders.md
          - how-to/receipts.md
      - Run in production:
          - how-to/install.md
          - how-to/deploy.md
          - how-to/sign-in.md
          - how-to/workers.md
          - how-to/alerts.md
          - how-to/links.md
          - how-to/metrics.md
          - how-to/api.md
          - how-to/retention.md
          - how-to/erase.md
          - how-to/scale.md
          - how-to/backup.md
          - how-to/privileges.md
          - how-to/upgrade.md
          - how-to/uninstall.md
          - how-to/translate.md
  - Reference:
      - reference/api.md
      - reference/protocol.md
      - reference/settings.md
      - reference/commands.md
      - reference/checks.md
      - reference/connectors.md
      - reference/formats.md
      - reference/lifecycle.md
      - reference/sql.md
      - reference/glossary.md
  - Explanation:
      - architecture.md
      - guarantees.md
      - performance.md
  - upgrading.md
