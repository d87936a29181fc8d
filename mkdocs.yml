site_name: causalcast
site_description: Causal broadcast for Python, reliable, tagged, and model-checked on small cases.
docs_dir: docs
site_dir: site
strict: true
use_directory_urls: false  # so that the links work in a site that is opened as files

theme:
  name: material
  font: false
  features:
    - content.code.copy
    - navigation.tabs
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: indigo
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: indigo

nav:
  - Overview: index.md
  - Start:
      - Quickstart: start/quickstart.md
      - Concepts: start/concepts.md
      - Choosing: start/choosing.md
  - Guides:
      - Publish and subscribe: guide/bus.md
      - WebSockets without Redis: guide/websockets.md
      - Groups: guide/groups.md
      - Failures: guide/failures.md
      - Testing an application: guide/testing.md
  - Known issues: known-issues.md
  - Protocols:
      - TCB: protocols/tcb.md
      - PC-broadcast and CPTCast: protocols/overlays.md
      - VCube-PS: protocols/vcube-ps.md
      - LoCaMu: protocols/locamu.md
  - Operate:
      - Deployment: operate/index.md
      - Troubleshooting: operate/troubleshooting.md
      - Settings and monitoring: operate/monitoring.md
      - Security: operate/security.md
      - The journal: operate/journal.md
      - Upgrading: operate/upgrading.md
  - Research:
      - The laboratory: research/lab.md
      - Simulation and model checking: research/simulation.md
      - Your own protocol: research/tutorial.md
      - The benchmark: research/benchmark.md
      - Reproduction: research/reproduction.md
      - References and errata: research/errata.md
  - Add-ons:
      - MQTT across sites: addons/mqtt.md
      - Replicated data:
          - Replicated data in Python: addons/datatypes/index.md
          - Data types: addons/datatypes/datatypes.md
          - Replicas in a web service: addons/datatypes/deploy.md
          - Records: addons/datatypes/records.md
          - Followers: addons/datatypes/followers.md
          - Laptops and hubs: addons/datatypes/hubs.md
          - Changing a data model: addons/datatypes/migrations.md
          - Handling failures of replicas: addons/datatypes/failures.md
          - Data for some members only: addons/datatypes/partial.md
      - Store:
          - A Redis at several sites: addons/store/index.md
          - Commands and concurrent writes: addons/store/conflicts.md
          - One Redis that outlives a site: addons/store/exact.md
          - Exact locks and queues: addons/store/leaders.md
          - Streams and consumer groups: addons/store/streams.md
          - Keys at some sites only: addons/store/placement.md
          - Clients: addons/store/clients.md
          - Moving in and out: addons/store/moving-in.md
          - Deploying: addons/store/deploy.md
          - Running: addons/store/operate.md
          - Monitoring: addons/store/monitoring.md
          - Backups: addons/store/backup.md
          - Long and slow links: addons/store/long-links.md
          - Runbook: addons/store/runbook.md
      - Audit:
          - Audit your logs: addons/audit/index.md
          - Queues and consumer groups: addons/audit/queues.md
          - Logs as they are: addons/audit/mapping.md
          - Broadcasts: addons/audit/broadcasts.md
          - The trace: addons/audit/trace.md
          - Files and storage: addons/audit/inputs.md
          - On your Spark: addons/audit/spark.md
          - Watching: addons/audit/watch.md
          - Traces of other systems: addons/audit/importers.md
          - Client histories: addons/audit/histories.md
  - Internals:
      - How it works: internals/index.md
      - Design: internals/design.md
      - One broadcast through the code: internals/broadcast.md
      - Links and backpressure: internals/runtime.md
      - The tcb-dynamic protocol: internals/tcb-dynamic.md
      - What is tested: internals/tested.md
  - Reference:
      - Look up: reference/index.md
      - Commands: reference/cli.md
      - Python interface: reference/api.md
      - Protocols and limits: reference/protocols.md
      - Experiment files and probes: reference/experiments.md
      - The store's reference: reference/store.md
      - The audit's reference: reference/audit.md
      - Performance: reference/performance.md
      - Glossary: reference/glossary.md

markdown_extensions:
  - admonition
  - tables
  - toc:
      permalink: true
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format

hooks:
  - tools/scripts/api_reference.py
  - tools/scripts/source_links.py

plugins:
  - search

validation:
  links:
    anchors: warn
