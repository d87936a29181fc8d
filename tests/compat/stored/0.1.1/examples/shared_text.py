"""A text on three members: two type at the same spot, and the third keeps an editor's buffer up to date."""

import asyncio

from causalcast import datatypes

ANY_PORT = "127.0.0.1:0"


async def main() -> None:
    async with (
        datatypes.open("paris", listen=ANY_PORT, history=1000) as paris,
        datatypes.open("london", listen=ANY_PORT, join=paris.group.address) as london,
        datatypes.open("tokyo", listen=ANY_PORT, join=paris.group.address) as tokyo,
    ):
        buffer: list[str] = []

        def redraw(change: datatypes.Change) -> None:
            for position, deleted, inserted in change.edits.get(("note",), []):
                buffer[position : position + deleted] = inserted

        paris.subscribe(redraw)
        paris.text("note").append("Buy.")
        draft = paris.token()
        await paris.replicated(3)

        # Key by key, and neither sees the other. The words stay whole.
        for position, keys in enumerate(zip(" milk", " rice", strict=True), start=3):
            london.text("note").insert(position, keys[0])
            tokyo.text("note").insert(position, keys[1])

        await london.replicated(3)
        await tokyo.replicated(3)
        print("the editor shows:", "".join(buffer))
        print("all agree:", "".join(buffer) == paris["note"] == london["note"] == tokyo["note"])
        print("the draft was:", paris.clone(draft)["note"])
        print("without tokyo:", paris.clone(without=["tokyo"])["note"])


if __name__ == "__main__":
    asyncio.run(main())
