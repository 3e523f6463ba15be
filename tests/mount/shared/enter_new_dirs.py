"""Usage: enter_new_dirs.py DIRECTORY SOCKET ROUNDS

Creates directories below the key config as a Redis client, and enters each at once through the mount. Fails if
getcwd(3) does."""
import os
import socket
import sys
import time

CALLS = 20
top, address, rounds = sys.argv[1:]
store = socket.socket(socket.AF_UNIX)
store.connect(address)
for number in range(int(rounds)):
    store.sendall(f"SET config/{number}/sub/file x\r\n".encode())
    assert store.recv(100) == b"+OK\r\n"
    path = f"{top}/{number}/sub" if number % 2 else f"{top}/{number}"
    os.chdir(path)
    for _ in range(CALLS):
        assert os.getcwd() == path
        time.sleep(0.00005)  # spreads the calls over the time of the events
    os.chdir("/")
