"""Workers that increment one counter; see libraries.bats for their output.

    counting.py lock|django proxy|sentinel HOST:PORT[,HOST:PORT...] STOP_FILE
"""
import contextlib
import os
import sys
import threading
import time
import traceback
import uuid

import redis

WORKERS = 3
PAUSE_S = 0.02  # leaves CPU time for the servers
LOCK_TIMEOUT_S = 600  # no lock expires during the test

library, route, addresses, stop_file = sys.argv[1:]
name = f"{library}-{route}"
sentinels = [(host, int(port)) for host, port in (address.split(":") for address in addresses.split(","))]
proxy_url = f"redis://:{os.environ.get('PROXY_PASSWORD', '')}@{addresses}"
tolerated = (redis.ConnectionError,) if route == "sentinel" else ()


def report(line):
    os.write(1, f"{line}\n".encode())


def retry(function, *args):
    while True:
        try:
            return function(*args)
        except tolerated:
            time.sleep(PAUSE_S)


def lock_counter():
    """redis-py's Lock guards a GET and a SET. Both are idempotent, so the count is exact on either route."""
    # The constructor of redis-py 6 would hide errors by retrying.
    client = redis.Sentinel(sentinels).master_for("cache") if tolerated else redis.Redis.from_url(proxy_url)

    def release_if_held(lock, token):
        with contextlib.suppress(redis.exceptions.LockNotOwnedError):
            lock.do_release(token)

    def increment():
        lock, token = client.lock(f"{name}:lock", timeout=LOCK_TIMEOUT_S, sleep=PAUSE_S), uuid.uuid4().hex
        try:
            lock.acquire(token=token)
        except tolerated:  # the SET may have been executed
            return retry(release_if_held, lock, token)
        count = int(retry(client.get, name) or 0) + 1
        retry(lock.extend, 1)
        retry(client.set, name, count)
        report(count)
        try:
            lock.release()
        except tolerated:
            retry(release_if_held, lock, token)

    return increment


def django_counter():
    """If its script fails, django-redis silently falls back to a GET and a SET, which lose increments."""
    from django.conf import settings
    from django.core.cache import cache

    backend = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": proxy_url}
    if route == "sentinel":
        backend.update(LOCATION="redis://cache", OPTIONS={
            "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory", "SENTINELS": sentinels})
    settings.configure(CACHES={"default": backend})
    cache.set(name, 0, timeout=None)

    def increment():
        try:
            report(cache.incr(name))
        except redis.sentinel.MasterNotFoundError:  # nothing was sent
            pass
        except tolerated as error:
            if "connecting to" not in str(error):
                report("uncertain")

    return increment


def work(increment):
    try:
        while not os.path.exists(stop_file):
            increment()
            time.sleep(PAUSE_S)
    except Exception:  # the other workers could wait forever for this one's lock
        traceback.print_exc()
        os._exit(1)


counter = {"lock": lock_counter, "django": django_counter}[library]()
for _ in range(WORKERS):
    threading.Thread(target=work, args=[counter]).start()
