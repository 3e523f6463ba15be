"""Sends commands as one pipeline to $REDIS_HOST:$REDIS_PORT, and prints the first word of each reply.

    summarize.py COMMAND...

The word LARGE in a command stands for a value of 600,000 bytes. The reason of an EXECABORT follows it after a colon.
"""
import os
import sys

from connection import Client


def summarize(reply):
    if isinstance(reply, list):
        return "[" + " ".join(map(summarize, reply)) + "]"
    return str(reply).replace(" Transaction discarded because of: ", ":").split()[0]


commands = [command.replace("LARGE", "v" * 600000) for command in sys.argv[1:]]
client = Client(os.environ["REDIS_HOST"] + ":" + os.environ["REDIS_PORT"])
print(*map(summarize, client.run(*commands)))
