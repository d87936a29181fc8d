"""Write the logs of `examples/audit/incident`, and take `docs/assets/incident.png` from the report on them.

In the logs a pod runs out of memory. The pod that inherits its partition goes on from the newest offset.
"""

import shutil
import subprocess
import sys
import tempfile
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from causalcast.audit import run_audit
from causalcast.support.version import __version__
from system_packages import BROWSERS

ROOT: Final = Path(__file__).resolve().parents[2]
EXAMPLE: Final = ROOT / "examples" / "audit" / "incident"
PICTURE: Final = ROOT / "docs" / "assets" / "incident.png"
SIZE: Final = "1100,1128"
ORDERS: Final = 360
PARTITIONS: Final = 3
CRASH: Final = 150
TAKEOVER: Final = 222
"""Seconds from the first order. One order is published in each second."""
_START: Final = datetime(2026, 3, 2, 9, 7, tzinfo=UTC)
_LAST_WORDS: Final = """ERROR Uncaught exception in the consumer's thread
java.lang.OutOfMemoryError: Java heap space
\tat shop.billing.InvoiceRenderer.render(InvoiceRenderer.java:88)
\tat shop.billing.OrderListener.onOrder(OrderListener.java:41)"""


def logs() -> dict[str, list[tuple[float, str]]]:
    """Return the seconds and the text of each process's lines."""
    lines: dict[str, list[tuple[float, str]]] = {
        "billing-0": [(TAKEOVER, "WARN No committed offset for orders-2, resetting to the latest")],
        "billing-2": [(CRASH - 2.4, "WARN GC pause of 1.9 s"), (CRASH + 1.5, _LAST_WORDS)],
    }
    for second in range(ORDERS):
        offset, partition = divmod(second, PARTITIONS)
        order = f"order {1000 + second} orders-{partition}@{offset}"
        lines.setdefault("shop", []).append((second, f"INFO Sent {order}"))
        pod = 0 if partition == 2 and second >= TAKEOVER else partition
        if pod != 2 or second < CRASH:
            lines.setdefault(f"billing-{pod}", []).append((second + 0.04 + second % 7 / 100, f"INFO Billed {order}"))
    return lines


def main() -> int:
    """Write the logs and the picture."""
    browser = next(filter(None, map(shutil.which, BROWSERS)), None)
    if browser is None:
        print("this needs Chromium or Chrome on the PATH: run make browser", file=sys.stderr)
        return 1
    (EXAMPLE / "logs").mkdir(exist_ok=True)
    for process, lines in logs().items():
        timed = ((f"{_START + timedelta(seconds=second):%F %T.%f}"[:-3], text) for second, text in sorted(lines))
        (EXAMPLE / "logs" / f"{process}.log").write_text("".join(f"{time} {text}\n" for time, text in timed))
    with tempfile.TemporaryDirectory() as out:
        run_audit(EXAMPLE / "logs", mapping=EXAMPLE / "mapping.toml", engine="local", out=out, report=True)
        page = Path(out, "report.html")
        page.write_text(page.read_text().replace(f"{EXAMPLE}/", "").replace(f" {__version__}", ""))
        options = [
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-background-networking",
            "--hide-scrollbars",
            "--force-device-scale-factor=0.9",
        ]
        command = [browser, *options, f"--window-size={SIZE}", f"--screenshot={PICTURE}", page.as_uri()]
        subprocess.run(command, check=True, capture_output=True)
    print(PICTURE.relative_to(ROOT))
    return 0


if __name__ == "__main__":
    sys.exit(main())
