"""The metrics port serves what the alert rules ask for, and a page that is tried in a real browser."""

import re

from selenium.webdriver.common.by import By

from harness.ports import free_port
from harness.processes import ROOT
from harness.store_sites import until
from tests.browser import chromium
from tests.cli.command import get

MARKUP = "<img src=x onerror=alert(1)>"
ROWS = "return [...document.querySelectorAll(arguments[0] + ' tr')].map(row => [...row.cells].map(c => c.innerText))"


def test_the_page_shows_an_absent_site_with_its_lag_and_keeps_markup_as_text(cluster):
    port, home = free_port(), f"--home={MARKUP}*=tokyo"
    paris, tokyo = cluster.add("paris", home, f"--metrics=127.0.0.1:{port}"), cluster.add("tokyo", home)
    cluster.converge()
    paris.client.save()
    tokyo.kill()
    paris.client.mset({f"private:{number}": 1 for number in range(1234)})
    until(lambda: paris.client.info()["sites_connected"] == 1)
    served = set(re.findall(r"(?m)^(?:# TYPE )?(\w+)", get(port, "/")[1]))
    assert set(re.findall(r"causalcast_\w+", (ROOT / "deploy/alerts.yaml").read_text())) <= served
    with chromium() as browser:
        browser.set_window_size(400, 800)
        browser.get(f"http://127.0.0.1:{port}/")
        sites, homes, data = (browser.execute_script(ROWS, f"#{name}") for name in ("sites", "homes", "data"))
        assert (browser.title, sites[1][:3], data[1][0]) == (
            "! paris - causalcast store",
            ["tokyo", "down", "1,234"],
            "1,234",
        )
        assert homes[1] == [f"{MARKUP}*", "tokyo", "tokyo", "unreachable"]
        text = browser.execute_script("return document.body.innerText")
        assert all(each in text for each in ("serving", "of 4.0 GiB", "Conflicts", "0.0 hours ago"))
        assert "private" not in text
        assert not browser.find_elements(By.CSS_SELECTOR, "img, script, form, button")
        assert browser.execute_script("return document.documentElement.scrollWidth <= innerWidth")
        assert not browser.get_log("browser")
