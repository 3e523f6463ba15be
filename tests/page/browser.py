"""Drives headless Chromium through its DevTools pipe: JSON messages, each ended by a zero byte, on descriptors 3 and 4.

    with Browser(directory) as browser:
        browser.open("http://127.0.0.1:8080/")
        browser.wait_for_text("#shards", "primary")
"""
import base64
import fcntl
import json
import os
import select
import shutil
import subprocess
import time

TIMEOUT_S = 60
FLAGS = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
         "--disable-component-update", "--disable-sync", "--disable-extensions", "--no-proxy-server",
         "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--remote-debugging-pipe"]


class Browser:
    """One tab. `problems` collects console messages and exceptions, and `requests` the URL of every request."""

    def __init__(self, directory):
        commands, self.output = os.pipe()
        self.input, replies = os.pipe()

        def attach_pipes():
            copies = [fcntl.fcntl(end, fcntl.F_DUPFD_CLOEXEC, 5) for end in (commands, replies)]
            for target, copy in enumerate(copies, 3):
                os.dup2(copy, target)

        # Chromium does not start as root with its sandbox.
        flags = FLAGS + [f"--user-data-dir={directory}/profile"] + ["--no-sandbox"] * (os.geteuid() == 0)
        os.makedirs(directory, exist_ok=True)
        with open(f"{directory}/chromium.log", "w") as log:
            self.process = subprocess.Popen([shutil.which("chromium"), *flags, "about:blank"], stdout=log, stderr=log,
                                            stdin=subprocess.DEVNULL, close_fds=False, preexec_fn=attach_pipes,
                                            env={**os.environ, "HOME": directory})
        os.close(commands)
        os.close(replies)
        self.received, self.last_id, self.session = b"", 0, None
        self.problems, self.requests = [], []
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        self.session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in "Runtime", "Log", "Network":
            self.call(f"{domain}.enable")
        self.emulate(1280, 900)

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        os.close(self.output)  # Chromium exits when the pipe closes
        try:
            self.process.wait(TIMEOUT_S)
        finally:
            self.process.kill()

    def call(self, method, **params):
        self.last_id += 1
        message = {"id": self.last_id, "method": method, "params": params}
        if self.session:
            message["sessionId"] = self.session
        os.write(self.output, json.dumps(message).encode() + b"\0")
        while (reply := self.receive()).get("id") != self.last_id:
            self.record(reply.get("method"), reply.get("params"))
        assert "error" not in reply, f"{method}: {reply['error']}"
        return reply["result"]

    def receive(self):
        while b"\0" not in self.received:
            assert select.select([self.input], [], [], TIMEOUT_S)[0], "Chromium does not reply"
            data = os.read(self.input, 1 << 20)
            assert data, "Chromium has exited; see chromium.log"
            self.received += data
        message, self.received = self.received.split(b"\0", 1)
        return json.loads(message)

    def record(self, event, params):
        if event == "Network.requestWillBeSent":
            self.requests.append(params["request"]["url"])
        elif event in ("Runtime.exceptionThrown", "Runtime.consoleAPICalled", "Log.entryAdded"):
            self.problems.append(json.dumps(params))

    def open(self, url):
        self.call("Page.navigate", url=url)

    def emulate(self, width, height, scheme="light", scale=1):
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=scale,
                  mobile=False)
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def evaluate(self, expression):
        reply = self.call("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in reply, f"{expression}: {reply['exceptionDetails']}"
        return reply["result"].get("value")

    def text(self, selector):
        """Returns the visible text of all matching elements, with each run of white space as one space."""
        return " ".join(self.evaluate(f"""[...document.querySelectorAll({json.dumps(selector)})]
            .filter(element => element.checkVisibility())
            .map(element => element.innerText ?? element.textContent).join(" ")""").split())

    def wait_until(self, condition, description):
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            assert time.monotonic() < deadline, f"timed out: {description}\n{self.text('body')}\n{self.problems}"
            time.sleep(0.1)

    def wait_for_text(self, selector, *parts):
        def has_parts():
            text = self.text(selector)
            return all(part in text for part in parts)

        self.wait_until(has_parts, f"{selector} should contain {parts}")

    def screenshot(self, path):
        with open(path, "wb") as file:
            file.write(base64.b64decode(self.call("Page.captureScreenshot")["data"]))
