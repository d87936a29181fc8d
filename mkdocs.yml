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
      - Quickstart: quickstart.md
      - Concepts: concepts.md
      - Choosing: choosing.md
  - Build a service:
      - The library: library.md
      - Members: members.md
      - The journal: journal.md
      - Restored disks: forks.md
      - Operations: operations.md
      - Overlays: overlays.md
      - Multicast over a tree: locamu.md
  - Replicate data:
      - Replicated data types: datatypes.md
      - A Redis at several sites: store.md
      - Running the store: store-operation.md
  - Check logs:
      - The audit: audit.md
      - Logs as they are: mapping.md
      - Audit rules: audit-rules.md
      - The trace: trace.md
      - Files and storage: inputs.md
      - On your Spark: spark.md
      - Watching: watch.md
      - Traces of other systems: importers.md
      - Client histories: histories.md
  - Study protocols:
      - Your own protocol: tutorial.md
      - Layers of your own protocol: layers.md
      - Simulation: simulation.md
      - The explorer: explorer.md
      - The laboratory: lab.md
      - From a protocol to a paper's figure: paper.md
  - Look up:
      - Commands: cli.md
      - Options: options.md
      - Python interface: api.md
      - "Data types: reference": datatypes-api.md
      - "Protocols and simulation: reference": simulation-api.md
      - Stacks: protocols.md
      - Limits: limits.md
      - Probes: probes.md
  - Results:
      - Performance: performance.md
      - Reproduction: reproduction.md
      - Failure tests: scenarios.md
  - Internals:
      - Design: design.md
      - Links and backpressure: runtime.md
      - Members that come and go: tcb-dynamic.md
      - Errata: errata.md
      - References: references.md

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
