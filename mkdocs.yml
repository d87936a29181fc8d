site_name: causalcast
site_description: Causal broadcast for Python, reliable, tagged, and provable.
docs_dir: docs
site_dir: site
strict: true

theme:
  name: material
  font: false
  features:
    - content.code.copy
    - navigation.sections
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
  - Build a service:
      - The library: library/library.md
      - Members: library/members.md
      - The journal: operate/journal.md
      - Restored disks: operate/forks.md
      - Operations: operate/operations.md
      - Security: operate/security.md
      - Overlays: library/overlays.md
      - Multicast over a tree: library/locamu.md
  - Replicate data:
      - Replicated data types: library/datatypes.md
      - Replicas in a web service: library/web.md
      - Editors and boards: library/editors.md
      - Testing an application: library/testing.md
      - A Redis at several sites: store/store.md
      - Exact locks and queues: store/homes.md
      - Running the store: store/store-operation.md
      - Deploying the store: store/deploy.md
      - Backups: store/backup.md
      - Moving in and out: store/moving-in.md
  - Check logs:
      - The audit: audit/audit.md
      - Logs as they are: audit/mapping.md
      - Audit rules: audit/audit-rules.md
      - The trace: audit/trace.md
      - Files and storage: audit/inputs.md
      - On your Spark: audit/spark.md
      - Watching: audit/watch.md
      - Traces of other systems: audit/importers.md
      - Client histories: audit/histories.md
  - Study protocols:
      - Your own protocol: research/tutorial.md
      - Layers of your own protocol: research/layers.md
      - Simulation: research/simulation.md
      - The explorer: research/explorer.md
      - The laboratory: research/lab.md
      - From a protocol to a paper's figure: research/paper.md
  - Look up:
      - Commands: reference/cli.md
      - Options: reference/options.md
      - Python interface: reference/api.md
      - "Data types: reference": reference/datatypes-api.md
      - "Protocols and simulation: reference": reference/simulation-api.md
      - Stacks: reference/protocols.md
      - Limits: reference/limits.md
      - Probes: reference/probes.md
  - Results:
      - Performance: reference/performance.md
      - Reproduction: research/reproduction.md
      - Failure tests: internals/scenarios.md
  - Internals:
      - Design: design.md
      - Links and backpressure: internals/runtime.md
      - Members that come and go: internals/tcb-dynamic.md
      - Errata: research/errata.md
      - References: research/references.md

markdown_extensions:
  - admonition
  - tables
  - toc:
      permalink: true
  - pymdownx.highlight
  - pymdownx.superfences

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [src]
          options:
            docstring_style: google
            heading_level: 3
            show_root_heading: true
            show_root_full_path: false
            show_attribute_values: false
            show_signature_annotations: true
            show_source: false
            show_if_no_docstring: false
            members_order: source
            separate_signature: true

validation:
  links:
    anchors: warn
