"""`causalcast check-store`: asks all sites of a store how they are."""

from typing import Annotated, Final

import typer

from causalcast.cli.store.site_options import DEFAULT_PORT, PasswordFile, Port, site_url
from causalcast.support.extras import require
from causalcast.support.printable import printable

EXIT_PROBLEMS: Final = 1


def check_store(
    urls: Annotated[
        list[str] | None, typer.Argument(metavar="[URL]...", help="Sites, such as redis://paris.example:6379.")
    ] = None,
    port: Port = DEFAULT_PORT,
    password_file: PasswordFile = None,
) -> None:
    """Check every site of a store. Print `ok`, or each problem with its remedy.

    One site is enough, since it names the others. Add a URL for each site that you must reach at another address or
    with another password. For TLS, write rediss://HOST:PORT?ssl_ca_certs=FILE.

    Exit status: 0 ok, 1 a problem or a site that could not be checked, 2 a mistake in the command.

    Examples:

    - `causalcast check-store --port 6379`

    - `causalcast check-store redis://paris.example:6379 --password-file password`
    """
    require("causalcast check-store", "store", "redis", "anycrc", "lzf")
    from causalcast.store.operating.checking import check  # noqa: PLC0415 - needs the extra

    found = check([site_url(url, port, password_file) for url in urls or [""]])
    for site, problem in found:
        print(printable(f"{site}: {problem.text}"))
        print(printable(f"  {problem.remedy} See docs/{problem.page}"))
    if found:
        raise typer.Exit(EXIT_PROBLEMS)
    print("ok")
