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
  - The five systems:
      - Overview: systems/works.md
      - The bus: systems/bus.md
      - WebSockets without Redis: systems/websockets.md
      - TCB: systems/tcb.md
      - PC-broadcast and CPTCast: systems/overlays.md
      - VCube-PS: systems/vcube-ps.md
      - LoCaMu: systems/locamu.md
      - Groups and messages: systems/groups.md
      - Testing an application: systems/testing.md
  - Operate:
      - Run a group: operate/index.md
      - When something fails: operate/troubleshooting.md
      - Settings and monitoring: operate/operations.md
      - Networks: operate/networks.md
      - Security: operate/security.md
      - MQTT across sites: operate/mqtt.md
      - The journal: operate/journal.md
      - Upgrading: operate/upgrading.md
  - Experiments:
      - The laboratory: research/lab.md
      - Measuring on Spark: research/measuring.md
      - The benchmark: research/benchmark.md
      - Stacks side by side: research/comparisons.md
      - Reproduction: research/reproduction.md
      - Simulation: research/simulation.md
      - The explorer: research/explorer.md
      - Your own protocol: research/tutorial.md
      - Layers of your own protocol: research/layers.md
      - From a protocol to a paper's figure: research/paper.md
      - Your own workload and network: research/scenarios.md
      - Errata: research/errata.md
      - References: research/references.md
  - Replicated data:
      - Replicated data in Python: library/index.md
      - Data types: library/datatypes.md
      - Replicas in a web service: library/web.md
      - Records: library/records.md
      - Followers: library/followers.md
      - Laptops and hubs: library/hubs.md
      - Changing a data model: library/migrations.md
      - Handling failures of replicas: library/failures.md
      - Data for some members only: library/partial.md
  - Store:
      - A Redis at several sites: store/index.md
      - Commands and concurrent writes: store/store.md
      - One Redis that outlives a site: store/exact.md
      - Exact locks and queues: store/homes.md
      - Streams and consumer groups: store/streams.md
      - Keys at some sites only: store/places.md
      - Clients: store/clients.md
      - Moving in and out: store/moving-in.md
      - Deploying: store/deploy.md
      - Running: store/store-operation.md
      - Monitoring: store/monitoring.md
      - Backups: store/backup.md
      - Long and slow links: operate/long-links.md
      - Runbook: operate/runbook.md
      - The store's reference: store/reference.md
  - Audit:
      - Audit your logs: audit/index.md
      - Queues and consumer groups: audit/queues.md
      - Logs as they are: audit/mapping.md
      - Broadcasts: audit/audit.md
      - The trace: audit/trace.md
      - Files and storage: audit/inputs.md
      - On your Spark: audit/spark.md
      - Watching: audit/watch.md
      - Traces of other systems: audit/importers.md
      - Client histories: audit/histories.md
      - The audit's reference: audit/reference.md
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
      - Options: reference/options.md
      - Python interface: reference/api.md
      - "Data types: reference": reference/datatypes-api.md
      - "Protocols and simulation: reference": reference/simulation-api.md
      - Stacks: reference/protocols.md
      - Limits: reference/limits.md
      - Probes: reference/probes.md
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
