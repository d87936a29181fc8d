"""What collectors put around an application's lines. Each module knows one sort of *envelope*, and holds no state.

`prefixes` has those of text lines, `entries` those of JSON objects and CSV rows, and `responses` the answers of search
APIs, which hold many entries. `mapping.unwrapping` applies them.
"""
