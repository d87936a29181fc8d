"""Helper modules that several parts of the package share. None of them knows a protocol, a group or the store.

They import only each other and the errors of `causalcast.model`, so every other layer may import them. This file
imports nothing, so that a command loads only the helpers that it uses.

| Subject | Modules |
|---|---|
| TLS and secrets | `certificates`, `client_tls`, `secret_files` |
| files and text | `birth_time`, `decoding`, `file_status`, `printable`, `whole_files` |
| monitoring | `http_server`, `lag` |
| retries and polling | `waiting` |
| encoding of users' values | `containers` |
| the installation | `extras`, `version` |
"""
