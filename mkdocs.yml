# `make docs` builds this site into site/.
site_name: crdtsync
site_description: A replicated CRDT store, and a hub that keeps other systems in step through it.
use_directory_urls: false  # so that site/index.html can be opened without a server
hooks: [docs/site_hooks.py]
exclude_docs: |
  *.py
  __pycache__/

theme:
  name: material
  font: false  # system fonts
  features: [content.code.copy, navigation.footer, navigation.tabs, navigation.top]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate

validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn

markdown_extensions:
  - tables
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # the same anchors as GitHub
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format

nav:
  - Home: index.md
  - Guide:
      - guide/getting-started.md
      - guide/demo.md
      - guide/store.md
      - guide/embedding.md
      - guide/types.md
      - guide/cluster.md
      - guide/placement.md
      - guide/edge.md
      - guide/client.md
      - guide/http-api.md
      - guide/browsers.md
      - guide/feed.md
      - guide/queries.md
      - guide/import-export.md
      - guide/hub.md
      - guide/hub-databases.md
      - guide/hub-applications.md
      - guide/hub-kinds.md
      - guide/hub-schemas.md
      - guide/hub-migrations.md
      - guide/hub-values.md
      - guide/hub-existing-rows.md
      - guide/hub-safety.md
      - guide/hub-plan.md
      - guide/hub-transactions.md
      - guide/hub-ids.md
      - guide/hub-triggers.md
      - guide/hub-stock.md
      - guide/hub-catalogue.md
      - guide/hub-orders.md
      - guide/hub-order-tables.md
      - guide/hub-order-amounts.md
      - guide/hub-operations.md
      - guide/hub-verification.md
      - guide/hub-identity.md
      - guide/hub-history.md
      - guide/hub-changes.md
      - guide/hub-derived.md
      - guide/hub-flink.md
      - guide/hub-partitions.md
      - guide/hub-workers.md
      - guide/sizing.md
      - guide/hub-large-values.md
      - guide/connectors.md
      - guide/console.md
      - guide/production.md
      - guide/security.md
      - guide/access-control.md
      - guide/end-users.md
      - guide/deployment.md
      - guide/kubernetes.md
      - guide/monitoring.md
      - guide/tracing.md
      - guide/runbooks.md
      - guide/backup.md
      - guide/upgrading.md
      - guide/testing.md
      - guide/troubleshooting.md
      - examples.md
  - Reference:
      - reference/install.md
      - reference/python-api.md
      - reference/cli.md
      - reference/settings.md
      - reference/errors.md
      - reference/metrics.md
      - reference/grpc.md
      - reference/http-api.md
      - Connectors:
          - reference/connectors/postgres.md
          - reference/connectors/mysql.md
          - reference/connectors/sqlite.md
          - reference/connectors/shopify.md
          - reference/connectors/shopify-catalogue.md
          - reference/connectors/woocommerce.md
          - reference/connectors/woocommerce-catalogue.md
          - reference/connectors/debezium.md
          - reference/connectors/http.md
          - reference/connectors/kafka.md
          - reference/connectors/rabbitmq.md
          - reference/connectors/sqs.md
          - reference/connectors/redis.md
          - reference/connectors/opensearch.md
          - reference/connectors/neo4j.md
          - reference/connectors/files.md
      - Formats:
          - reference/data-format.md
          - reference/messages.md
          - reference/backup-format.md
          - reference/store-format.md
          - reference/replication-protocol.md
      - reference/glossary.md
  - Design:
      - architecture.md
      - design/data-model.md
      - design/types.md
      - design/storage.md
      - design/replication.md
      - design/membership.md
      - design/garbage-collection.md
      - design/placement.md
      - design/retirement.md
      - design/edge.md
      - design/replay.md
      - design/light-clients.md
      - design/restores.md
      - design/transport.md
      - design/access-control.md
      - design/client.md
      - design/change-feed.md
      - design/queries.md
      - design/backups.md
      - design/hub.md
      - design/fast-paths.md
      - design/testing.md
  - Project:
      - limits.md
      - trust.md
      - benchmarks.md
      - contributing.md
      - changelog.md
