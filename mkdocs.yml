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
  - Use:
      - Quickstart: quickstart.md
      - The command: cli.md
      - The library: library.md
      - Members of a group: members.md
      - Operations: operations.md
      - The journal: journal.md
      - Python interface: api.md
      - Replicated data types: datatypes.md
      - "Data types: reference": datatypes-api.md
      - A Redis at several sites: store.md
      - Running the store: store-operation.md
      - Your own protocol: tutorial.md
      - Layers of your own: layers.md
      - From a protocol to a figure: paper.md
  - Understand:
      - Which stack to take: choosing.md
      - Protocols and stacks: protocols.md
      - Multicast over a tree: locamu.md
      - Members that come and go: membership.md
      - Runtime: runtime.md
      - Simulation: simulation.md
      - The explorer: explorer.md
      - The trace: trace.md
      - The audit: audit.md
      - Watching: watch.md
      - Files and storage: inputs.md
      - Traces of other systems: importers.md
      - Client histories: histories.md
      - The laboratory: lab.md
  - Behind it:
      - Situations survived: scenarios.md
      - Design: design.md
      - Errata of the documents: errata.md

markdown_extensions:
  - admonition
  - tables
  - toc:
      permalink: true
  - pymdownx.highlight
  - pymdownx.superfences
  - pymdownx.snippets:
      base_path: .
      check_paths: true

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
