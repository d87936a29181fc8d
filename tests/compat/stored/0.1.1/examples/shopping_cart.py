"""A shopping cart at three sites: concurrent changes merge, and a token lets the customer move between sites."""

import asyncio

from causalcast import datatypes

ANY_PORT = "127.0.0.1:0"


async def main() -> None:
    async with (
        datatypes.open("paris", listen=ANY_PORT) as paris,
        datatypes.open("london", listen=ANY_PORT, join=paris.group.address) as london,
        datatypes.open("tokyo", listen=ANY_PORT, join=paris.group.address) as tokyo,
    ):
        with paris.batch():  # no site ever sees the tea without the cups
            paris.map("cart").counter("tea").increment(2)
            paris.map("cart").counter("cups").increment(4)
        cookie = paris.token()

        # The customer's next requests reach other sites.
        await london.wait_for(cookie, timeout=30)
        await tokyo.wait_for(cookie, timeout=30)
        print("tokyo shows", tokyo["cart"])

        # These two are concurrent. The removal takes the two teas that it has seen.
        del london.map("cart")["tea"]
        tokyo.map("cart").counter("tea").increment()

        await london.replicated(3)
        await tokyo.replicated(3)
        for site in (paris, london, tokyo):
            print(site.group.name, "ends with", site["cart"])


if __name__ == "__main__":
    asyncio.run(main())
