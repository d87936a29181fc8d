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

extra_css:
  - assets/site.css

nav:
  - Overview: index.md
  - Start:
      - Quickstart: start/quickstart.md
      - Concepts: start/concepts.md
      - Choosing: start/choosing.md
  - Guides:
      - Publish and subscribe: guide/bus.md
      - Services: guide/services.md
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
          - Data types: addons/datatypes/index.md
          - Replicas in a web service: addons/datatypes/deploy.md
          - Records and migrations: addons/datatypes/records.md
          - Followers, hubs and partial replication: addons/datatypes/partial.md
      - Store:
          - A Redis at several sites: addons/store/index.md
          - Concurrent writes: addons/store/conflicts.md
          - Leaders: addons/store/leaders.md
          - Placement: addons/store/placement.md
          - Running the store: addons/store/operate.md
          - Runbook: addons/store/runbook.md
      - Audit:
          - Audit your logs: addons/audit/index.md
          - Queues and consumer groups: addons/audit/queues.md
          - Broadcasts: addons/audit/broadcasts.md
          - Mapping your logs: addons/audit/mapping.md
  - Internals:
      - Architecture: internals/index.md
      - One broadcast through the code: internals/broadcast.md
      - What is tested: internals/tested.md
  - Reference:
      - Commands: reference/cli.md
      - Python interface:
          - The bus: reference/api.md
          - Groups and events: reference/api-groups.md
          - Exceptions: reference/api-errors.md
          - Data types and testing: reference/api-datatypes.md
          - Traces and the audit: reference/api-audit.md
          - Protocols and simulation: reference/api-protocols.md
          - Experiments and their results: reference/api-lab.md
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
  - pymdownx.highlight:
      pygments_lang_class: true  # for assets/site.css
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
