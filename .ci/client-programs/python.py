"""redis-py, a Redlock and a rate limiter against a cluster whose leaders are killed.

Usage: python.py SECONDS PORT…, where the first port is that of the load balancer.
"""

import contextlib
import random
import sys
import threading
import time

from limits import RateLimitItemPerHour
from limits.storage import RedisStorage
from limits.strategies import FixedWindowRateLimiter
from pottery import Redlock
from pottery.exceptions import ReleaseUnlockedLock
from redis import Redis
from redis.backoff import ExponentialBackoff
from redis.exceptions import RedisError, ResponseError
from redis.retry import Retry


def was_not_executed(error):
    if isinstance(error, ResponseError):
        # redis-py would repeat all commands of a pipeline.
        return error.status_code in ("BUSY", "CLUSTERDOWN") and " of pipeline " not in str(error)
    return " connecting to " in str(error)


# As in docs/clients.md.
SETTINGS = {
    "socket_timeout": 6,
    "retry": Retry(ExponentialBackoff(cap=1, base=0.05), 10, is_retryable=was_not_executed),
    "retry_on_error": [ResponseError],
}
LOCK_SECONDS = 4


def is_temporary(error):
    return not isinstance(error, ResponseError) or error.status_code in ("BUSY", "CLUSTERDOWN", "UNKNOWN")


def idempotent(what, *arguments):
    """Repeats work that may safely run twice, also if its outcome is not known."""
    retry = Retry(ExponentialBackoff(cap=1, base=0.05), 20, (RedisError,), is_retryable=is_temporary)
    return retry.call_with_retry(lambda: what(*arguments), lambda error: None)


def count_and_fail(client, error):
    """Adds a script to a client or a pipeline, which counts and then returns the error."""
    return client.eval("redis.call('incr', KEYS[1]) return redis.error_reply(ARGV[1])", 1, "py:once", error)


def executes_once(client):
    """The settings repeat neither a write with an unknown outcome, nor a pipeline that has failed in part."""
    pipeline = count_and_fail(client.pipeline(transaction=False), "BUSY staged")
    for attempt in (lambda: count_and_fail(client, "UNKNOWN staged"), pipeline.execute):
        idempotent(client.delete, "py:once")
        with contextlib.suppress(RedisError):
            attempt()
        counted = int(idempotent(client.get, "py:once") or 0)
        assert counted <= 1, f"executed {counted} times"


def counts(client, until):
    """Each increment counts at most once, and each acknowledged one counts."""
    idempotent(client.delete, "py:count")
    sent = acknowledged = 0
    while time.monotonic() < until:
        sent += 1
        with contextlib.suppress(RedisError):
            client.incr("py:count")
            acknowledged += 1
        time.sleep(0.001)
    counted = int(idempotent(client.get, "py:count") or 0)
    assert 0 < acknowledged <= counted <= sent, (acknowledged, counted, sent)


def large_pipeline(client):
    """Writes more than any buffer holds before it reads anything, as redis-py does."""
    large = b"x" * (4 << 20)
    client.set("py:large", large)
    pipeline = client.pipeline(transaction=False)
    for _ in range(3):
        pipeline.get("py:large")
    for _ in range(3):
        pipeline.set("py:large:2", large)
    assert pipeline.execute() == [large] * 3 + [True] * 3


def small_pipeline(client):
    pipeline = client.pipeline(transaction=False)
    for number in range(5000):
        pipeline.set("py:small", number, get=True)
    replies = pipeline.execute()
    assert replies[1:] == [b"%d" % number for number in range(4999)], "replies are in order"


def scans(client):
    expected = {b"py:key:%d" % number for number in range(2000)}
    client.mset({key: "x" for key in expected})
    assert set(client.scan_iter("py:key:*", count=100)) == expected
    client.delete(*expected)


def limits(port):
    storage = RedisStorage(f"redis://127.0.0.1:{port}", **SETTINGS)
    limiter, item = FixedWindowRateLimiter(storage), RateLimitItemPerHour(10)
    name = f"py:{time.time_ns()}"
    hits = [limiter.hit(item, name) for _ in range(15)]
    assert hits == [True] * 10 + [False] * 5, hits


def transactions(client, until):
    """Increments a counter with WATCH, in competition with other threads; returns how often."""
    done = 0

    def increment(pipeline):
        number = int(pipeline.get("py:counter") or 0)
        pipeline.multi()
        pipeline.set("py:counter", number + 1)

    while time.monotonic() < until or not done:
        idempotent(client.transaction, increment, "py:counter")
        done += 1
    return done


class Alone:
    """Fails if two threads hold the lock together, unless the lock of the first has expired."""

    def __init__(self):
        self.guard, self.until, self.taken = threading.Lock(), 0, 0

    def work(self, until):
        with self.guard:
            now = time.monotonic()
            assert now >= self.until, "two clients hold one lock"
            self.until, self.taken = until, self.taken + 1
        time.sleep(random.random() / 100)
        with self.guard:
            if self.until == until:
                self.until = 0


def locks(new_lock, alone, until):
    while time.monotonic() < until or not alone.taken:
        lock = new_lock()
        # The lock expires that long after the server has set it.
        asked = time.monotonic()
        try:
            is_taken = lock.acquire(blocking=False)
        except RedisError:
            # The only node that this client knows was stopped, and may start again later than the last attempt. If the lock is
            # taken nevertheless, it expires.
            is_taken = False
        if not is_taken:
            time.sleep(0.005)
            continue
        alone.work(asked + LOCK_SECONDS)
        try:
            lock.release()
        except (RedisError, ReleaseUnlockedLock):
            # It expired, or the reply was lost with the connection, or the node stopped: then the lock expires.
            pass


def main():
    seconds, balancer, *nodes = map(int, sys.argv[1:])
    client, until = Redis(port=balancer, **SETTINGS), time.monotonic() + seconds
    idempotent(client.delete, "py:counter")
    executes_once(client)
    failures, done, works = [], [], []

    def work(what, *arguments):
        def run():
            try:
                done.append(what(*arguments) or 0)
            except BaseException as error:
                failures.append(error)
                raise

        works.append(threading.Thread(target=run))

    def again():
        idempotent(large_pipeline, client)
        while time.monotonic() < until:
            idempotent(small_pipeline, client)
            idempotent(scans, client)
            idempotent(limits, balancer)
            time.sleep(0.5)

    work(again)
    work(counts, client, until)
    for _ in range(2):
        work(transactions, client, until)
    simple, several = Alone(), Alone()
    for node in nodes:
        direct = Redis(port=node, **SETTINGS)
        work(locks, lambda c=direct: c.lock("py:lock", timeout=LOCK_SECONDS), simple, until)
        work(locks, lambda c=direct: Redlock(key="py", masters={c}, auto_release_time=LOCK_SECONDS), several, until)
    for thread in works:
        thread.start()
    for thread in works:
        thread.join()
    counted = int(idempotent(client.get, "py:counter"))
    print(f"redis-py: {sum(done)} transactions, {simple.taken} locks, {several.taken} Redlocks")
    if failures:
        sys.exit(f"{len(failures)} failures, the first is {failures[0]!r}")
    # A transaction whose reply was lost may have been repeated.
    assert counted >= sum(done), (counted, done)


main()
