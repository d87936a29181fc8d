"""`causalcast recover`: previews and applies all that a site has set aside when it resynchronized."""

from pathlib import Path
from typing import Annotated, Final

import typer

from causalcast.cli.store.site_options import DEFAULT_PORT, PasswordFile, Port, site_url
from causalcast.support.extras import require
from causalcast.support.printable import printable

EXIT_INCOMPLETE: Final = 1


def recover(
    journal: Annotated[Path, typer.Argument(metavar="JOURNAL", help="The --journal of the running site.")],
    site: Annotated[str, typer.Option(metavar="URL", help="The site, if not on loopback at --port.")] = "",
    port: Port = DEFAULT_PORT,
    password_file: PasswordFile = None,
    *,
    apply: Annotated[bool, typer.Option("--apply", help="Write to the store. Without it, this is a dry run.")] = False,
) -> None:
    """Bring back the writes and keys that a site has set aside when it resynchronized.

    Run it on the site's machine. It replays the lost writes, and imports the keys that the store lacks from the old
    journal and from saved copies of places. It overwrites no newer value: keys that differ are saved for you to merge.
    It may be repeated. For TLS, write rediss://HOST:PORT?ssl_ca_certs=FILE.

    The list of lost writes appears once all other sites have agreed to the eviction of the site's old identity. Until
    then this command waits for 10 s and gives up. No batch runs twice, even if several sites list it. To replay one
    batch that is marked `unproven`, change that word to `certain` in JOURNAL.lost.

    Increments, appends, pushes and additions to sets and streams always run. A command that overwrites or removes a
    value runs only if that value is provably older. CAUSAL LOST REPLAY counts the commands that did not run:

    - `withheld-newer`: the value was written later.

    - `withheld-maybe-newer`: its age is unknown, as for hash fields, counters and most keys with a TTL.

    - `withheld-home`: the key has a home with several sites, whose next leader may have run the command again.

    - `key-has-ended`: the command kept the TTL of a key that has since expired or been removed.

    - `failed`: it gave an error, or cannot be repeated. That includes the removal of list elements, the copy or move of
      a large key, and a change of a home or a place.

    A replay brings back keys and elements that were deleted in the meantime. Insertions into lists come back as pushes,
    and stream entries get new IDs. Deliveries to stream consumers are not replayed, so they happen again. The site
    whose name sorts first runs all replays, and must be reachable; for a place, that is the first of its holders.

    Exit status: 0 nothing is left to recover, 1 something is left, 2 the command could not run.

    Examples:

    - `causalcast recover tokyo.journal --port 6381`

    - `causalcast recover tokyo.journal --port 6381 --apply`
    """
    require("causalcast recover", "store", "lupa", "redis", "anycrc", "lzf", "cryptography")
    from causalcast.cli.store.migration import open_file  # noqa: PLC0415 - needs the extra
    from causalcast.store.operating.recovering import Recovery  # noqa: PLC0415 - needs the extra

    url = site_url(site, port, password_file)
    with Recovery(journal, url, open_file, lambda line: print(printable(line), flush=True)) as recovery:
        is_done = recovery.apply() if apply else recovery.preview()
    if not is_done:
        raise typer.Exit(EXIT_INCOMPLETE)
