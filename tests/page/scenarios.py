"""What a reader of the status page sees in Chromium. page.bats starts the store and calls one function of this file:

    scenarios.py SCENARIO URL [ARGUMENT...]

Environment: KV_STORE, the store; KV_TEST_ONE, the test's directory.
"""
import contextlib
import itertools
import os
import re
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from browser import Browser
from raw_client import RawClient

DIRECTORY = os.environ["KV_TEST_ONE"]
MARKUP = "<script>alert(1)<img>"

# Returns the text that has less contrast than WCAG AA requires.
LOW_CONTRAST = """(() => {
    const luminance = colour => colour.match(/[\\d.]+/g).slice(0, 3).map(value => value / 255)
        .map(value => value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4)
        .reduce((sum, value, i) => sum + value * [0.2126, 0.7152, 0.0722][i], 0);
    const background = element => {
        const colour = getComputedStyle(element).backgroundColor;
        return colour === "rgba(0, 0, 0, 0)" ? background(element.parentElement) : colour;
    };
    return [...document.querySelectorAll("body *:not(svg *, noscript)")].filter(element => {
        const pair = [getComputedStyle(element).color, background(element)].map(colour => luminance(colour) + 0.05);
        return element.textContent && Math.max(...pair) / Math.min(...pair) < 4.5;
    }).map(element => element.textContent);
})()"""

# Returns the text that extends beyond the window or beyond its card, which would clip it.
OVERFLOWING = """[...document.querySelectorAll("main .card *:not(svg *), header *:not(bdi, bdi *)")].filter(element =>
    element.getBoundingClientRect().right > (element.closest(".card") ?? document.body).getBoundingClientRect().right
).map(element => element.textContent)"""


def kv(*arguments):
    return subprocess.run(["kv", *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout


@contextlib.contextmanager
def repeating(step):
    """Calls step(0), step(1), ... in a thread until the block ends, and then raises any exception of a step."""
    done = threading.Event()

    def run():
        for i in itertools.count():
            if done.wait(0.01):
                return
            step(i)

    with ThreadPoolExecutor() as executor:
        steps = executor.submit(run)
        try:
            yield
        finally:
            done.set()
            steps.result()


@contextlib.contextmanager
def stopped(pid):
    os.kill(int(pid), signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(int(pid), signal.SIGCONT)


def check_layouts(page):
    for width, scheme in (360, "dark"), (830, "light"), (1120, "dark"), (1280, "light"):
        page.emulate(width, 900, scheme)
        page.wait_until(lambda: page.evaluate(OVERFLOWING) == [], f"nothing is clipped at {width} pixels")
        page.wait_until(lambda: page.evaluate("document.documentElement.scrollWidth") <= width, f"fits {width} pixels")
        is_dark = "getComputedStyle(document.body).backgroundColor.match(/\\d+/)[0] < 128"
        page.wait_until(lambda: page.evaluate(is_dark) == (scheme == "dark"), f"the {scheme} scheme")
        assert page.evaluate(LOW_CONTRAST) == [], (scheme, page.evaluate(LOW_CONTRAST))


def hover_shows_values(page):
    x, y = page.evaluate("""(plot => {
        plot.scrollIntoView({block: "center"});
        return [plot.getBoundingClientRect().right - 10, innerHeight / 2];
    })(document.querySelector(".plot"))""")
    page.call("Input.dispatchMouseEvent", type="mouseMoved", x=x, y=y)
    return re.search(r"all [\d.]+k?/s errors", page.text(".tooltip"))


def check_selection_survives(page):
    """The number of keys must be growing."""
    selected = page.evaluate("""getSelection().selectAllChildren(document.querySelector("#totals dd"));
        getSelection().toString()""")
    page.evaluate("scrollTo(0, 40)")
    for _ in range(2):
        label = "document.querySelector('.plot').ariaLabel"
        page.call("Input.dispatchMouseEvent", type="mouseMoved", x=0, y=0)
        before = page.evaluate(label)
        page.wait_until(lambda: page.evaluate(label) != before, "the next sample")
    assert page.evaluate("getSelection().toString()") == selected != ""
    assert page.evaluate("scrollY") > 0
    page.evaluate("getSelection().removeAllRanges()")
    page.wait_until(lambda: page.text("#totals div:first-child dt + dd") != selected, "the totals resume")


def cluster(page, prefix, primary, primary_pid, replica):
    """`prefix` contains MARKUP and invisible characters, and belongs to the shard of `primary`."""
    page.wait_for_text("#findings", "3 shards", "6 of 6 nodes up", "3 of 3 sentinels up")
    page.wait_for_text("#shards", primary, replica, "primary serving", "replica in sync")
    page.wait_for_text("#slots", "shard-1 5,46", "shard-3 5,46")
    page.wait_for_text("#mounts", "/mnt", "connected")
    page.wait_for_text("#checks", "Sentinel check", "up")
    client = RawClient(f"kv://{primary}")
    client.call("hello", {"client": f"{MARKUP}\u202e" + "w" * 25})
    client.call("set", f"{prefix}/lock", "")
    client.call("lock", f"{prefix}/lock", {"kind": "flock"})

    def load(i):
        client.call("set", f"{prefix}/{i}", "value")
        client.call("get", f"{prefix}/{i}")

    with repeating(load):
        for section in "#clients", "#prefixes", "#locks":
            page.wait_for_text(section, MARKUP)
        page.wait_for_text("#operations", "set", "get")
        plots = r"Requests all errors [\d.]+k?/s .* Latency p99 p50 [\d.]+ \S?s .* Memory [\d.]+ .iB"
        page.wait_until(lambda: re.match(plots, page.text("#plots")), "the plots have values and units")
        assert "Hit ratio" not in page.text("#plots")
        assert page.evaluate("document.querySelectorAll('main script, main img').length") == 0
        assert not any(character in page.evaluate("document.body.textContent") for character in "\x1b\u202e\u200b")
        check_layouts(page)
        page.wait_until(lambda: hover_shows_values(page), "a tooltip")
        check_selection_survives(page)
    os.kill(int(primary_pid), signal.SIGKILL)
    page.wait_for_text("#shards", f"{replica} primary serving", f"{primary} replica down")
    page.wait_for_text("#events", "last failover")
    page.wait_for_text("#findings", "problem", primary, "5 of 6 nodes up")
    check_layouts(page)


def lone_node(page, pid):
    page.wait_for_text("main", "Healthy", "A single node", "the store is empty", "No mount is connected")
    assert page.text("#slots, #checks") == ""
    page.wait_for_text("main", "Free disk", "Hit ratio")
    assert page.text("#store").startswith("127.0.0.1:")
    with stopped(pid):
        page.wait_for_text("header", "Stale", "The page shows the state at")
    page.wait_until(lambda: page.text("#connection, #alert") == "Live", "the alert ends")
    os.kill(int(pid), signal.SIGTERM)
    page.wait_for_text("#alert", "is unreachable")
    assert "127.0.0.1" in page.text("#shards")
    page.problems = [problem for problem in page.problems if "net::ERR_" not in problem]


def stopped_mount(page, mount, mount_pid):
    page.wait_for_text("#mounts", "connected")
    kv("set", "config", "old")
    with open(f"{mount}/config") as file:
        file.read()
    with stopped(mount_pid):
        writer = subprocess.Popen(["kv", "--timeout", "100s", "set", "config", "new"])
        page.wait_for_text("#mounts", "blocks writers")
        page.wait_for_text("#findings", "problem", "mount", "writers", "recall")
    assert writer.wait() == 0
    page.wait_for_text("#slowlog", "set config", "recall")


def lagging_replica(page, replica):
    """The replica's link is much slower than these writes."""
    with repeating(lambda i: kv("set", "value", "x" * 10000)):
        page.wait_for_text("#shards", "degraded", "records")
        page.wait_for_text("#findings", "problem", replica, "lags")


def stopped_members(page, *pids):
    page.wait_for_text("#mounts", "connected")
    with stopped(pids[0]), stopped(pids[1]):
        page.wait_for_text("#findings", "1 problem", "The store is down:", "do not reply")
        page.wait_for_text("#mounts", "blocked")
        assert "no serving primary" not in page.text("#findings")
        page.evaluate("document.querySelector('.consequences button').click()")
        page.wait_for_text(".consequences", "no serving primary", "1 of 3 sentinels are available")
        check_layouts(page)


def small_cache(page):
    client = RawClient(os.environ["KV_STORE"])

    def read_through(i):
        for key in (f"cache/{(10 * i + j) % 400}" for j in range(10)):
            if client.try_call("get", key)[0]:
                client.call("set", key, bytes(50000))

    with repeating(read_through):
        page.wait_for_text("#findings", "problem", "evict", "maxmemory")
        RawClient(os.environ["KV_STORE"]).call("setxattr", "cache", "user.kv.limit", "1mb")
        page.wait_for_text("#limits", "cache", "of 1 MiB")


def bucket(page):
    page.wait_for_text("#buckets", "ok", "of 256 MiB")
    os.rename(f"{DIRECTORY}/bucket", f"{DIRECTORY}/unmounted")
    assert subprocess.run(["kv", "get", "cold"], stdout=subprocess.DEVNULL).returncode != 0
    page.wait_for_text("#buckets", "failing")
    page.wait_for_text("#findings", "cannot use its bucket", "Mount its disk")
    check_layouts(page)


def main(scenario, url, *arguments):
    with Browser(f"{DIRECTORY}/browser") as page:
        page.open(url)
        page.wait_for_text("#connection", "Live")
        globals()[scenario](page, *arguments)
        assert page.problems == [], page.problems
        assert [request for request in page.requests if not request.startswith(url)] == []


if __name__ == "__main__":
    main(*sys.argv[1:])
