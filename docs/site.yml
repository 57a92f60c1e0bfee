# The configuration of the documentation site, in Zensical's mkdocs.yml format. See documentation.md.
site_name: Ottla
site_description: The Kafka that you pip install
copyright: Apache License 2.0. Apache Kafka is a trademark of the Apache Software Foundation, which is not affiliated with Ottla.
docs_dir: pages
use_directory_urls: false # so that the pages also open from a folder

# Every page must be listed. A pattern stands for the matching pages that no other entry names.
nav:
  - Get started:
      - Overview: index.md
      - start/install.md
      - start/first-record.md
      - start/first-test.md
      - start/tutorial.md
      - When to choose Ottla: choosing.md
  - Concepts:
      - Overview: concepts/index.md
      - concepts/topics.md
      - concepts/producers.md
      - concepts/consumer-groups.md
      - concepts/replication.md
      - concepts/transactions.md
      - concepts/streams.md
      - concepts/connect.md
  - Guides:
      - Overview: guides.md
      - how-to.md
      - Develop:
          - Local development: dev.md
          - Python client: client.md
          - Project file: project.md
          - Job queues: queues.md
          - Celery: celery.md
          - Django: django.md
          - The outbox pattern: outbox.md
          - Queue settings: queue-settings.md
          - Testing: testing.md
          - Schemas: schemas.md
          - Schema registry: registry.md
          - Streams: streams.md
          - Tracing: tracing.md
      - Move and query data:
          - Connect: connect.md
          - Sink connectors: connect-sinks.md
          - Databases and applications:
              - connectors/README.md
              - connectors/*.md
          - Iceberg tables: tables.md
          - SQL: sql.md
      - Operate:
          - Running a broker or a cluster: operations.md
          - Deployment: deployment.md
          - The connection file: connection.md
          - Security: security.md
          - Monitoring: monitoring.md
          - Console: console.md
          - Sizing: sizing.md
          - Repair of damaged replicas: repair.md
          - Durability: durability.md
          - Backup and restore: backup.md
          - Object storage: object-storage.md
          - Rebalancing: rebalancing.md
          - Upgrades: upgrades.md
          - Troubleshooting: troubleshooting.md
      - Migrate:
          - Migrating from Kafka: migrate.md
          - From other Python clients: other-clients.md
  - Reference:
      - Overview: reference.md
      - Python API:
          - reference/python/*.md
      - Commands:
          - reference/commands/index.md
          - Conventions: cli.md
          - reference/commands/*.md
      - Settings:
          - reference/settings/*.md
      - Connectors:
          - reference/connectors/index.md
          - reference/connectors/common.md
          - reference/connectors/converters.md
          - reference/connectors/transforms.md
          - reference/connectors/predicates.md
          - reference/connectors/*.md
      - reference/metrics.md
      - Compatibility with Kafka: compatibility.md
      - performance.md
      - changelog.md
  - Contributing:
      - Overview: contributing.md
      - architecture.md
      - design.md
      - simulation.md
      - benchmarks.md
      - thresholds.md
      - documentation.md
      - Reporting a vulnerability: reporting.md
      - Decisions:
          - decisions/README.md
          - decisions/*.md

extra:
  # These pages mention everything, and would push the guides out of the first search results.
  unsearched: [changelog.md, design.md, decisions/*]

theme:
  font: false # no request to another host
  logo: assets/logo.svg
  favicon: assets/logo.svg
  features:
    - content.code.copy
    - navigation.footer
    - navigation.indexes
    - navigation.prune
    - navigation.tabs
    - navigation.top
    - search.highlight
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: teal
      accent: teal
      toggle: { icon: lucide/sun, name: Switch to dark mode }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: teal
      accent: teal
      toggle: { icon: lucide/moon, name: Switch to light mode }
extra_css: [assets/site.css]

markdown_extensions:
  - attr_list
  - sane_lists
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
      slugify: { object: pymdownx.slugs.slugify, kwds: { case: lower } } # GitHub's anchors

plugins: # scripts/docs/search.py adds search
  - mkdocstrings:
      handlers:
        python:
          paths: [../../python]
          options:
            filters: ["!^_"]
            inherited_members: true
            line_length: 80
            members_order: source
            merge_init_into_class: true
            docstring_section_style: list
            docstring_options: { warn_missing_types: false }
            separate_signature: true
            show_bases: false
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
            signature_crossrefs: true
