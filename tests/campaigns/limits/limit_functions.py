"""Server-side functions and embedded commands that use as much as they are asked to."""

import time

from flotta_embedded import Registry

registry = Registry()


@registry.command("write")
def write(txn, count, value_bytes):
    value = b"v" * value_bytes
    for number in range(count):
        txn.put(b"k%07d" % number, value)


@registry.command("read")
def read(txn, count):
    return sum(txn.get(b"k%07d" % number) is not None for number in range(count))


@registry.command("reply")
def reply(txn, size):
    return bytes(size)


@registry.command("echo")
def echo(txn, value):
    return value


@registry.command("wait")
def wait(txn, duration_ms):
    deadline = time.monotonic() + duration_ms / 1000
    while time.monotonic() < deadline:
        time.sleep(0.01)
    txn.put(b"waited", b"%d" % duration_ms)
