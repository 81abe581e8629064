"""Reports what users may do with the Python client etcd3.

The black-box tests run this program as client.py. The program creates users and roles, and sends the
same requests as each user before the leader is killed, while it is down, and after it is back. It
reports each answer as covered, so that the tests can compare the answers of different servers.
"""

import os

import etcd3
import grpc
from etcd3 import etcdrpc

from client import connect, eventually
from script import PATIENCE_S, REQUEST_TIMEOUT_S, covered, fault

# gRPC sends such credentials only over TLS. etcd3 also sends its token as metadata, which is enough.
grpc.metadata_call_credentials = lambda plugin: None

USERS = ["root", "alice", "guest"]
# After these errors, the same request may succeed.
TRANSIENT = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


def answer(request, send):
    """Sends a request and reports the answer."""
    try:
        result = send()
    except grpc.RpcError as error:
        result = f"{error.code().name}: {error.details()}"
    except etcd3.exceptions.Etcd3Exception as error:
        result = repr(error)
    covered(f"{request}: {result}")


def sign_in(user):
    """Connects as a user to a member that answers."""

    def look():
        for endpoint in os.environ["ENDPOINTS"].split(","):
            host, port = endpoint.removeprefix("http://").rsplit(":", 1)
            try:
                client = etcd3.client(
                    host=host, port=int(port), timeout=REQUEST_TIMEOUT_S, user=user, password=user
                )
            except grpc.RpcError as error:
                assert error.code() in TRANSIENT, error
            else:
                return client
        return None

    return eventually(f"a member that accepts {user}", look)


def create_accounts():
    with connect() as etcd:
        auth = etcdrpc.AuthStub(etcd.channel)

        def send(call, request):
            answer(type(request).__name__, lambda: call(request, PATIENCE_S) and "done")

        send(auth.AuthEnable, etcdrpc.AuthEnableRequest())
        for user in USERS:
            send(auth.UserAdd, etcdrpc.AuthUserAddRequest(name=user, password=user))
        send(auth.UserGrantRole, etcdrpc.AuthUserGrantRoleRequest(user="root", role="root"))
        send(auth.RoleAdd, etcdrpc.AuthRoleAddRequest(name="owner"))
        # Locks of etcd3 are keys below /locks/.
        for prefix in [b"alice", b"/locks/alice"]:
            permission = {"permType": "READWRITE", "key": prefix + b"/", "range_end": prefix + b"0"}
            request = etcdrpc.AuthRoleGrantPermissionRequest(name="owner", perm=permission)
            send(auth.RoleGrantPermission, request)
        send(auth.UserGrantRole, etcdrpc.AuthUserGrantRoleRequest(user="alice", role="owner"))
        send(auth.AuthEnable, etcdrpc.AuthEnableRequest())


def send_requests(phase):
    for user in USERS:
        with sign_in(user) as etcd:
            for key in ["alice/key", "other"]:
                who = f"{phase}, {user}"
                answer(f"{who} puts {key}", lambda: etcd.put(key, "value") and "done")
                answer(f"{who} gets {key}", lambda: etcd.get(key)[0])
                answer(f"{who} deletes {key}", lambda: etcd.delete(key))
                answer(f"{who} locks {key}", lambda: lock(etcd, key))


def lock(etcd, name):
    with etcd.lock(name, ttl=3600) as held:
        return held.is_acquired()


def main():
    create_accounts()
    send_requests("before")
    fault("kill-leader")
    send_requests("during")
    fault("heal")
    send_requests("after")
    with sign_in("root") as root:
        request = etcdrpc.AuthDisableRequest()
        etcdrpc.AuthStub(root.channel).AuthDisable(request, PATIENCE_S, metadata=root.metadata)


main()
