"""A real browser without a window."""

import os
import shutil

from selenium import webdriver
from selenium.webdriver.chrome.options import Options
from selenium.webdriver.chrome.service import Service


def chromium() -> webdriver.Chrome:
    """Start Chromium. Use it with `with`, which ends it."""
    browser = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)
    driver = shutil.which("chromedriver")
    assert None not in (browser, driver), "no Chromium with its chromedriver found: run make browser"
    options = Options()
    options.binary_location = str(browser)
    options.add_argument("--headless=new")
    options.add_argument("--disable-gpu")
    options.add_argument("--disable-dev-shm-usage")
    options.add_argument("--disable-background-networking")
    options.add_argument("--disable-software-rasterizer")
    options.add_argument("--disable-smooth-scrolling")
    # One renderer for all pages, in place of a new process for each.
    options.add_argument("--disable-site-isolation-trials")
    renderers = "BackForwardCache,RenderDocument,SpareRendererForSitePerProcess"
    # Even without a window it would draw its toolbar, parts of which are pages of their own.
    toolbar = "WebUIOmniboxPopup,WebUIOmniboxAimPopup,InitialWebUI,WebUIReloadButton,PreloadTopChromeWebUI"
    options.add_argument(f"--disable-features={renderers},{toolbar}")
    options.add_argument("--kiosk")
    options.add_argument("--disable-extensions")
    options.add_argument("--disable-component-extensions-with-background-pages")
    if os.geteuid() == 0:
        options.add_argument("--no-sandbox")
    options.set_capability("goog:loggingPrefs", {"browser": "ALL", "performance": "ALL"})
    return webdriver.Chrome(options=options, service=Service(driver))
