"""Runs `kv top` from an interactive shell on a pseudo-terminal, and checks keys, signals and resizing."""
import fcntl
import os
import pty
import re
import select
import struct
import termios
import time

ENTER, LEAVE = rb"\x1b\[\?1049h", rb"\x1b\[\?25h\x1b\[\?1049l"
COLOR = rb"\x1b\[[0-9;]*m"

pid, terminal = pty.fork()
if pid == 0:
    # This shell has no line editor, so it leaves the terminal's modes as kv has set them.
    os.execvpe("sh", ["sh", "-i"], {**os.environ, "TERM": "xterm", "PS1": "ready> ", "NO_COLOR": "", "ENV": ""})
unread = b""


def expect(pattern):
    """Returns the output up to the end of the next match."""
    global unread
    deadline = time.monotonic() + 30
    while not (match := re.search(pattern, unread, re.S)):
        assert select.select([terminal], [], [], max(0, deadline - time.monotonic()))[0], (pattern, unread[-2000:])
        unread += os.read(terminal, 65536)
    seen, unread = unread[:match.end()], unread[match.end():]
    return seen


def resize(rows, columns):
    fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))


def expect_restored():
    expect(LEAVE)
    output = expect(b"ready> ")
    assert termios.tcgetattr(terminal) == modes
    return output


def start(command):
    os.write(terminal, command + b"\n")
    frame = expect(ENTER + b".*NODE")
    assert termios.tcgetattr(terminal) != modes
    return frame


resize(24, 40)
expect(b"ready> ")
modes = termios.tcgetattr(terminal)

# With this interval, only a resize or `fg` causes another frame.
frame = start(b"kv top -i 1h")
assert re.search(COLOR, frame) and b"  out " not in frame
resize(50, 160)
expect(b"  out ")
os.write(terminal, b"\x1a")
expect_restored()
start(b"fg")
os.write(terminal, b"q")
expect_restored()
os.write(terminal, b"echo status=$?\n")
expect(b"status=0")

assert not re.search(COLOR, start(b"NO_COLOR=1 kv top"))
os.write(terminal, b"\x03")
expect_restored()

os.write(terminal, b"kv top -i 100ms -n 2\n")
assert b"NODE" in expect_restored(), "the last frame stays visible"
os.write(terminal, b"exit\n")
os.waitpid(pid, 0)
