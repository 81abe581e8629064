"""Tests the Python clients etcd3gw and tooz, which use etcd's JSON gateway instead of gRPC.

The black-box tests run this program as client.py. Each feature is tested before the leader is
killed, while it is down, and after it is back. Meanwhile, tooz holds a lock.
"""

import base64
import os
import urllib.parse

import etcd3gw
from etcd3gw.exceptions import Etcd3Exception
from tooz import coordination

import script
from script import PATIENCE_S, REQUEST_TIMEOUT_S, covered, equal, fails, fault


def eventually(what, look):
    return script.eventually(what, look, (Etcd3Exception, coordination.ToozError))


def connect(serves=lambda status: True):
    """Connects to the first member that answers and whose status fits.

    A client of etcd3gw has only one endpoint.
    """

    def look():
        for endpoint in os.environ["ENDPOINTS"].split(","):
            address = urllib.parse.urlsplit(endpoint)
            client = etcd3gw.client(address.hostname, address.port, timeout=REQUEST_TIMEOUT_S)
            try:
                client.get("no such key")
                if serves(client.status()):
                    return client
            except Etcd3Exception:
                pass
        return None

    return eventually("a member that serves", look)


def coordinate(name, etcd):
    """A coordinator of tooz that uses the same member as this client."""
    url = f"etcd3+http://{etcd.host}:{etcd.port}?timeout={REQUEST_TIMEOUT_S}&lock_timeout=60"
    coordinator = coordination.get_coordinator(url, name.encode())
    coordinator.start()
    return coordinator


def encode(text):
    return base64.b64encode(text.encode()).decode()


def try_kv(etcd, prefix):
    key = f"{prefix}kv"
    assert etcd.create(key, "1")
    assert not etcd.create(key, "2")
    assert etcd.replace(key, "1", "3")
    assert not etcd.replace(key, "1", "4")
    equal(etcd.get(key), [b"3"])
    [(value, metadata)] = etcd.get(key, metadata=True)
    equal((value, metadata["key"], metadata["version"]), (b"3", key.encode(), "2"))
    equal(etcd.get(f"{key}/none"), [])
    covered("create, replace, get, metadata")

    for name, value in [("c", "1"), ("a", "3"), ("b", "")]:
        assert etcd.put(f"{key}/{name}", value)

    def names(**order):
        found = etcd.get_prefix(f"{key}/", **order)
        return "".join(metadata["key"].decode()[-1] for _, metadata in found)

    equal(names(), "abc")
    for target, ascending in [("key", "abc"), ("value", "bca"), ("create", "cab"), ("mod", "cab")]:
        equal(names(sort_order="ascend", sort_target=target), ascending)
        equal(names(sort_order="descend", sort_target=target), ascending[::-1])
    assert etcd.delete(f"{key}/a")
    assert not etcd.delete(f"{key}/a")
    assert etcd.delete_prefix(f"{key}/")
    equal(names(), "")
    covered("put, get_prefix, sort_order, sort_target, delete, delete_prefix")


def try_transactions(etcd, prefix):
    key, other = encode(f"{prefix}txn/a"), encode(f"{prefix}txn/b")
    put = {"request_put": {"key": key, "value": encode("1")}}
    read = {"request_range": {"key": key}}
    absent = {"key": key, "target": "VERSION", "result": "EQUAL", "version": 0}
    nested = {"request_txn": {"compare": [absent], "success": [], "failure": [read]}}
    first = etcd.transaction({"compare": [absent], "success": [put, read]})
    assert first["succeeded"]
    equal(first["responses"][1]["response_range"]["kvs"][0]["value"], encode("1"))
    second = etcd.transaction({"compare": [absent], "success": [put], "failure": [read, nested]})
    assert "succeeded" not in second
    inner = second["responses"][1]["response_txn"]
    equal(inner["responses"][0]["response_range"]["count"], "1")
    covered("transaction, nested transaction")

    # The request has two puts of the same key.
    error = fails(lambda: etcd.transaction({"success": [put, put]}), Etcd3Exception)
    assert "duplicate key given in txn request" in str(error.detail_text), error.detail_text
    orphan = {"request_put": {"key": other, "value": "", "lease": "12345"}}
    error = fails(lambda: etcd.transaction({"success": [orphan]}), Etcd3Exception)
    assert "requested lease not found" in str(error.detail_text), error.detail_text
    covered("errors")


def try_watches(etcd, prefix):
    key = f"{prefix}watch/a"
    events, cancel = etcd.watch(key)
    etcd.put(key, "one")
    equal(next(events)["kv"]["value"], b"one")
    etcd.delete(key)
    event = next(events)
    equal((event["type"], event["kv"]["key"]), ("DELETE", key.encode()))
    cancel()
    equal(list(events), [])
    covered("watch, put and delete events, cancel")

    start = int(etcd.status()["header"]["revision"]) + 1
    for value in range(20):
        etcd.put(key, str(value))
    events, cancel = etcd.watch_prefix(f"{prefix}watch/", start_revision=start, prev_kv=True)
    for value in range(20):
        event = next(events)
        equal((event["kv"]["value"], "prev_kv" in event), (str(value).encode(), value > 0))
    cancel()
    equal(etcd.watch_once(key, timeout=PATIENCE_S, start_revision=start)["kv"]["value"], b"0")
    covered("watch_prefix, watch_once, start_revision, prev_kv")


def try_leases(etcd, prefix):
    key = f"{prefix}lease"
    lease = etcd.lease(3600)
    assert etcd.put(key, "1", lease=lease)
    equal(etcd.get(key, metadata=True)[0][1]["lease"], str(lease.id))
    # The leader answers this request. It may apply the put later than the member that answered it.
    eventually("the lease's keys", lambda: lease.keys() == [key.encode()])
    # An election adds two seconds to the remaining time.
    assert 0 < lease.ttl() <= 3602
    equal(lease.refresh(), 3600)
    assert lease.revoke()
    equal(etcd.get(key), [])
    eventually("no lease", lambda: lease.refresh() < 1)
    covered("lease, keys, ttl, refresh, revoke")

    lock, rival = etcd.lock(f"{prefix}lock"), etcd.lock(f"{prefix}lock")
    assert lock.acquire() and lock.is_acquired()
    assert not rival.acquire()
    assert lock.release() and not lock.is_acquired()
    with rival:
        assert rival.is_acquired()
    covered("lock, acquire, is_acquired, release, context manager, contention")


def try_groups(etcd, prefix):
    """Uses the groups and locks of tooz with two coordinators."""
    first, second = coordinate("first", etcd), coordinate("second", etcd)
    group = f"{prefix}group".encode()
    first.create_group(group).get()
    fails(lambda: second.create_group(group).get(), coordination.GroupAlreadyExist)
    first.join_group(group, b"reads").get()
    second.join_group(group, b"writes").get()
    equal(set(first.get_members(group).get()), {b"first", b"second"})
    equal(second.get_member_capabilities(group, b"first").get(), b"reads")
    first.update_capabilities(group, b"rests").get()
    equal(second.get_member_capabilities(group, b"first").get(), b"rests")
    assert group in second.get_groups().get()
    fails(lambda: first.delete_group(group).get(), coordination.GroupNotEmpty)
    first.leave_group(group).get()
    equal(set(second.get_members(group).get()), {b"second"})
    second.leave_group(group).get()
    first.delete_group(group).get()
    fails(lambda: first.get_members(group).get(), coordination.GroupNotCreated)
    covered("tooz: groups, members, capabilities")

    lock, rival = (user.get_lock(f"{prefix}lock".encode()) for user in (first, second))
    assert lock.acquire()
    assert not rival.acquire(blocking=False)
    first.heartbeat()
    assert lock.release()
    assert rival.acquire()
    assert rival.release()
    for user in (first, second):
        user.stop()
    covered("tooz: locks, contention, heartbeat")


def try_all(name):
    etcd = connect()
    try_kv(etcd, f"{name}/")
    try_transactions(etcd, f"{name}/")
    try_watches(etcd, f"{name}/")
    try_leases(etcd, f"{name}/")
    try_groups(etcd, f"{name}/")


def main():
    members = len(connect().members())
    equal(members, len(os.environ["ENDPOINTS"].split(",")))
    # The leader will be killed, but a coordinator of tooz has only one endpoint.
    follows = lambda status: members == 1 or status["leader"] != status["header"]["member_id"]
    holder = coordinate("holder", connect(follows))
    lock = holder.get_lock(b"long")
    assert lock.acquire()

    def check_lock():
        eventually("a heartbeat", holder.heartbeat)
        rival = coordinate("rival", connect())
        assert not rival.get_lock(b"long").acquire(blocking=False)
        rival.stop()

    try_all("before")
    fault("kill-leader")
    check_lock()
    try_all("during")
    fault("heal")
    check_lock()
    try_all("after")
    assert eventually("the release of the lock", lock.release)
    covered("tooz: a lock that is held while the leader changes")
    print("all tests have passed", flush=True)


if __name__ == "__main__":
    main()
