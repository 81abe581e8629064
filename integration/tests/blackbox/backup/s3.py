"""An S3 server for tests. Amazon's library botocore computes the signature that a request must have.

It enforces these rules of Amazon's API reference: which headers must be signed, the age of a
signature, the hash of the payload, `Content-Length`, checksums, and the order and size of parts.

It also plays a proxy, the services that issue credentials, and Google's and Azure's stores, and
verifies Azure's Shared Key signatures. It listens on two ports of 127.0.0.1, with and without TLS,
and opens no connection itself.

Arguments: a folder with one subfolder for each bucket, a certificate and its key. A line on
standard input, `<fault> <pattern>`, applies a fault to the next request that matches the pattern:

  lose   executes the request, and reports a temporary error
  hold   delays the request until the line `release` arrives
  busy   does not execute one of Azure's batches, and reports `ServerBusy` inside the response
  <name> in ERRORS: does not execute the request, and reports this error

The line `mode <name>` changes all later requests:

  locked     uploads need a checksum, as in a bucket with Object Lock
  rejecting  `If-None-Match` is not implemented
  ignoring   `If-None-Match` has no effect
  unbatched  Azure's batch endpoint does not exist
  unchecked  the `x-amz-checksum-` headers are not implemented
  whole      a range that covers the whole object gets the status 200
"""

import base64
import hashlib
import hmac
import json
import os
import re
import ssl
import sys
import threading
from datetime import datetime, timedelta, timezone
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
SIGNER = S3SigV4Auth(Credentials("key-id", "secret-key"), "s3", "test-1")
AZURE_KEY = b"secret"
# The standard headers that a Shared Key signature covers, in their order.
AZURE_SIGNED = """content-encoding content-language content-length content-md5 content-type date
    if-modified-since if-match if-none-match if-unmodified-since range""".split()
NAMES_PER_PAGE = 3
ERRORS = {
    "InternalError": 200,
    "RequestTimeout": 400,
    "AccessDenied": 403,
    "ConditionalRequestConflict": 409,
    "SlowDown": 503,
}
ROLE = {
    "AccessKeyId": "key-id",
    "SecretAccessKey": "secret-key",
    "Token": "token",
    "Expiration": "2999-01-01T00:00:00Z",
}
uploads = {}
blocks = {}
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


def error(status, code, message=""):
    return status, element("Error", elements(Code=code, Message=message))


def encode(data):
    return base64.b64encode(data).decode()


def digest(data):
    return hashlib.sha256(data).hexdigest()


def keys_with_prefix(bucket, query):
    """Returns the sorted names of a listing. The name of a group of objects ends with a slash."""
    prefix, delimiter = query.get("prefix", ""), query.get("delimiter")
    files = (file for file in (bucket / os.path.dirname(prefix)).rglob("*") if file.is_file())
    keys = (str(file.relative_to(bucket)) for file in files)
    rests = (key.removeprefix(prefix) for key in keys if key.startswith(prefix))
    return sorted({prefix + ("".join(it.partition(delimiter)[:2]) if delimiter else it) for it in rests})


def listing(bucket, query):
    def entry(key):
        if key.endswith("/"):
            return element("CommonPrefixes", element("Prefix", escape(key)))
        status = (bucket / key).stat()
        time = datetime.fromtimestamp(status.st_mtime, timezone.utc).isoformat()
        return element("Contents", elements(Key=escape(key), Size=status.st_size, LastModified=time))

    keys = [key for key in keys_with_prefix(bucket, query) if key > query.get("continuation-token", "")]
    # All objects precede the groups.
    page = "".join(map(entry, sorted(keys[:NAMES_PER_PAGE], key=lambda key: key.endswith("/"))))
    if len(keys) > NAMES_PER_PAGE:
        page += element("IsTruncated", "true")
        page += element("NextContinuationToken", escape(keys[NAMES_PER_PAGE - 1]))
    return 200, element("ListBucketResult", page)


def store(file, data):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(data)


def multipart(method, file, query, headers, body):
    if "uploads" in query:
        uploads[file.name] = headers["x-amz-checksum-algorithm"], {}
        # Some servers omit `Result` here.
        return 200, element("InitiateMultipartUpload", element("UploadId", file.name))
    if query["uploadId"] not in uploads:
        return error(404, "NoSuchUpload")
    algorithm, received = uploads[query["uploadId"]]
    if method == "PUT":
        checksum = headers["x-amz-checksum-sha256"]
        if algorithm != (checksum and "SHA256"):
            return error(400, "InvalidRequest", "the upload was created for another checksum")
        received[query["partNumber"], f'"{digest(body)}"', checksum] = body
        return 200, ""
    del uploads[query["uploadId"]]
    if method == "DELETE":
        say("aborted")
        return 204, ""
    tags = "PartNumber", "ETag", "ChecksumSHA256"
    listed = [tuple(map(part.findtext, tags)) for part in ElementTree.fromstring(body)]
    if any(part not in received for part in listed):
        return error(400, "InvalidPart")
    # With checksums, the numbers must be consecutive and start at 1.
    if [int(part[0]) for part in listed] != list(range(1, len(listed) + 1)):
        return error(400, "InvalidPartOrder")
    pieces = [received[part] for part in listed]
    if any(len(piece) < 5 << 20 for piece in pieces[:-1]):
        return error(400, "EntityTooSmall")
    store(file, b"".join(pieces))
    return 200, element("CompleteMultipartUploadResult", element("ETag", "whole"))


def azure_blocks(file, query, body):
    if query["comp"] == "block":
        blocks[file, query["blockid"]] = body
    else:
        store(file, b"".join(blocks[file, block.text] for block in ElementTree.fromstring(body)))
    return 201, ""


def azure_listing(container, query):
    def entry(key):
        if key.endswith("/"):
            return element("BlobPrefix", element("Name", escape(key)))
        time, size = formatdate(usegmt=True), (container / key).stat().st_size
        details = {"Last-Modified": time, "Content-Length": size, "Content-Type": "x"}
        return element("Blob", elements(Name=escape(key), Properties=elements(**details)))

    # Azure mixes blobs and groups in the order of their names.
    blobs = "".join(map(entry, keys_with_prefix(container, query)))
    return 200, element("EnumerationResults", element("Blobs", blobs))


class Requests(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def check_amazon_signature(self, path, query, body):
        """Returns the error for a request that violates Signature Version 4, if it does."""
        pattern = r"AWS4-HMAC-SHA256 Credential=(.*), ?SignedHeaders=(.*), ?Signature=(.*)"
        scope, names, signature = re.fullmatch(pattern, self.headers["authorization"]).groups()
        sent = {name.lower() for name in self.headers}
        required = {name for name in sent if re.fullmatch("host|content-(md5|type)|x-amz-.*", name)}
        if unsigned := sorted(required - set(names.split(";"))):
            return error(403, "AccessDenied", f"these headers were not signed: {unsigned}")
        if self.headers["x-amz-content-sha256"] != digest(body):
            return error(400, "XAmzContentSHA256Mismatch")
        if self.headers["x-amz-security-token"] != "token":
            return error(400, "InvalidToken")
        signed_at = datetime.strptime(self.headers["x-amz-date"], "%Y%m%dT%H%M%S%z")
        if abs(datetime.now(timezone.utc) - signed_at) > timedelta(minutes=15):
            return error(403, "RequestTimeTooSkewed")
        headers = {name: self.headers[name] for name in names.split(";")}
        url = f"https://{self.headers['host']}{quote(path)}"
        request = AWSRequest(self.command, url, headers, params=query)
        request.context["timestamp"] = headers["x-amz-date"]
        text = SIGNER.string_to_sign(request, SIGNER.canonical_request(request))
        if (scope, signature) != (SIGNER.scope(request), SIGNER.signature(text, request)):
            return error(403, "SignatureDoesNotMatch")
        return self.check_amazon_checksums(body)

    def check_amazon_checksums(self, body):
        """Returns the error for a wrong, missing or unsupported checksum, if there is one."""
        if "unchecked" in modes and any("x-amz-checksum-" in name for name in self.headers):
            return error(400, "InvalidArgument", "unsupported checksum header")
        algorithms = {"content-md5": hashlib.md5, "x-amz-checksum-sha256": hashlib.sha256}
        sent = {name: self.headers[name] for name in algorithms if name in self.headers}
        if any(value != encode(algorithms[name](body).digest()) for name, value in sent.items()):
            return error(400, "BadDigest")
        if self.command == "PUT" and "locked" in modes and not sent:
            return error(400, "InvalidRequest", "Object Lock requires a checksum")
        if "x-amz-checksum-sha256" in sent:
            self.extra["x-amz-checksum-sha256"] = sent["x-amz-checksum-sha256"]
        return None

    def check_azure_signature(self, query):
        """Returns the error for a request with a wrong Shared Key signature, if it has one."""
        headers = {name.lower(): value for name, value in self.headers.items()}
        if headers.get("content-length") == "0":
            del headers["content-length"]
        lines = [self.command, *(headers.get(name, "") for name in AZURE_SIGNED)]
        lines += [f"{name}:{headers[name]}" for name in sorted(headers) if name.startswith("x-ms-")]
        lines += [f"/account{urlsplit(self.path).path}"]
        lines += [f"{name}:{query[name]}" for name in sorted(query)]
        signature = encode(hmac.digest(AZURE_KEY, "\n".join(lines).encode(), "sha256"))
        if headers["authorization"] != f"SharedKey account:{signature}":
            return error(403, "AuthenticationFailed")
        return None

    def check_authorization(self, path, query, body):
        authorization = self.headers.get("authorization", "")
        if authorization.startswith("AWS4"):
            return self.check_amazon_signature(path, query, body)
        if authorization.startswith("SharedKey"):
            return self.check_azure_signature(query)
        return None if authorization == "Bearer token" else error(403, "AccessDenied")

    def batch_response(self, status, content=""):
        self.extra["Content-Type"] = "multipart/mixed; boundary=b"
        return 202, f"--b\r\nContent-ID: 0\r\n\r\nHTTP/1.1 {status}\r\n\r\n{content}\r\n--b--\r\n"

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
        if self.command in ("POST", "PUT") and "content-length" not in self.headers:
            return error(411, "MissingContentLength")
        if refusal := self.check_authorization(path, query, body):
            return refusal
        if not (ROOT / file.relative_to(ROOT).parts[0]).is_dir():
            return error(404, "NoSuchBucket")
        if "list-type" in query:
            return listing(file, query)
        if query.get("comp") == "list":
            return azure_listing(file, query)
        if query.get("comp") == "batch":
            if "unbatched" in modes:
                return error(404, "NotFound")
            for name in re.findall(r"DELETE /(\S+)", body.decode()):
                (ROOT / unquote(name)).unlink(missing_ok=True)
            return self.batch_response("202 Accepted")
        if "comp" in query:
            return azure_blocks(file, query, body)
        if query:
            return multipart(self.command, file, query, self.headers, body)
        return self.access(file, body)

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
            if first > last:
                return error(416, "InvalidRange")
            if "whole" in modes and (first, last + 1) == (0, len(data)):
                return 200, data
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
            if fault == "busy":
                status, content = self.batch_response("503 Busy", error(503, "ServerBusy")[1])
            elif fault in ERRORS:
                status, content = error(ERRORS[fault], fault)
            else:
                status, content = self.execute(body)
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
        is_user = self.headers["proxy-authorization"] == f"Basic {encode(b'user:word')}"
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
