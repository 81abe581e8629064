"""An S3 server for tests. Amazon's library botocore computes the signature that a request must have.

It also plays a proxy, the services that issue credentials, and Google's and Azure's stores. It
listens on two ports of 127.0.0.1, with and without TLS, and opens no connection itself.

Arguments: a folder with one subfolder for each bucket, a certificate and its key. A line on
standard input, `<fault> <pattern>`, applies a fault to the next request that matches the pattern:

  lose   executes the request, and reports a temporary error
  hold   delays the request until the line `release` arrives
  <name> in ERRORS: does not execute the request, and reports this error

The line `mode <name>` changes all later requests:

  locked     uploads need a checksum, as in a bucket with Object Lock
  rejecting  `If-None-Match` is not implemented
  ignoring   `If-None-Match` has no effect
  unbatched  Azure's batch endpoint does not exist
"""

import base64
import hashlib
import json
import os
import re
import ssl
import sys
import threading
from datetime import datetime, timezone
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, quote, unquote, urlsplit
from xml.etree import ElementTree
from xml.sax.saxutils import escape

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

ROOT = Path(sys.argv[1])
SIGNER = S3SigV4Auth(Credentials("id", "secret"), "s3", "test-1")
NAMES_PER_PAGE = 3
ERRORS = {
    "InternalError": 200,
    "RequestTimeout": 400,
    "AccessDenied": 403,
    "ConditionalRequestConflict": 409,
    "SlowDown": 503,
}
ROLE = {
    "AccessKeyId": "id",
    "SecretAccessKey": "secret",
    "Token": "token",
    "Expiration": "2999-01-01T00:00:00Z",
}
uploads = {}
faults = []
modes = set()
released = threading.Event()
executing = threading.Lock()


def say(line):
    os.write(1, f"{line}\n".encode())


def element(tag, content):
    return f"<{tag}>{content}</{tag}>"


def elements(**contents):
    return "".join(element(tag, content) for tag, content in contents.items())


def error(status, code):
    return status, element("Error", element("Code", code))


def digest(data):
    return hashlib.sha256(data).hexdigest()


def listing(bucket, query):
    def entry(key):
        status = (bucket / key).stat()
        time = datetime.fromtimestamp(status.st_mtime, timezone.utc).isoformat()
        return element("Contents", elements(Key=escape(key), Size=status.st_size, LastModified=time))

    prefix, after = query.get("prefix", ""), query.get("continuation-token", "")
    keys = sorted(str(file.relative_to(bucket)) for file in bucket.glob(prefix + "*"))
    keys = [key for key in keys if key > after]
    page = "".join(map(entry, keys[:NAMES_PER_PAGE]))
    if len(keys) > NAMES_PER_PAGE:
        page += element("IsTruncated", "true")
        page += element("NextContinuationToken", escape(keys[NAMES_PER_PAGE - 1]))
    return 200, element("ListBucketResult", page)


def store(file, data):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(data)


def multipart(method, file, query, body):
    if "uploads" in query:
        uploads[file.name] = {}
        # Some servers omit `Result` here.
        return 200, element("InitiateMultipartUpload", element("UploadId", file.name))
    if query["uploadId"] not in uploads:
        return error(404, "NoSuchUpload")
    if method == "PUT":
        uploads[query["uploadId"]][query["partNumber"], f'"{digest(body)}"'] = body
        return 200, ""
    received = uploads.pop(query["uploadId"])
    if method == "DELETE":
        say("aborted")
        return 204, ""
    listed = ElementTree.fromstring(body)
    pieces = [received[part.findtext("PartNumber"), part.findtext("ETag")] for part in listed]
    if any(len(piece) < 5 << 20 for piece in pieces[:-1]):
        return error(400, "EntityTooSmall")
    store(file, b"".join(pieces))
    return 200, element("CompleteMultipartUploadResult", element("ETag", "whole"))


def azure_listing(container, prefix):
    def entry(file):
        time, size = formatdate(usegmt=True), file.stat().st_size
        details = {"Last-Modified": time, "Content-Length": size, "Content-Type": "x"}
        name = escape(str(file.relative_to(container)))
        return element("Blob", elements(Name=name, Properties=elements(**details)))

    blobs = "".join(map(entry, container.glob(prefix + "*")))
    return 200, element("EnumerationResults", element("Blobs", blobs))


class Requests(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def is_signed(self, path, query, body):
        pattern = r"AWS4-HMAC-SHA256 Credential=(.*), ?SignedHeaders=(.*), ?Signature=(.*)"
        scope, names, signature = re.fullmatch(pattern, self.headers["authorization"]).groups()
        headers = {name: self.headers[name] for name in names.split(";")}
        headers |= {"x-amz-content-sha256": digest(body), "x-amz-security-token": "token"}
        url = f"https://{self.headers['host']}{quote(path)}"
        request = AWSRequest(self.command, url, headers, params=query)
        request.context["timestamp"] = headers["x-amz-date"]
        text = SIGNER.string_to_sign(request, SIGNER.canonical_request(request))
        return (scope, signature) == (SIGNER.scope(request), SIGNER.signature(text, request))

    def credentials(self, path, query):
        """The answer of a service that issues credentials, if the request is for one."""
        has_session = self.headers["x-aws-ec2-metadata-token"] == "session"
        if query.get("WebIdentityToken") == "identity" and query["RoleArn"] == "role":
            fields = element("Credentials", elements(SessionToken="token", **ROLE))
            return element("Response", element("AssumeRoleWithWebIdentityResult", fields))
        if path == "/container" and self.headers["authorization"] == "identity":
            return json.dumps(ROLE)
        if path == "/latest/api/token":
            return "session"
        if path.startswith("/latest/meta-data/iam/security-credentials/") and has_session:
            return json.dumps(ROLE) if path.endswith("/role") else "role"
        if path.startswith("/computeMetadata/") or path == "/managed-identity":
            return json.dumps({"access_token": "token", "expires_in": 3600, "expires_on": "32000000000"})
        return None

    def execute(self, body):
        url = urlsplit(self.path)
        path, query = unquote(url.path), dict(parse_qsl(url.query, keep_blank_values=True))
        if issued := self.credentials(path, query):
            return 200, issued
        # A host with the bucket's name is left out of the path.
        bucket = "127/" if (ROOT / "127").is_dir() else ""
        file = ROOT / (bucket + path.lstrip("/"))
        authorization = self.headers.get("authorization", "")
        if not authorization.startswith(("AWS4", "Bearer")):
            return error(403, "AccessDenied")
        if authorization != "Bearer token" and not self.is_signed(path, query, body):
            return error(403, "SignatureDoesNotMatch")
        if not (ROOT / file.relative_to(ROOT).parts[0]).is_dir():
            return error(404, "NoSuchBucket")
        if self.command == "PUT" and "locked" in modes:
            checksum = base64.b64encode(hashlib.md5(body).digest()).decode()
            if self.headers["content-md5"] != checksum:
                return error(400, "InvalidRequest")
        if "list-type" in query:
            return listing(file, query)
        if query.get("comp") == "list":
            return azure_listing(file, query["prefix"])
        if query.get("comp") == "batch":
            if "unbatched" in modes:
                return error(404, "NotFound")
            for name in re.findall(r"DELETE /(\S+)", body.decode()):
                (ROOT / unquote(name)).unlink(missing_ok=True)
            self.extra["Content-Type"] = "multipart/mixed; boundary=b"
            return 202, "--b\r\nContent-ID: 0\r\n\r\nHTTP/1.1 202 Accepted\r\n\r\n\r\n--b--\r\n"
        return multipart(self.command, file, query, body) if query else self.access(file, body)

    def access(self, file, body):
        if self.command == "PUT":
            is_conditional = self.headers["if-none-match"] or self.headers["x-goog-if-generation-match"]
            if is_conditional and "rejecting" in modes:
                return error(501, "NotImplemented")
            if is_conditional and file.exists() and "ignoring" not in modes:
                return error(412, "PreconditionFailed")
            store(file, body)
            return 200, ""
        if self.command == "DELETE":
            file.unlink(missing_ok=True)
            return 204, ""
        if not file.exists():
            return error(404, "NoSuchKey")
        data = file.read_bytes()
        if "range" in self.headers:
            first, last = map(int, re.findall(r"\d+", self.headers["range"]))
            last = min(last, len(data) - 1)
            self.extra["Content-Range"] = f"bytes {first}-{last}/{len(data)}"
            return 206, data[first : last + 1]
        return 200, data

    def answer(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.extra = {"ETag": f'"{digest(body)}"', "Last-Modified": formatdate(usegmt=True)}
        fault = None
        if matching := [it for it in faults if re.search(it[1], self.requestline)]:
            faults.remove(matching[0])
            fault = matching[0][0]
            say(f"applying {fault}")
        if fault == "hold":
            released.wait()
        with executing:
            status, content = error(ERRORS[fault], fault) if fault in ERRORS else self.execute(body)
        if fault == "lose":
            status, content = error(503, "SlowDown")
        content = content.encode() if isinstance(content, str) else content
        self.send_response_only(status)
        for name, value in {"Content-Length": len(content), "Connection": "close", **self.extra}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)

    def do_CONNECT(self):
        """Serves a tunnel to the port with TLS, and refuses all others."""
        is_user = self.headers["proxy-authorization"] == f"Basic {base64.b64encode(b'user:word').decode()}"
        is_allowed = is_user and self.path == f"127.0.0.1:{secure.server_port}"
        say(f"tunnel to {self.path}")
        self.send_response_only(200 if is_allowed else 407)
        self.end_headers()
        self.close_connection = True
        if is_allowed:
            with context.wrap_socket(self.connection, server_side=True) as tunnel:
                Requests(tunnel, self.client_address, self.server)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = answer


ThreadingHTTPServer.request_queue_size = 64
plain, secure = (ThreadingHTTPServer(("127.0.0.1", 0), Requests) for _ in range(2))
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(*sys.argv[2:])
secure.socket = context.wrap_socket(secure.socket, server_side=True)
for scheme, server in [("http", plain), ("https", secure)]:
    threading.Thread(target=server.serve_forever, daemon=True).start()
    say(f"{scheme}://127.0.0.1:{server.server_port}")
for order in sys.stdin:
    match order.strip().split(" ", 1):
        case ["release"]:
            released.set()
        case ["mode", name]:
            modes.add(name)
        case [name, requests]:
            faults.append((name, requests))
    say(f"accepted {order.strip()}")
