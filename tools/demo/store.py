"""`make demo-store`: a queue, a rate limiter, sessions and a place on three sites; one is cut off and killed."""

import sys
import tempfile
from pathlib import Path
from typing import Final

from demo.store_tasks import HOMES, application, worker
from harness.store_sites import Cluster, SiteProcess, until

TASKS: Final = 20
HITS: Final = 30


def show(what: str, found: object, expected: object) -> None:
    """Print a result, and end the demo if it is wrong."""
    print(f"  {what}: {found}", flush=True)
    if found != expected:
        sys.exit(f"  expected {expected}")


def hit(site: SiteProcess) -> None:
    """Count a request in a window of ten minutes."""
    if site.client.incr("rate:user7") == 1:
        site.client.expire("rate:user7", 600)


def run_tasks(site: SiteProcess, numbers: range) -> None:
    """Send Celery tasks at a site, and wait there for their results."""
    with application(site.url) as app:
        results = [app.send_task("work", (number,)) for number in numbers]
        show(f"sum of {len(results)} results", sum(each.get(90) for each in results), sum(n * n for n in numbers))


def keep_in_europe(paris: SiteProcess, lima: SiteProcess, tokyo: SiteProcess) -> None:
    """Make a place, use it from a site that does not hold it, and move it."""
    print("The keys eu:* get a place at paris; a client at tokyo writes one")
    tokyo.causal("PLACE", "eu:*", "paris")
    tokyo.client.set("eu:user:7", "Ada Lovelace")
    show("read at tokyo", tokyo.client.get("eu:user:7").decode(), "Ada Lovelace")
    for holder in (paris, lima):
        if holder is lima:
            print("The place moves to lima")
            tokyo.causal("PLACE", "eu:*", "lima")
        show("sites that hold it", [x.name for x in (paris, lima, tokyo) if x.client.keys("eu:*")], [holder.name])
    show("read at tokyo", tokyo.client.get("eu:user:7").decode(), "Ada Lovelace")
    show("it is in tokyo's files", any(b"Lovelace" in x.read_bytes() for x in tokyo.folder.glob("tokyo*")), False)


def main() -> None:
    """Run the demo."""
    with (
        tempfile.TemporaryDirectory() as folder,
        Cluster(Path(folder), *(f"--home={k}=paris" for k in HOMES)) as cluster,
    ):
        print("Three sites; Celery workers at paris and lima, the queue's home at paris")
        sites = [cluster.add(name) for name in ("paris", "lima", "tokyo")]
        paris, lima, tokyo = sites
        until(lambda: all(site.client.info("causal")["sites_connected"] == 3 for site in sites))
        with worker(paris.url), worker(lima.url):
            run_tasks(tokyo, range(TASKS))
            print("Two users log in at paris; one moves to tokyo with a token")
            for session in ("session:7", "session:8"):
                paris.client.pipeline().hset(session, "cart", "tea").expire(session, 600).execute()
            tokyo.causal("AFTER", paris.causal("TOKEN"))
            show("cart at tokyo", tokyo.client.hget("session:7", "cart").decode(), "tea")
            print(f"tokyo is cut off. Each site counts {HITS} requests; user 8 logs out at paris")
            with cluster.apart(tokyo):
                for site in sites * HITS:
                    hit(site)
                paris.client.delete("session:8")
                tokyo.client.expire("session:8", 900)
                tokyo.client.hset("session:7", "cart", "tea, rice")
                show("requests known at tokyo", int(tokyo.client.get("rate:user7")), HITS)
                print("tokyo is killed with SIGKILL; the queue goes on")
                tokyo.kill()
                run_tasks(lima, range(TASKS, 2 * TASKS))
        print("tokyo starts again from its journal")
        tokyo.start()
        digest = cluster.converge()
        show("requests at each site", [int(site.client.get("rate:user7")) for site in sites], [3 * HITS] * 3)
        show("the window still ends", all(site.client.ttl("rate:user7") > 0 for site in sites), True)
        show("tasks that ran exactly once", tokyo.client.hvals("runs").count(b"1"), 2 * TASKS)
        show("cart at paris", paris.client.hget("session:7", "cart").decode(), "tea, rice")
        show("sites at which user 8 is logged in", sum(site.client.exists("session:8") for site in sites), 0)
        for site in sites:
            show(f"digest of all data at {site.name:5}", site.causal("DIGEST").decode(), digest)
        keep_in_europe(*sites)


if __name__ == "__main__":
    main()
