"""Tests the library python-etcd, which uses the v2 API."""

import os
from urllib.parse import urlsplit

import etcd
import etcd.auth

from script import PATIENCE_S, covered, equal, eventually, fails, fault

URL = urlsplit(os.environ["ENDPOINTS"].split(",")[0])


def connect(**options):
    return etcd.Client(host=URL.hostname, port=URL.port, read_timeout=PATIENCE_S, **options)


def keys(client):
    first = client.write("/app/color", "blue & ü")
    equal(client.read("/app/color", quorum=True).value, "blue & ü")
    fails(lambda: client.read("/missing"), etcd.EtcdKeyNotFound)
    fails(lambda: client.write("/app/color", "red", prevExist=False), etcd.EtcdAlreadyExist)
    fails(lambda: client.test_and_set("/app/color", "red", "green"), etcd.EtcdCompareFailed)
    client.write("/app/color", "red", prevIndex=first.modifiedIndex)
    covered("keys and comparisons")

    for job in "abc":
        client.write("/queue", job, append=True)
    equal([node.value for node in client.read("/queue", sorted=True).leaves], list("abc"))
    fails(lambda: client.delete("/queue", dir=True), etcd.EtcdDirNotEmpty)
    client.delete("/queue", recursive=True)
    covered("directories and keys in order")


def watches(client):
    written = client.write("/short/lived", "v", ttl=1)
    equal(client.watch("/short", index=written.modifiedIndex, recursive=True).value, "v")
    equal(client.watch("/short/lived", index=written.modifiedIndex + 1).action, "expire")
    covered("watches and TTLs")


def locks(client):
    one, other = etcd.Lock(client, "job"), etcd.Lock(client, "job")
    assert one.acquire(blocking=False, lock_ttl=None)
    assert not other.acquire(blocking=False, lock_ttl=None)
    one.release()
    assert other.acquire(lock_ttl=None)
    other.release()
    covered("locks")


def members(client):
    equal(client.machines, [URL.geturl()])
    equal(list(client.members), [client.leader["id"]])
    equal(client.stats["state"], "StateLeader")
    assert client.store_stats["expireCount"] > 0
    covered("members and statistics")


def users(client):
    root = etcd.auth.EtcdUser(client, "root")
    root.password = "secret"
    root.write()
    etcd.auth.Auth(client).active = True
    admin = connect(username="root", password="secret")
    guest = etcd.auth.EtcdRole(admin, "guest")
    guest.read()
    guest.revoke("/*", "W")
    guest.write()
    fails(lambda: client.write("/app/color", "black"), etcd.EtcdInsufficientPermissions)
    admin.write("/app/color", "white")
    covered("users and roles")


def main():
    client = connect()
    for test in (keys, watches, locks, members, users):
        test(client)
    fault("kill-leader")
    fault("heal")
    read = eventually("a read", lambda: client.read("/app/color", quorum=True), etcd.EtcdException)
    equal(read.value, "white")
    covered("a restart")


main()
