"""Builds the manual's site, and uses it from file:// in headless Chromium.

The class Manual checks our pages. MadeUpPages shows that the build and the checks find faults.
"""

import filecmp
import importlib.util
import json
import os
import shutil
import socket
import tempfile
import unittest
from pathlib import Path
from urllib.parse import unquote, urlsplit

from tests.running import ROOT, run_command

TOOLS = ROOT / "build/site-tools"
DEADLINE_S = 200
PHONE = (360, 740)
LAPTOP = (1366, 768)

SURVEY = """
const all = selector => [...document.querySelectorAll(selector)];
const page = document.documentElement;
const scrolls = box => box.tagName !== "ARTICLE" &&
    (getComputedStyle(box).overflowX === "auto" || scrolls(box.parentElement));
const isCut = box => box.getBoundingClientRect().right > page.clientWidth + 1 &&
    !scrolls(box.parentElement);
return {
  anchors: all("[id]").map(one => one.id),
  links: [...new Set(all("a[href]").map(link => link.href))],
  brokenImages: all("img").filter(image => !image.naturalWidth).map(image => image.src),
  isTooWide: page.scrollWidth > page.clientWidth ||
      all("article :is(p, h1, h2, h3, table, pre, img, code)").some(isCut),
};"""


def build(root, site):
    command = [root / "docs/build.sh", site]
    return run_command(command, code=None, timeout=1200)


def setUpModule():
    if reason := reason_to_skip():
        raise unittest.SkipTest(reason)


class Browser:
    def __init__(self, folder):
        from selenium import webdriver
        from selenium.webdriver.chrome.service import Service

        options = webdriver.ChromeOptions()
        options.binary_location = shutil.which("chromium")
        # The browser resolves no name. As root it does not start with its sandbox.
        for argument in (
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--disable-component-update",
            "--no-proxy-server",
            "--host-resolver-rules=MAP * ~NOTFOUND",
            f"--user-data-dir={folder}/browser",
        ):
            options.add_argument(argument)
        options.set_capability("goog:loggingPrefs", {"performance": "ALL", "browser": "SEVERE"})
        service = Service(shutil.which("chromedriver"), env={**os.environ, "HOME": str(folder)})
        self.driver = webdriver.Chrome(service=service, options=options)
        self.driver.set_page_load_timeout(DEADLINE_S)
        self.driver.set_script_timeout(DEADLINE_S)

    def resize(self, width, height):
        metrics = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)

    def find(self, selector):
        return self.driver.find_elements("css selector", selector)

    def texts(self, selector):
        return [one.get_attribute("textContent").strip() for one in self.find(selector)]

    def wait_for(self, condition):
        from selenium.webdriver.support.wait import WebDriverWait

        WebDriverWait(self.driver, DEADLINE_S, poll_frequency=0.05).until(lambda _: condition())

    def click(self, link):
        before = self.driver.current_url
        link.click()
        self.wait_for(lambda: self.driver.current_url != before and self.find("footer"))

    def search(self, site, words):
        """Type the words into the landing page's search box, and return the hits."""
        self.resize(*LAPTOP)
        self.driver.get((site / "index.html").as_uri())
        self.find("input[name=q]")[0].send_keys(words + "\n")
        self.wait_for(lambda: "search.html" in self.driver.current_url)
        self.wait_for(lambda: any(self.texts(".search-summary")))
        return self.find("ul.search > li > a")

    def requests(self):
        """Return the addresses that the browser has asked for since the last call."""
        events = [json.loads(line["message"])["message"] for line in self.log("performance")]
        sent = [event for event in events if event["method"] == "Network.requestWillBeSent"]
        return [event["params"]["request"]["url"] for event in sent]

    def log(self, kind):
        return self.driver.get_log(kind)

    def survey(self, page):
        self.driver.get(page.as_uri())
        seen = self.driver.execute_script(SURVEY)
        errors = [line for line in self.log("browser") if line["source"] == "javascript"]
        return {**seen, "requests": self.requests(), "errors": errors}

    def faults(self, site):
        """Open every page at a phone's width. Return a line for each fault."""
        self.resize(*PHONE)
        self.survey(site / "index.html")  # This empties the logs.
        pages = {page: self.survey(page) for page in sorted(site.rglob("*.html"))}
        return [
            f"{page.relative_to(site)}: {fault}".replace(f"{site.as_uri()}/", "")
            for page, seen in pages.items()
            for fault in faults_of(seen, pages, site)
        ]


def file_of(address):
    return Path(unquote(urlsplit(address).path))


def is_on_site(address, site):
    path = file_of(address)
    return address.startswith("file:") and site in path.parents and path.is_file()


def faults_of(seen, pages, site):
    for link in seen["links"]:
        anchor = unquote(urlsplit(link).fragment)
        if not link.startswith("file:"):
            continue
        if not is_on_site(link, site):
            yield f"broken link {link}"
        elif anchor and anchor not in pages[file_of(link)]["anchors"]:
            yield f"broken anchor {link}"
    for image in seen["brokenImages"]:
        yield f"broken image {image}"
    for address in seen["requests"]:
        if not address.startswith("data:") and not is_on_site(address, site):
            yield f"loads from outside the site {address}"
    for error in seen["errors"]:
        yield f"script fails: {error['message']}"
    if seen["isTooWide"]:
        yield "is wider than a phone"


class InBrowser(unittest.TestCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls):
        scratch = tempfile.TemporaryDirectory()
        cls.addClassCleanup(scratch.cleanup)
        cls.folder = Path(scratch.name).resolve()
        cls.site = cls.folder / "site"
        cls.browser = Browser(cls.folder)
        cls.addClassCleanup(cls.browser.driver.quit)


class Manual(InBrowser):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.built = build(ROOT, cls.site)
        if not (cls.site / "searchindex.js").exists():
            raise AssertionError(cls.built.stderr)

    def test_builds_without_a_warning(self):
        if self.built.returncode or self.built.stderr:
            self.fail(f"exit code {self.built.returncode}\n{self.built.stderr}")

    def test_the_first_hit_of_a_search_has_the_word(self):
        for word in ("straggler", "--wire", "--bucket", "double-buffered"):
            with self.subTest(word):
                hits = self.browser.search(self.site, word)
                self.assertTrue(hits)
                self.browser.click(hits[0])
                self.assertIn(word, self.browser.texts(":target")[0].lower())

    def test_a_question_in_the_users_words_finds_its_page(self):
        for query, pages in (
            ("fp16 allreduce", "training|methods"),
            ("imagenet directory", "training|data"),
            ("custom model", "plugins"),
            ("run single test", "testing"),
            ("non power of two", "algorithms"),
        ):
            with self.subTest(query):
                first = self.browser.search(self.site, query)[0]
                self.assertRegex(first.get_attribute("href"), rf"/({pages})[.]html")

    def test_a_whole_word_ranks_before_a_part_of_a_longer_one(self):
        self.browser.click(self.browser.search(self.site, "EFA")[0])
        self.assertRegex(self.browser.texts(":target")[0].lower(), r"\befa\b")

    def test_a_search_for_nonsense_finds_nothing(self):
        self.assertEqual(self.browser.search(self.site, "xyzzyplugh"), [])

    def test_no_page_is_broken_or_too_wide_or_loads_from_the_network(self):
        if faults := self.browser.faults(self.site):
            self.fail("\n".join(faults))


PAGES = {
    "docs/index.md": "# Home\n\n[A](a.md)\n\n## First\n\n[C](b/c.md), [B](b.md), [A](a.md#a)\n\n"
    "## Second\n\n| page |\n| --- |\n| [A](a.md), [E](reference/e.md) |\n",
    "docs/a.md": "# A\n\n## 0.5.0: `--wire` & f_16\n\n## Twice\n\n## Twice\n\n"
    "[1](#050---wire--f_16) [2](a.md#twice-1) [readme](../README.md#limits) [code](../x.h)\n\n"
    "![figure](../figure.png)\n\nRun setup.py --fast.\n",
    "docs/b.md": "# B\n\n[D](b/d.md) before [C](b/c.md)\n",
    "docs/b/c.md": "# C\n\nPass `--rope` to tie a knot.\n",
    "docs/b/d.md": "# D\n\nFirst words.\n\n## Later\n\nOne knot, two knots in `<b>`.\n",
    "docs/reference/e.md": "# E\n\n* **`--rope=N`**: sets the length.\n",
    "README.md": "# Readme\n\n## Limits\n\nSee [B](docs/b.md).\n",
    "x.h": "#include <stdio.h>\n",
}


class MadeUpPages(InBrowser):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        built = build(cls.checkout("sound", PAGES), cls.site)
        if built.returncode:
            raise AssertionError(built.stderr)

    @classmethod
    def checkout(cls, name, pages):
        root = cls.folder / name
        shutil.copytree(ROOT / "docs/_sphinx", root / "docs/_sphinx")
        for part in ("build.sh", "conf.py", "requirements.txt"):
            shutil.copy(ROOT / "docs" / part, root / "docs")
        shutil.copy(ROOT / "CMakeLists.txt", root)
        shutil.copy(ROOT / "plots/scaling-default.png", root / "figure.png")
        (root / "build").mkdir()
        (root / "build/site-tools").symlink_to(TOOLS)
        for path, text in pages.items():
            (root / path).parent.mkdir(exist_ok=True)
            (root / path).write_text(text)
        return root

    def follow(self, text):
        self.browser.resize(*LAPTOP)
        self.browser.driver.get((self.site / "a.html").as_uri())
        self.browser.click(self.browser.driver.find_element("link text", text))

    def test_the_sidebar_follows_the_links(self):
        self.browser.driver.get((self.site / "index.html").as_uri())
        entries = self.browser.texts(".sidebar-tree :is(.caption, a)")
        self.assertEqual(entries, ["First", "B", "D", "C", "A", "Second", "E"])
        self.assertEqual(self.browser.texts(".sidebar-tree .toctree-l2 a"), ["D", "C"])

    def test_links_lead_where_they_do_on_github(self):
        self.follow("1")
        self.assertEqual(self.browser.texts(":target > h2"), ["0.5.0: --wire & f_16¶"])
        self.assertEqual(self.browser.texts("article p a"), ["1", "2", "readme", "code", ""])
        self.assertIn("Run setup.py --fast.", self.browser.texts("article p"))
        self.follow("readme")
        self.assertEqual(self.browser.texts(":target > h2"), ["Limits¶"])
        self.follow("code")
        self.assertEqual(self.browser.texts("article pre"), ["#include <stdio.h>"])

    def test_hits_are_ranked_and_lead_to_a_section_and_have_an_excerpt(self):
        self.browser.search(self.site, "knot")
        hits = ["D › Later (One knot, two knots in <b>.)", "C (Pass --rope to tie a knot.)"]
        self.assertEqual(self.browser.texts("ul.search > li"), hits)
        self.browser.click(self.browser.search(self.site, "--rope")[0])
        self.assertEqual(self.browser.texts(":target"), ["--rope=N: sets the length."])

    def test_each_fault_of_a_page_fails_the_build(self):
        faults = {
            "[x](gone.md)": "broken link gone.md",
            "[x](../gone.c)": "broken link ../gone.c",
            "[x](a.md#gone)": "broken link a.md#gone",
            "[x](#gone)": "broken link #gone",
            "[x](b)": "broken link b: the site cannot show a folder",
            "![x](gone.png)": "image file not readable: gone.png",
        }
        pages = {
            **PAGES,
            "docs/b.md": "\n\n".join([PAGES["docs/b.md"], *faults]),
            "docs/lost.md": "# Lost\n",
            "docs/b/lost.md": "# Lost\n",
        }
        built = build(self.checkout("faulty", pages), self.folder / "faulty-site")
        self.assertEqual(built.returncode, 1)
        for message in faults.values():
            self.assertIn(message, built.stderr)
        self.assertRegex(built.stderr, "docs/lost.md.*not in the navigation.*docs/index.md")
        self.assertRegex(built.stderr, "docs/b/lost.md.*not in the navigation.*docs/b.md")

    def test_the_browser_finds_each_fault_that_is_planted_in_the_site(self):
        self.assertEqual(self.browser.faults(self.site), [])
        own_socket = socket.socket()
        self.addCleanup(own_socket.close)
        own_socket.bind(("127.0.0.1", 0))
        remote = f"http://127.0.0.1:{own_socket.getsockname()[1]}/font.css"
        planted = (
            '<a href="gone.html">x</a> <a href="a.html#gone">x</a> <img src="a.html">'
            f'<style>@import "{remote}";</style> <p style="width: 500px">x</p>'
        )
        site = shutil.copytree(self.site, self.folder / "planted")
        page = site / "b.html"
        page.write_text(page.read_text().replace("</article>", planted + "</article>"))
        expected = [
            "b.html: broken link gone.html",
            "b.html: broken anchor a.html#gone",
            "b.html: broken image a.html",
            f"b.html: loads from outside the site {remote}",
            "b.html: is wider than a phone",
        ]
        self.assertEqual(self.browser.faults(site), expected)


def reason_to_skip():
    installed = TOOLS / "requirements.txt"
    if not installed.exists() or not filecmp.cmp(installed, ROOT / "docs/requirements.txt"):
        return "run docs/build.sh --install, which installs Sphinx"
    has_browser = shutil.which("chromium") and shutil.which("chromedriver")
    if not has_browser or not importlib.util.find_spec("selenium"):
        return "install chromium, chromium-driver and python3-selenium"
    return None
