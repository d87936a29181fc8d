"""The command `causalcast`: thin sub-commands over the layers below. See `docs/reference/cli.md`.

`app` puts together the sub-commands of `store`, `members`, `auditing` and `research`. `common` has what they share.
"""

from causalcast.cli.app import main

__all__ = ["main"]
