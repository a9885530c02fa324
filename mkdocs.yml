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
  - Evaluate:
      - evaluate/concepts.md
      - evaluate/maturity.md
      - evaluate/databases.md
      - evaluate/conflicts.md
      - limits.md
      - benchmarks.md
  - Guide:
      - guide/getting-started.md
      - guide/demo.md
      - The store in your programs:
          - guide/store.md
          - guide/embedding.md
          - guide/web-services.md
          - guide/types.md
          - guide/client.md
          - guide/http-api.md
          - guide/redis.md
          - guide/feed.md
          - guide/import-export.md
          - guide/edge.md
          - guide/browsers.md
      - Databases:
          - guide/hub-databases.md
          - guide/hub-ids.md
          - guide/hub-applications.md
          - guide/hub-counters.md
          - guide/hub-migrations.md
          - guide/hub-changing.md
      - Shops:
          - guide/hub-orders.md
          - guide/hub-catalogue.md
          - guide/hub-stock.md
          - guide/hub-order-tables.md
      - Other systems and your own rules:
          - guide/hub.md
          - guide/queries.md
          - guide/hub-derived.md
          - guide/hub-changes.md
          - guide/hub-sagas.md
          - guide/connectors.md
      - Daily work:
          - guide/hub-safety.md
          - guide/hub-operations.md
          - guide/hub-verification.md
          - guide/hub-consent.md
      - Production:
          - guide/sizing.md
          - guide/deployment.md
          - guide/cluster.md
          - guide/hub-failover.md
          - guide/hub-sites.md
          - guide/security.md
          - guide/monitoring.md
          - guide/backup.md
          - guide/upgrading.md
          - guide/troubleshooting.md
      - Examples:
          - examples.md
          - examples-derived.md
          - examples-applications.md
  - Reference:
      - reference/install.md
      - reference/cli.md
      - reference/settings.md
      - reference/errors.md
      - reference/metrics.md
      - reference/http-routes.md
      - The hub:
          - reference/hub/file.md
          - reference/hub/causes.md
          - reference/hub/life-cycle.md
      - Connectors:
          - reference/connectors/postgres.md
          - reference/connectors/mysql.md
          - reference/connectors/sqlite.md
          - reference/connectors/shopify.md
          - reference/connectors/woocommerce.md
          - reference/connectors/debezium.md
          - reference/connectors/http.md
          - reference/connectors/kafka.md
          - reference/connectors/rabbitmq.md
          - reference/connectors/sqs.md
          - reference/connectors/redis.md
          - reference/connectors/opensearch.md
          - reference/connectors/neo4j.md
          - reference/connectors/files.md
          - reference/connectors/delta.md
      - Programming:
          - reference/python-api.md
  - Changelog: changelog.md
  - Internals:  # for contributors, and no part of the user's manual
      - design/index.md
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
      - design/benchmarks.md
      - Formats:
          - reference/backup-format.md
          - reference/store-format.md
          - reference/replication-protocol.md
      - contributing.md
